//! Uses `managedFields` to tell whether a user's tool or a controller last wrote each field.

use super::json_fields::{array_items, str_at};
use serde_json::{Map, Value};

/// Field managers that act on behalf of users. A trailing `*` matches any suffix. All other
/// managers count as controllers.
const USER_TOOLS: [&str; 46] = [
    "ansible*",
    "argocd",
    "argocd-application-controller",
    "argocd-controller",
    "argocd-server",
    "before-first-apply",
    "cdk8s*",
    "clusterctl",
    "curl",
    "dashboard",
    "devspace*",
    "eksctl",
    "etcd-lifeboat",
    "fleet*",
    "flux",
    "hashicorp",
    "headlamp*",
    "helm",
    "helm-*",
    "httpie",
    "insomnia",
    "k9s",
    "kapp",
    "kapp-controller",
    "kluctl",
    "kops*",
    "kubeadm",
    "kubecfg",
    "kubectl*",
    "kustomize*",
    "lens",
    // Web consoles forward the browser's user agent.
    "mozilla",
    "node-fetch",
    "oc",
    "octant",
    "opentofu*",
    // The Python client, which Ansible uses.
    "openapi-generator",
    "postmanruntime",
    "pulumi*",
    "python-requests",
    "skaffold*",
    "terraform*",
    "tilt*",
    "velero*",
    "werf*",
    "wget",
];

/// Returns whether a field manager acts on behalf of users, as kubectl and Helm do.
pub fn is_user_tool(manager: &str) -> bool {
    let manager = manager.to_lowercase();
    USER_TOOLS.iter().any(|tool| match tool.strip_suffix('*') {
        Some(prefix) => manager.starts_with(prefix),
        None => manager == *tool,
    })
}

/// Returns the controllers that manage fields under `pointer`, a path into `fieldsV1`.
pub(super) fn controllers_under<'o>(
    object: &'o Value,
    pointer: &'o str,
) -> impl Iterator<Item = &'o str> {
    let entries = array_items(object, "/metadata/managedFields");
    let names = entries.filter_map(move |entry| {
        entry.pointer("/fieldsV1")?.pointer(pointer)?;
        entry.get("manager")?.as_str()
    });
    names.filter(|name| !name.is_empty() && !is_user_tool(name))
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum FieldOwner<'o> {
    User,
    Controller(&'o str),
    /// The API server defaulted the field, or its manager is unknown.
    Unmanaged,
}

/// How `managedFields` identifies the entries of a list.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ListKeys {
    /// By these key fields (`k:`).
    Named(Vec<String>),
    /// By value, as in a set (`v:`).
    Values,
}

#[derive(Debug, Clone, Copy)]
struct ManagerEntry<'o> {
    name: &'o str,
    is_user: bool,
    /// The fields it owns below this path. `None` if it owns an enclosing value atomically.
    fields: Option<&'o Map<String, Value>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FieldManagers<'o>(Vec<ManagerEntry<'o>>);

impl<'o> FieldManagers<'o> {
    pub(super) fn from_managed_fields(managed_fields: &'o [Value]) -> Self {
        let writers = managed_fields.iter().filter_map(|entry| {
            let name = str_at(entry, "/manager");
            Some(ManagerEntry {
                name,
                is_user: is_user_tool(name),
                fields: Some(entry.get("fieldsV1")?.as_object()?),
            })
        });
        FieldManagers(writers.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn descend(&self, is_step: &dyn Fn(&str) -> bool) -> Self {
        let writers = self.0.iter().filter_map(|writer| {
            let fields = match writer.fields {
                None => None,
                Some(fields) if fields.is_empty() => None,
                Some(fields) => {
                    let (_, children) = fields.iter().find(|(step, _)| is_step(step))?;
                    children.as_object()
                }
            };
            Some(ManagerEntry { fields, ..*writer })
        });
        FieldManagers(writers.collect())
    }

    pub(super) fn field(&self, name: &str) -> Self {
        self.descend(&|step| step.strip_prefix("f:") == Some(name))
    }

    pub(super) fn entry(&self, entry: &Value) -> Self {
        self.descend(&|step| match step.split_once(':') {
            Some(("k", keys)) => {
                let keys = serde_json::from_str::<Map<String, Value>>(keys).unwrap_or_default();
                // A defaulted key field may be absent from the object.
                let is_same = |(name, key): (&String, &Value)| {
                    entry.get(name).is_none_or(|value| value == key)
                };
                !keys.is_empty() && keys.iter().all(is_same)
            }
            Some(("v", value)) => {
                serde_json::from_str::<Value>(value).is_ok_and(|value| value == *entry)
            }
            _ => false,
        })
    }

    /// Returns how list entries are identified, or `None` for an atomic list or another type.
    pub(super) fn list_keys(&self) -> Option<ListKeys> {
        let steps = self.0.iter().filter_map(|writer| writer.fields);
        steps.flat_map(Map::keys).find_map(|step| {
            let (kind, keys) = step.split_once(':')?;
            match kind {
                "v" => Some(ListKeys::Values),
                "k" => {
                    let keys = serde_json::from_str::<Map<String, Value>>(keys).ok()?;
                    Some(ListKeys::Named(keys.keys().cloned().collect()))
                }
                _ => None,
            }
        })
    }

    pub(super) fn owner(&self) -> FieldOwner<'o> {
        let (own, enclosing): (Vec<&ManagerEntry<'o>>, Vec<_>) =
            self.0.iter().partition(|writer| writer.fields.is_some());
        // Managers of the field itself take precedence over those of an enclosing value.
        let writers = if own.is_empty() { enclosing } else { own };
        match writers.iter().find(|writer| writer.is_user) {
            Some(_) => FieldOwner::User,
            None => writers.first().map_or(FieldOwner::Unmanaged, |writer| {
                FieldOwner::Controller(writer.name)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn distinguishes_user_tools_from_controllers() {
        for tool in [
            "kubectl-edit",
            "kubectl-client-side-apply",
            "Helm",
            "helm-controller",
            "kustomize-controller",
            "argocd-controller",
            "Terraform",
            "HashiCorp",
            "terraform-provider-helm_v2.9.0_x5",
            "OpenAPI-Generator",
            "Mozilla",
        ] {
            assert!(is_user_tool(tool), "{tool}");
        }
        for program in [
            "kube-controller-manager",
            "cainjector",
            "argocd-image-updater",
            "cloud-controller-manager",
            "manager",
            "unknown",
            "",
        ] {
            assert!(!is_user_tool(program), "{program}");
        }
    }

    #[test]
    fn finds_owner_of_list_entry_by_key() {
        let managed = [
            json!({"manager": "kubectl-create", "fieldsV1": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}}, "f:selector": {}}}),
            json!({"manager": "proxy", "fieldsV1": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {"f:name": {}}}}}),
            json!({"manager": "proxy", "fieldsV1": {"f:finalizers": {"v:\"a\"": {}}}}),
        ];
        let writers = FieldManagers::from_managed_fields(&managed);
        let ports = writers.field("ports");
        let names = vec!["port".to_string(), "protocol".to_string()];
        assert_eq!(ports.list_keys(), Some(ListKeys::Named(names)));
        let port = ports.entry(&json!({"port": 80, "protocol": "TCP"}));
        assert_eq!(port.field("port").owner(), FieldOwner::User);
        assert_eq!(port.field("name").owner(), FieldOwner::Controller("proxy"));
        assert_eq!(port.field("nodePort").owner(), FieldOwner::Unmanaged);
        let other = ports.entry(&json!({"port": 81, "protocol": "TCP"}));
        assert_eq!(other.owner(), FieldOwner::Unmanaged);
        assert_eq!(
            writers.field("selector").field("app").owner(),
            FieldOwner::User
        );
        let finalizers = writers.field("finalizers");
        assert_eq!(finalizers.list_keys(), Some(ListKeys::Values));
        assert_eq!(
            finalizers.entry(&json!("a")).owner(),
            FieldOwner::Controller("proxy")
        );
    }
}

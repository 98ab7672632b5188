//! Maps resource names, as users type them, to their names in etcd keys (kubernetes/kubernetes:
//! `test/integration/etcd/data.go`).

use serde_json::Value;
use std::collections::HashMap;
use std::sync::LazyLock;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceType {
    pub plural: String,
    pub kind: String,
    /// Empty for the core group.
    pub group: String,
    /// The name in etcd keys, as in [`crate::ObjectIdentity::resource`].
    pub stored_as: String,
    pub is_namespaced: bool,
    short: Vec<String>,
}

/// Columns: plural (then `/` and the storage name, if different), kind, short names, group,
/// namespaced.
const BUILT_IN: &str = "
apiservices/apiregistration.k8s.io/apiservices APIService - apiregistration.k8s.io no
certificatesigningrequests CertificateSigningRequest csr certificates.k8s.io no
clusterrolebindings ClusterRoleBinding - rbac.authorization.k8s.io no
clusterroles ClusterRole - rbac.authorization.k8s.io no
clustertrustbundles ClusterTrustBundle - certificates.k8s.io no
configmaps ConfigMap cm - yes
controllerrevisions ControllerRevision - apps yes
cronjobs CronJob cj batch yes
csidrivers CSIDriver - storage.k8s.io no
csinodes CSINode - storage.k8s.io no
csistoragecapacities CSIStorageCapacity - storage.k8s.io yes
customresourcedefinitions/apiextensions.k8s.io/customresourcedefinitions CustomResourceDefinition crd,crds apiextensions.k8s.io no
daemonsets DaemonSet ds apps yes
deployments Deployment deploy apps yes
deviceclasses DeviceClass - resource.k8s.io no
devicetaintrules DeviceTaintRule - resource.k8s.io no
endpoints Endpoints ep - yes
endpointslices EndpointSlice - discovery.k8s.io yes
events Event ev - yes
flowschemas FlowSchema - flowcontrol.apiserver.k8s.io no
horizontalpodautoscalers HorizontalPodAutoscaler hpa autoscaling yes
ingressclasses IngressClass - networking.k8s.io no
ingresses/ingress Ingress ing networking.k8s.io yes
ipaddresses IPAddress ip networking.k8s.io no
jobs Job - batch yes
leasecandidates LeaseCandidate - coordination.k8s.io yes
leases Lease - coordination.k8s.io yes
limitranges LimitRange limits - yes
mutatingadmissionpolicies MutatingAdmissionPolicy - admissionregistration.k8s.io no
mutatingadmissionpolicybindings MutatingAdmissionPolicyBinding - admissionregistration.k8s.io no
mutatingwebhookconfigurations MutatingWebhookConfiguration - admissionregistration.k8s.io no
namespaces Namespace ns - no
networkpolicies NetworkPolicy netpol networking.k8s.io yes
nodes/minions Node no - no
persistentvolumeclaims PersistentVolumeClaim pvc - yes
persistentvolumes PersistentVolume pv - no
podcertificaterequests PodCertificateRequest - certificates.k8s.io yes
poddisruptionbudgets PodDisruptionBudget pdb policy yes
pods Pod po - yes
podtemplates PodTemplate - - yes
priorityclasses PriorityClass pc scheduling.k8s.io no
prioritylevelconfigurations PriorityLevelConfiguration - flowcontrol.apiserver.k8s.io no
replicasets ReplicaSet rs apps yes
replicationcontrollers/controllers ReplicationController rc - yes
resourceclaims ResourceClaim - resource.k8s.io yes
resourceclaimtemplates ResourceClaimTemplate - resource.k8s.io yes
resourcequotas ResourceQuota quota - yes
resourceslices ResourceSlice - resource.k8s.io no
rolebindings RoleBinding - rbac.authorization.k8s.io yes
roles Role - rbac.authorization.k8s.io yes
runtimeclasses RuntimeClass - node.k8s.io no
secrets Secret - - yes
serviceaccounts ServiceAccount sa - yes
servicecidrs ServiceCIDR - networking.k8s.io no
services/specs Service svc - yes
statefulsets StatefulSet sts apps yes
storageclasses StorageClass sc storage.k8s.io no
storageversionmigrations StorageVersionMigration - storagemigration.k8s.io no
storageversions StorageVersion - internal.apiserver.k8s.io no
validatingadmissionpolicies ValidatingAdmissionPolicy - admissionregistration.k8s.io no
validatingadmissionpolicybindings ValidatingAdmissionPolicyBinding - admissionregistration.k8s.io no
validatingwebhookconfigurations ValidatingWebhookConfiguration - admissionregistration.k8s.io no
volumeattachments VolumeAttachment - storage.k8s.io no
volumeattributesclasses VolumeAttributesClass vac storage.k8s.io no
";

/// Resources that the API server stores but does not serve.
const INTERNAL: [&str; 3] = ["masterleases", "peerserverleases", "ranges"];

/// Returns whether a built-in resource is namespaced, or `None` for any other resource.
pub(crate) fn is_built_in_namespaced(stored_as: &str) -> Option<bool> {
    static ALL: LazyLock<HashMap<String, bool>> = LazyLock::new(|| {
        let served =
            built_in_resources().map(|resource| (resource.stored_as, resource.is_namespaced));
        let internal = INTERNAL.map(|name| (name.to_string(), false));
        served.chain(internal).collect()
    });
    ALL.get(stored_as).copied()
}

pub fn built_in_resources() -> impl Iterator<Item = ResourceType> {
    let or_empty = |text: &str| text.trim_start_matches('-').to_string();
    BUILT_IN.lines().filter_map(move |line| {
        let words: Vec<_> = line.split(' ').collect();
        let [plural, kind, short, group, is_namespaced] = words.as_slice() else {
            return None;
        };
        let (plural, stored_as) = plural.split_once('/').unwrap_or((plural, plural));
        Some(ResourceType {
            plural: plural.into(),
            kind: (*kind).into(),
            group: or_empty(group),
            stored_as: stored_as.into(),
            is_namespaced: *is_namespaced == "yes",
            short: or_empty(short).split(',').map(str::to_string).collect(),
        })
    })
}

/// The name that kubectl uses for a resource, given its name in etcd keys: `nodes` for `minions`,
/// and `widgets.example.com` for `example.com/widgets`. Unknown names are returned unchanged.
///
/// For display only: JSON, metric labels and the output of pods use the storage name.
#[must_use]
pub fn kubectl_name(stored_as: &str) -> String {
    static PLURALS: LazyLock<HashMap<String, String>> = LazyLock::new(|| {
        built_in_resources()
            .map(|resource| (resource.stored_as, resource.plural))
            .collect()
    });
    let stored_as = stored_as.strip_prefix("services/").unwrap_or(stored_as);
    match (PLURALS.get(stored_as), stored_as.split_once('/')) {
        (Some(plural), _) => plural.clone(),
        (None, Some((group, plural))) => format!("{plural}.{group}"),
        (None, None) => stored_as.into(),
    }
}

impl ResourceType {
    #[must_use]
    pub fn from_crd(crd: &Value) -> Option<Self> {
        let spec = crd.get("spec")?;
        let names = spec.get("names")?;
        let text = |object: &Value, name| Some(object.get(name)?.as_str()?.to_string());
        let (plural, group) = (text(names, "plural")?, text(spec, "group")?);
        let short = names.get("shortNames").and_then(Value::as_array);
        let short = short.into_iter().flatten().filter_map(Value::as_str);
        Some(ResourceType {
            stored_as: format!("{group}/{plural}"),
            plural,
            kind: text(names, "kind")?,
            group,
            is_namespaced: text(spec, "scope").as_deref() != Some("Cluster"),
            short: short.map(str::to_string).collect(),
        })
    }

    /// Matches the names that kubectl accepts, such as `deployments`, `deployment`, `deploy`,
    /// `Deployment` or `deployments.apps`.
    pub fn is_named(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        let matches_name = |name: &str| {
            name == self.plural
                || name == self.kind.to_ascii_lowercase()
                || (!name.is_empty() && self.short.iter().any(|short| short == name))
        };
        let with_group = name.split_once('.').filter(|(_, group)| {
            // The name may include a version, as in `deployments.v1.apps`.
            *group == self.group
                || group
                    .split_once('.')
                    .is_some_and(|(_, rest)| rest == self.group)
        });
        matches_name(&name)
            || (!self.group.is_empty() && with_group.is_some_and(|(name, _)| matches_name(name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn resolves_kubectl_names() {
        let find = |name: &str| {
            let found: Vec<_> = built_in_resources()
                .filter(|resource| resource.is_named(name))
                .collect();
            assert!(found.len() < 2, "{name}: {found:?}");
            found.into_iter().next().map(|resource| resource.stored_as)
        };
        for (name, stored_as) in [
            ("deploy", Some("deployments")),
            ("Deployment", Some("deployments")),
            ("deployments.apps", Some("deployments")),
            ("deployments.v1.apps", Some("deployments")),
            ("svc", Some("specs")),
            ("services", Some("specs")),
            ("nodes", Some("minions")),
            ("ing", Some("ingress")),
            (
                "crd",
                Some("apiextensions.k8s.io/customresourcedefinitions"),
            ),
            ("services.serving.knative.dev", None),
            ("", None),
            ("-", None),
            ("widgets", None),
        ] {
            assert_eq!(find(name).as_deref(), stored_as, "{name}");
        }
        assert_eq!(
            built_in_resources().count(),
            BUILT_IN.trim().lines().count()
        );
    }

    #[test]
    fn storage_names_are_shown_as_kubectl_names() {
        for (stored_as, name) in [
            ("minions", "nodes"),
            ("specs", "services"),
            ("services/specs", "services"),
            ("services/endpoints", "endpoints"),
            ("ingress", "ingresses"),
            ("controllers", "replicationcontrollers"),
            ("apiregistration.k8s.io/apiservices", "apiservices"),
            ("example.com/widgets", "widgets.example.com"),
            ("pods", "pods"),
            ("masterleases", "masterleases"),
        ] {
            assert_eq!(kubectl_name(stored_as), name);
        }
    }

    #[test]
    fn builds_resource_from_crd() {
        let crd = json!({"spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"]},
        }});
        let widget = ResourceType::from_crd(&crd).unwrap();
        for name in ["wd", "widget", "widgets.example.com"] {
            assert!(widget.is_named(name), "{name}");
        }
        assert_eq!(widget.stored_as, "example.com/widgets");
    }
}

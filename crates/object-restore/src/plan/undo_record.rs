//! Records a write to an object so that it can be undone if nobody has changed the object since.

use super::creation_order::creation_rank;
use super::json_fields::{array_items, str_at};
use super::object_id::ObjectId;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// Field managers, mostly Kubernetes components, whose later writes do not block an undo.
const IGNORED_MANAGERS: [&str; 8] = [
    "cloud-controller-manager",
    // Our own writes have their own undo files.
    "etcd-lifeboat",
    "k3s",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kubelite",
];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UndoRecord {
    /// A stub with only the API version, kind, namespace and name.
    pub object: Value,
    uid: String,
    /// The `resourceVersion` before the write. `None` if the object did not exist.
    pub before: Option<i64>,
    /// The `resourceVersion` after the write. `None` if the response was lost.
    pub after: Option<i64>,
    /// The `managedFields` entries of all managers other than Kubernetes itself.
    writers: Vec<Value>,
}

fn resource_version(object: &Value) -> Option<i64> {
    str_at(object, "/metadata/resourceVersion").parse().ok()
}

fn external_managers(object: &Value) -> Vec<Value> {
    let fields = array_items(object, "/metadata/managedFields");
    let is_other = |entry: &&Value| {
        str_at(entry, "/subresource") != "status"
            && !IGNORED_MANAGERS.contains(&str_at(entry, "/manager"))
    };
    fields.filter(is_other).cloned().collect()
}

/// Why the restore of an object cannot be undone safely.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UndoConflict {
    #[error("the API server did not confirm that this object was restored; check it manually")]
    Unconfirmed,
    #[error("deleted and recreated since the restore")]
    Recreated,
    #[error("modified since the restore")]
    Modified,
    #[error("modified by {0} since the restore")]
    ModifiedBy(String),
}

impl UndoRecord {
    #[must_use]
    pub fn new(before: Option<&Value>, after: &Value) -> Self {
        UndoRecord {
            uid: str_at(after, "/metadata/uid").into(),
            before: before.and_then(resource_version),
            after: resource_version(after),
            writers: external_managers(after),
            ..UndoRecord::unconfirmed(after)
        }
    }

    /// Records a write whose response was lost.
    #[must_use]
    pub fn unconfirmed(object: &Value) -> Self {
        let mut metadata = Map::new();
        for part in ["namespace", "name"] {
            if let Some(value) = object.pointer(&format!("/metadata/{part}")) {
                metadata.insert(part.into(), value.clone());
            }
        }
        UndoRecord {
            object: json!({"apiVersion": object.get("apiVersion"), "kind": object.get("kind"), "metadata": metadata}),
            uid: String::new(),
            before: None,
            after: None,
            writers: Vec::new(),
        }
    }

    /// Returns whether the write may have changed the object.
    pub fn has_changed(&self) -> bool {
        self.after.is_none() || self.before != self.after
    }

    pub fn id(&self) -> ObjectId {
        ObjectId::from_object(&self.object)
    }

    /// Returns whether the object may depend on others in its namespace, as workloads do.
    pub fn may_have_dependencies(&self) -> bool {
        let workload = ObjectId {
            group: "apps".into(),
            kind: "ReplicaSet".into(),
            ..self.id()
        };
        creation_rank(&self.id()) >= creation_rank(&workload)
    }

    /// Returns whether this is still the latest write to the object.
    pub fn is_latest_write(&self, live: &Value) -> bool {
        self.after.is_some() && resource_version(live) == self.after
    }

    /// Checks that the write can be undone, given the live object. The error is the reason why not.
    pub fn check_undoable(&self, live: &Value) -> Result<(), UndoConflict> {
        let Some(after) = self.after else {
            return Err(UndoConflict::Unconfirmed);
        };
        if str_at(live, "/metadata/uid") != self.uid {
            return Err(UndoConflict::Recreated);
        }
        let now = external_managers(live);
        // Without `managedFields`, later writers cannot be identified.
        let is_untracked = live.pointer("/metadata/managedFields").is_none();
        if resource_version(live) == Some(after) || (now == self.writers && !is_untracked) {
            return Ok(());
        }
        let new = now.iter().find(|entry| !self.writers.contains(entry));
        Err(match new.map_or("", |entry| str_at(entry, "/manager")) {
            "" => UndoConflict::Modified,
            by => UndoConflict::ModifiedBy(by.into()),
        })
    }

    /// Returns why an undo must not delete this object, such as that data would go with it.
    pub fn reason_not_to_delete(&self) -> Option<&'static str> {
        let id = self.id();
        Some(match (id.group.as_str(), id.kind.as_str()) {
            ("", "PersistentVolumeClaim" | "PersistentVolume") | ("snapshot.storage.k8s.io", _) => {
                "deleting it could destroy data"
            }
            ("", "Namespace") => "deleting it would delete everything in it",
            ("", "ServiceAccount") if id.name == "default" => "required in every namespace",
            ("apiextensions.k8s.io", "CustomResourceDefinition") => {
                "deleting it would delete all of its custom resources"
            }
            _ if id.is_custom() => "deleting it could cause its operator to delete data",
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn live(version: &str, managers: &[(&str, &str)]) -> Value {
        let fields: Vec<_> = managers
            .iter()
            .map(|(manager, time)| json!({"manager": manager, "time": time}))
            .collect();
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "namespace": "shop", "uid": "1", "resourceVersion": version, "managedFields": fields},
            "spec": {"replicas": 1},
        })
    }

    #[test]
    fn undo_refuses_modified_objects() {
        let after = live("7", &[("helm", "1")]);
        let done = UndoRecord::new(None, &after);
        assert_eq!(
            done.object["metadata"],
            json!({"name": "web", "namespace": "shop"})
        );
        assert_eq!(done.check_undoable(&after), Ok(()));
        let by_controller = live("9", &[("helm", "1"), ("kube-controller-manager", "2")]);
        assert_eq!(done.check_undoable(&by_controller), Ok(()));
        for (now, reason) in [
            (
                live("9", &[("helm", "1"), ("our-deploy", "2")]),
                "by our-deploy since the restore",
            ),
            (live("9", &[("helm", "2")]), "by helm since the restore"),
            (live("9", &[]), "modified since the restore"),
        ] {
            let found = done.check_undoable(&now).unwrap_err().to_string();
            assert!(found.ends_with(reason), "{found}");
        }
        let mut other = after.clone();
        other["metadata"]["uid"] = "2".into();
        assert!(
            done.check_undoable(&other)
                .unwrap_err()
                .to_string()
                .contains("recreated")
        );
        assert!(
            UndoRecord::unconfirmed(&after)
                .check_undoable(&after)
                .is_err()
        );
        let mut untracked = live("8", &[]);
        untracked["metadata"]
            .as_object_mut()
            .unwrap()
            .remove("managedFields");
        let done = UndoRecord::new(None, &untracked);
        untracked["metadata"]["resourceVersion"] = "9".into();
        assert!(done.check_undoable(&untracked).is_err());
    }

    #[test]
    fn undo_never_deletes_objects_that_hold_data() {
        for (version, kind, stays) in [
            ("v1", "PersistentVolumeClaim", true),
            ("v1", "PersistentVolume", true),
            ("v1", "Namespace", true),
            ("apiextensions.k8s.io/v1", "CustomResourceDefinition", true),
            ("v1", "ConfigMap", false),
            ("example.com/v1", "Widget", true),
            ("apps/v1", "Deployment", false),
        ] {
            let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a"}});
            let done = UndoRecord::new(None, &object);
            assert_eq!(done.reason_not_to_delete().is_some(), stays, "{kind}");
        }
    }
}

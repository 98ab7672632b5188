//! Removes bootstrap-from-backup settings from database resources.
//!
//! A recreated resource has no status, so its operator would restore that backup again, over the
//! existing data.

use crate::plan::object_id::ObjectId;
use serde_json::Value;

/// Group, kind, and JSON pointers to the settings.
const BOOTSTRAP_SETTINGS: [(&str, &str, &[&str]); 3] = [
    (
        "postgres-operator.crunchydata.com",
        "PostgresCluster",
        &[
            "/spec/dataSource",
            "/spec/backups/pgbackrest/restore",
            "/metadata/annotations/postgres-operator.crunchydata.com~1pgbackrest-restore",
        ],
    ),
    ("k8s.mariadb.com", "MariaDB", &["/spec/bootstrapFrom"]),
    ("mariadb.mmontes.io", "MariaDB", &["/spec/bootstrapFrom"]),
];

/// Removes the settings from an object that is being recreated. Returns a note for the user.
pub(super) fn remove_bootstrap_source(object: &mut Value, id: &ObjectId) -> Option<String> {
    let (_, _, pointers) = BOOTSTRAP_SETTINGS
        .iter()
        .find(|(group, kind, _)| id.is(group, kind))?;
    let removed = pointers.iter().filter(|pointer| {
        let Some((parent, name)) = pointer.rsplit_once('/') else {
            return false;
        };
        let parent = object.pointer_mut(parent).and_then(Value::as_object_mut);
        parent.is_some_and(|parent| parent.remove(&name.replace("~1", "/")).is_some())
    });
    let removed: Vec<_> = removed.map(|pointer| pointer.replace("~1", "/")).collect();
    (!removed.is_empty()).then(|| {
        format!(
            "{} will be omitted so that the database operator does not overwrite the existing \
             data with an old backup",
            removed.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn removes_bootstrap_backup_settings() {
        let mut cluster = json!({
            "apiVersion": "postgres-operator.crunchydata.com/v1beta1", "kind": "PostgresCluster",
            "metadata": {"name": "db", "annotations": {"postgres-operator.crunchydata.com/pgbackrest-restore": "1", "a": "b"}},
            "spec": {"dataSource": {"pgbackrest": {}}, "instances": []},
        });
        let id = ObjectId::from_object(&cluster);
        let note = remove_bootstrap_source(&mut cluster, &id).unwrap();
        assert!(note.contains("/spec/dataSource"), "{note}");
        assert_eq!(cluster["spec"], json!({"instances": []}));
        assert_eq!(cluster["metadata"]["annotations"], json!({"a": "b"}));
        assert_eq!(remove_bootstrap_source(&mut cluster, &id), None);
    }
}

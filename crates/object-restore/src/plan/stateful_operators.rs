//! Handles custom resources whose operators would initialize an empty volume or overwrite existing
//! data, such as CloudNativePG clusters.

use super::field_managers::controllers_under;
use super::json_fields::{array_at, merge_into, remove_field};
use super::object_id::ObjectId;
use super::options::ObjectRestoreOptions;
use super::pvc_data_recovery::first_used_claim;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use text::shell::ShellCommand;

/// Returns the objects that must wait until their data is recovered, with the reasons.
///
/// These are the custom resource, its claims and the workloads derived from it. A workload without
/// an operator is stopped instead. `empty` holds the claims whose data is lost.
pub(super) fn blocked_by_missing_data(
    past: &[Value],
    live: &BTreeMap<ObjectId, Value>,
    empty: &BTreeSet<(String, String)>,
    options: &ObjectRestoreOptions,
) -> BTreeMap<ObjectId, String> {
    let objects: BTreeMap<_, _> = past
        .iter()
        .map(|object| (ObjectId::from_object(object), object))
        .collect();
    let mut blocked = BTreeMap::new();
    let mut claims_of: BTreeMap<ObjectId, BTreeSet<&str>> = BTreeMap::new();
    for (id, object) in &objects {
        let is_claim = id.is("", "PersistentVolumeClaim");
        let key = (id.namespace.clone(), id.name.clone());
        let claim = if is_claim {
            empty.get(&key).map(|(_, name)| name.as_str())
        } else {
            first_used_claim(object, id, empty)
        };
        let Some(claim) = claim else { continue };
        let owners = transitive_owners(id, &objects);
        let resource = owners
            .iter()
            .rfind(|owner| owner.is_custom() && !live.contains_key(owner));
        let Some(resource) = resource.filter(|resource| !options.includes(resource)) else {
            continue;
        };
        let owner_first = format!("{resource} must be restored first");
        let claim_id = ObjectId::core("PersistentVolumeClaim", &id.namespace, claim);
        for dependent in owners.iter().chain([id, &claim_id]) {
            blocked
                .entry(dependent.clone())
                .or_insert_with(|| owner_first.clone());
        }
        claims_of.entry(resource.clone()).or_default().insert(claim);
    }
    for (resource, claims_of_resource) in claims_of {
        let names = Vec::from_iter(claims_of_resource.iter().copied()).join(", ");
        let (claims, create) = match claims_of_resource.len() {
            1 => ("PVC", "the PVC with its original"),
            _ => ("PVCs", "the PVCs with their original"),
        };
        let first = claims_of_resource.first().copied().unwrap_or_default();
        let show = ShellCommand::new("kubectl lifeboat get pvc")
            .arg(first)
            .option("-n", &resource.namespace)
            .flag("--at before-deletion --clean -o yaml");
        let include = ShellCommand::fragment().option("--include", &resource.kind);
        let reason = format!(
            "{claims} {names} would be empty, so {resource} would start without its data. \
             Recreate {create} data, labels and annotations, then rerun the restore. To start \
             without the data instead, add {include}. To see the original labels and annotations, \
             run: {show}"
        );
        blocked.insert(resource, reason);
    }
    blocked
}

/// Returns whether the operator adopts this claim only if it has no owner, as CloudNativePG does.
pub(super) fn adopts_only_unowned(claim: &ObjectId, owners: &[Value]) -> bool {
    let mut candidates = owners
        .iter()
        .flat_map(|reference| claim.owner_candidates(reference));
    claim.is("", "PersistentVolumeClaim")
        && candidates.any(|owner| owner.group == "postgresql.cnpg.io")
}

/// Pauses a Strimzi Kafka cluster. Otherwise the operator would assign a new cluster ID, and the
/// brokers would reject their old disks.
///
/// Returns the status to restore before resuming, and a note with the command to resume.
pub(super) fn pause_kafka(
    object: &mut Value,
    id: &ObjectId,
    status: Option<&Value>,
) -> Option<(Value, String)> {
    const PAUSED: &str = "strimzi.io/pause-reconciliation";
    if !id.is("kafka.strimzi.io", "Kafka") {
        return None;
    }
    let cluster_id = status?.get("clusterId")?;
    merge_into(
        object,
        &json!({"metadata": {"annotations": {PAUSED: "true"}}}),
    );
    let resume = id.command("kubectl annotate").arg(format!("{PAUSED}-"));
    Some((
        json!({"clusterId": cluster_id}),
        format!(
            "reconciliation will be paused so that the original Kafka cluster ID can be restored. \
             After the restore, resume reconciliation with: {resume}"
        ),
    ))
}

/// Infers the custom resource behind a workload that has no owner reference, as with Zalando's
/// Postgres operator.
///
/// The same controller must have written the resource and the pod template, and the workload must
/// carry the resource's name as its own name or in a label.
fn infer_owner(
    id: &ObjectId,
    object: &Value,
    objects: &BTreeMap<ObjectId, &Value>,
) -> Option<ObjectId> {
    // Checks only the template, because autoscalers write the replica count.
    const TEMPLATE: &str = "/f:spec/f:template";
    if id.is_custom() {
        return None;
    }
    let labels = object
        .pointer("/metadata/labels")
        .and_then(Value::as_object);
    let is_named = |name: &str| {
        let mut values = labels.into_iter().flat_map(|labels| labels.values());
        id.name == name || values.any(|value| value == name)
    };
    let is_owner = |(other, resource): &(&ObjectId, &&Value)| {
        other.is_custom()
            && other.namespace == id.namespace
            && is_named(&other.name)
            && controllers_under(resource, "")
                .any(|manager| controllers_under(object, TEMPLATE).any(|other| other == manager))
    };
    objects
        .iter()
        .find(is_owner)
        .map(|(other, _)| other.clone())
}

fn transitive_owners(id: &ObjectId, objects: &BTreeMap<ObjectId, &Value>) -> Vec<ObjectId> {
    let mut owners = Vec::new();
    let mut next = vec![id.clone()];
    while let Some(id) = next.pop() {
        let Some(object) = objects.get(&id) else {
            continue;
        };
        let references = array_at(object, "/metadata/ownerReferences");
        if references.is_empty() {
            owners.extend(infer_owner(&id, object, objects));
        }
        for reference in references {
            let candidates = id.owner_candidates(reference);
            let known = candidates
                .into_iter()
                .find(|owner| objects.contains_key(owner));
            // Corrupt owner references can form a cycle.
            if let Some(owner) = known.filter(|owner| !owners.contains(owner)) {
                owners.push(owner.clone());
                next.push(owner);
            }
        }
    }
    owners
}

/// Group, kind, and JSON pointers to the bootstrap-from-backup settings.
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

/// Removes bootstrap-from-backup settings from a database resource. Returns a note for the user.
///
/// A recreated resource has no status, so its operator would restore that backup again, over the
/// existing data.
pub(super) fn remove_bootstrap_source(object: &mut Value, id: &ObjectId) -> Option<String> {
    let (_, _, pointers) = BOOTSTRAP_SETTINGS
        .iter()
        .find(|(group, kind, _)| id.is(group, kind))?;
    let removed = pointers.iter().filter(|pointer| {
        let field = pointer.rsplit_once('/');
        field.is_some_and(|(parent, name)| {
            remove_field(object, parent, &name.replace("~1", "/")).is_some()
        })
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

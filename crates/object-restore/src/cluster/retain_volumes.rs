//! Retains the volumes of a namespace that is still terminating, before their disks are deleted.

use super::dynamic_client::DynamicClient;
use super::error::ObjectRestoreError;
use super::event::{ObjectRestoreEvent, RestoreEventSink};
use super::live_objects::namespace_stub;
use crate::plan::{ObjectAction, ObjectId, ObjectRestoreOptions, build_restore_plan, set_field};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use text::shell::ShellCommand;

const CLAIM_KIND: &str = "PersistentVolumeClaim";

/// Returns each volume that is about to be deleted, with the patch that retains its disk.
async fn volumes_at_risk(
    api: &mut DynamicClient,
    past: &[Value],
) -> Result<Vec<(Value, Value)>, kube::Error> {
    let is_kind = |object: &Value, kind: &str| ObjectId::from_object(object).is("", kind);
    let claims = past.iter().filter(|object| is_kind(object, CLAIM_KIND));
    let namespaces: BTreeSet<_> = claims
        .map(|claim| ObjectId::from_object(claim).namespace)
        .collect();
    let mut terminating = BTreeSet::new();
    let mut live = BTreeMap::new();
    for name in namespaces {
        let namespace = api.get(&namespace_stub(&name)).await?.unwrap_or_default();
        let Some(since) = namespace.pointer("/metadata/deletionTimestamp") else {
            continue;
        };
        for mut claim in api.list_in_namespace(&name, "v1", CLAIM_KIND).await? {
            // Every claim in a terminating namespace is eventually marked for deletion.
            set_field(&mut claim, "/metadata", "deletionTimestamp", since.clone());
            live.insert(ObjectId::from_object(&claim), claim);
        }
        terminating.insert(name);
    }
    if terminating.is_empty() {
        return Ok(Vec::new());
    }
    let volumes = api.list("/api/v1/persistentvolumes", "v1", "PersistentVolume");
    for volume in volumes.await? {
        live.insert(ObjectId::from_object(&volume), volume);
    }
    let past = past.iter().filter(|object| {
        is_kind(object, "PersistentVolume")
            || (is_kind(object, CLAIM_KIND)
                && terminating.contains(&ObjectId::from_object(object).namespace))
    });
    let plan = build_restore_plan(
        past.cloned().collect(),
        &live,
        &ObjectRestoreOptions::default(),
    );
    let patches = plan.items.into_iter().filter_map(|item| match item.action {
        ObjectAction::Patch(patch) if item.id.kind == "PersistentVolume" => {
            Some((live.get(&item.id)?.clone(), patch))
        }
        _ => None,
    });
    Ok(patches.collect())
}

/// Retains the volumes that are about to be deleted. Without `may_patch`, only reports them.
pub(super) async fn retain_volumes(
    api: &mut DynamicClient,
    past: &[Value],
    may_patch: bool,
    sink: RestoreEventSink<'_>,
) -> Result<(), ObjectRestoreError> {
    let patches = volumes_at_risk(api, past).await;
    for (volume, patch) in
        patches.map_err(|error| ObjectRestoreError::FindVolumes(Box::new(error)))?
    {
        let name = ObjectId::from_object(&volume).name;
        let command = ShellCommand::new("kubectl patch pv")
            .arg(&name)
            .flag("--type=merge")
            .option("-p", &patch);
        let (name, command) = (name.as_str(), &command);
        if !may_patch {
            sink(ObjectRestoreEvent::VolumeAtRisk { name, command });
            continue;
        }
        match api.patch(&volume, &patch).await {
            Ok(_) => sink(ObjectRestoreEvent::VolumeRetained { name }),
            Err(error) => sink(ObjectRestoreEvent::VolumeNotRetained {
                name,
                command,
                error: &error,
            }),
        }
    }
    Ok(())
}

/// Retains the volumes of `namespace` if it is terminating. Call this before reading the history,
/// which can take minutes. Without `may_patch`, only reports the volumes.
pub async fn retain_namespace_volumes(
    api: &mut DynamicClient,
    namespace: &str,
    may_patch: bool,
    sink: RestoreEventSink<'_>,
) -> Result<(), ObjectRestoreError> {
    match api.list_in_namespace(namespace, "v1", CLAIM_KIND).await {
        Ok(claims) => retain_volumes(api, &claims, may_patch, sink).await,
        Err(error) => {
            sink(ObjectRestoreEvent::VolumesUnknown {
                namespace,
                error: &error,
            });
            Ok(())
        }
    }
}

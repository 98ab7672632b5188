//! Disks that go with a namespace which is still being deleted. They are kept first, because a person has only moments for it.

use super::api::Api;
use crate::cli::output;
use cluster_client::api_error_message;
use object_restore::plan::{Action, Id, Wishes, plan};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use text::shell::ShellCommand;

const CLAIM: &str = "PersistentVolumeClaim";

/// What saves the disks of claims: a patch for each volume.
async fn endangered(api: &mut Api, past: &[Value]) -> Result<Vec<(Value, Value)>, kube::Error> {
    let is = |object: &Value, kind: &str| {
        let id = Id::of(object);
        id.kind == kind && id.group.is_empty()
    };
    let claims = past.iter().filter(|object| is(object, CLAIM));
    let namespaces: BTreeSet<_> = claims.map(|claim| Id::of(claim).namespace).collect();
    let mut ending = BTreeSet::new();
    let mut live = BTreeMap::new();
    for name in namespaces {
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        let namespace = api.get(&namespace).await?.unwrap_or_default();
        let Some(since) = namespace.pointer("/metadata/deletionTimestamp") else {
            continue;
        };
        for mut claim in api.list_in(&name, "v1", CLAIM).await? {
            // If it is not marked yet, it will be.
            if let Some(metadata) = claim.get_mut("metadata").and_then(Value::as_object_mut) {
                metadata.insert("deletionTimestamp".into(), since.clone());
            }
            live.insert(Id::of(&claim), claim);
        }
        ending.insert(name);
    }
    if ending.is_empty() {
        return Ok(Vec::new());
    }
    let volumes = api.list("/api/v1/persistentvolumes", "v1", "PersistentVolume");
    for volume in volumes.await? {
        live.insert(Id::of(&volume), volume);
    }
    let past = past.iter().filter(|object| {
        is(object, "PersistentVolume")
            || (is(object, CLAIM) && ending.contains(&Id::of(object).namespace))
    });
    let plan = plan(past.cloned().collect(), &live, &Wishes::default());
    let patches = plan.items.into_iter().filter_map(|item| match item.action {
        Action::Patch(patch) if item.id.kind == "PersistentVolume" => {
            Some((live.get(&item.id)?.clone(), patch))
        }
        _ => None,
    });
    Ok(patches.collect())
}

/// Keeps these disks, or says how, if the person has only asked for the plan.
pub(super) async fn keep_disks(
    api: &mut Api,
    past: &[Value],
    is_allowed: bool,
) -> anyhow::Result<()> {
    let failed = |error: kube::Error| {
        anyhow::anyhow!(
            "cannot determine which volumes are about to be deleted: {}",
            api_error_message(&error)
        )
    };
    for (volume, patch) in endangered(api, past).await.map_err(failed)? {
        let name = Id::of(&volume).name;
        let command = ShellCommand::new("kubectl patch pv")
            .arg(&name)
            .flag("--type=merge")
            .option("-p", &patch);
        let name = output::one_line(&name);
        if !is_allowed {
            output::note(&format!(
                "warning: PersistentVolume {name} and its underlying disk are about to be \
                 deleted. To keep the data, rerun with --yes, or run this now: {command}"
            ));
            continue;
        }
        match api.patch(&volume, &patch).await {
            Ok(_) => output::note(&format!(
                "patched PersistentVolume {name} to prevent its data from being deleted along \
                 with the namespace"
            )),
            Err(error) => output::error(&format!(
                "cannot patch PersistentVolume {name} to retain its data: {}. The \
                 underlying disk is about to be deleted. To keep it, run this now: {command}",
                api_error_message(&error)
            )),
        }
    }
    Ok(())
}

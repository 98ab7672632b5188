//! Pauses workloads whose volumes lack their data, because a database would initialize itself on an
//! empty disk.

use super::autoscalers;
use super::item::{ObjectAction, PlanItem, autoscaling_paused_hint, new_plan_item};
use super::json_fields::{merge_into, str_at};
use super::object_id::{ObjectId, of_core_kind};
use super::options::ObjectRestoreOptions;
use super::pvc_data_recovery::{VolumeInventory, VolumeOutcome, first_used_claim, used_claims};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use text::shell::{ShellCommand, quote};

/// A set of claims, by namespace and name.
pub(super) type ClaimSet = BTreeSet<(String, String)>;

#[derive(Debug, Default)]
pub(super) struct UnavailableClaims {
    /// Claims that are restored empty.
    pub(super) empty: ClaimSet,
    /// Claims whose data the user must recover manually.
    pub(super) waiting: ClaimSet,
    /// Claims that were bound but neither exist nor are being restored. A StatefulSet would
    /// recreate them empty.
    absent: ClaimSet,
    /// Claims that exist but are bound to a different volume.
    replaced: ClaimSet,
}

#[derive(Debug, PartialEq)]
pub(super) enum WorkloadStart {
    Now,
    /// The workload stays stopped until the user follows this note. `None` if it was already
    /// stopped.
    Later(Option<String>),
    /// The workload cannot exist without pods, so it is skipped.
    Never(String),
}

impl UnavailableClaims {
    pub(super) fn new(
        outcomes: &BTreeMap<ObjectId, VolumeOutcome>,
        live: &BTreeMap<ObjectId, Value>,
        volumes: &VolumeInventory<'_>,
    ) -> Self {
        let mut claims = UnavailableClaims::default();
        for (id, outcome) in outcomes {
            let name = (id.namespace.clone(), id.name.clone());
            match outcome {
                VolumeOutcome::Empty(_) => claims.empty.insert(name),
                VolumeOutcome::Blocked { .. } => claims.waiting.insert(name),
                _ => false,
            };
        }
        let bound = volumes.past.values();
        for volume in bound.filter(|volume| str_at(volume, "/status/phase") == "Bound") {
            let namespace = str_at(volume, "/spec/claimRef/namespace");
            let name = str_at(volume, "/spec/claimRef/name");
            let claim = ObjectId::core("PersistentVolumeClaim", namespace, name);
            let name = (claim.namespace.clone(), claim.name.clone());
            match live.get(&claim) {
                None if !outcomes.contains_key(&claim) => claims.absent.insert(name),
                Some(current)
                    if str_at(current, "/spec/volumeName") != str_at(volume, "/metadata/name") =>
                {
                    claims.replaced.insert(name)
                }
                _ => false,
            };
        }
        claims
    }

    pub(super) fn without_data(&self) -> ClaimSet {
        self.empty.union(&self.waiting).cloned().collect()
    }

    /// Returns which claims of a StatefulSet are absent, and how to restore them.
    fn describe_absent_claims(&self, object: &Value, id: &ObjectId) -> Option<(String, String)> {
        let claims = used_claims(object, id, &self.absent);
        if id.kind != "StatefulSet" || claims.is_empty() {
            return None;
        }
        let (reason, action) = match claims.as_slice() {
            [claim] => (
                format!(
                    "PVC {} does not exist and would be recreated empty",
                    quote(claim)
                ),
                "Restore the PVC",
            ),
            several => (
                format!(
                    "PVCs {} do not exist and would be recreated empty",
                    Vec::from_iter(several.iter().map(quote)).join(", ")
                ),
                "Restore the PVCs",
            ),
        };
        let command = ShellCommand::new("kubectl lifeboat restore")
            .args(claims.iter().map(|claim| format!("pvc/{claim}")))
            .option("-n", &id.namespace);
        Some((reason, format!("{action} ({command})")))
    }

    /// Returns a reason not to revert a StatefulSet if that would add pods on empty disks.
    pub(super) fn scale_up_blocker(
        &self,
        object: &Value,
        current: &Value,
        id: &ObjectId,
    ) -> Option<String> {
        let replicas = |set: &Value| set.pointer("/spec/replicas").and_then(Value::as_i64);
        let scales_up = replicas(object).unwrap_or(1) > replicas(current).unwrap_or(1);
        if !scales_up {
            return None;
        }
        if let Some((reason, remedy)) = self.describe_absent_claims(object, id) {
            return Some(format!(
                "cannot scale up because {reason}. {remedy}, then run this command again"
            ));
        }
        let claim = first_used_claim(object, id, &self.replaced)?;
        let scale = id.command("kubectl scale").flag("--replicas=N");
        Some(format!(
            "cannot scale up because PVC {claim} is now bound to a different volume, which \
             may be empty. Check its data, then scale up manually: {scale}"
        ))
    }

    /// Stops a new workload if its data is missing.
    pub(super) fn stop_if_data_missing(
        &self,
        object: &mut Value,
        id: &ObjectId,
        options: &ObjectRestoreOptions,
    ) -> WorkloadStart {
        let find = |claims| first_used_claim(object, id, claims).map(str::to_string);
        let (reason, remedy) = if let Some(claim) = find(&self.empty) {
            (
                format!("PVC {claim} will be empty"),
                "Restore the data".into(),
            )
        } else if let Some(claim) = find(&self.waiting) {
            (
                format!("the data for PVC {claim} has not been restored yet"),
                "Follow the instructions for that PVC".into(),
            )
        } else if let Some(absent) = self.describe_absent_claims(object, id) {
            absent
        } else {
            return WorkloadStart::Now;
        };
        match stop_workload(object, id) {
            WorkloadStop::Stopped(start) => WorkloadStart::Later(Some(format!(
                "will not be started because {reason}. {remedy}, then start the workload with: {start}"
            ))),
            WorkloadStop::AlreadyStopped => WorkloadStart::Later(None),
            WorkloadStop::Unsupported if options.includes(id) => WorkloadStart::Now,
            WorkloadStop::Unsupported => WorkloadStart::Never(reason),
        }
    }
}

/// Plans the patches that pause the existing autoscalers of a workload.
pub(super) fn autoscalers_to_pause(
    workload: &ObjectId,
    live: &BTreeMap<ObjectId, Value>,
) -> Vec<PlanItem> {
    let autoscalers = live
        .iter()
        .filter(|(id, scaler)| autoscalers::scale_target(scaler, id).as_ref() == Some(workload));
    let patches = autoscalers.filter_map(|(id, scaler)| {
        let (patch, resume) = autoscalers::pause_patch(scaler, id)?;
        let stub = json!({
            "apiVersion": scaler.get("apiVersion"), "kind": id.kind,
            "metadata": {"name": id.name, "namespace": id.namespace},
        });
        let mut item = new_plan_item(id.clone(), ObjectAction::Patch(patch), stub);
        item.notes.push(autoscaling_paused_hint(&resume));
        Some(item)
    });
    patches.collect()
}

/// Returns the claims that are bound to a different volume than at the restore point.
pub(super) fn rebound_claims(past: &[Value], live: &BTreeMap<ObjectId, Value>) -> ClaimSet {
    let rebound = of_core_kind(past, "PersistentVolumeClaim").filter(|(id, claim)| {
        let volume = |claim| str_at(claim, "/spec/volumeName");
        let old_volume = volume(claim);
        !old_volume.is_empty()
            && live
                .get(id)
                .is_some_and(|current| volume(current) != old_volume)
    });
    rebound.map(|(id, _)| (id.namespace, id.name)).collect()
}

enum WorkloadStop {
    /// The workload is stopped, and this command starts it.
    Stopped(String),
    /// The workload was already stopped.
    AlreadyStopped,
    Unsupported,
}

/// Scales a workload to zero or suspends it.
fn stop_workload(object: &mut Value, id: &ObjectId) -> WorkloadStop {
    let is_scaled_job = id.is("keda.sh", "ScaledJob");
    if is_scaled_job && let Some(metadata) = object.get_mut("metadata") {
        let name = "autoscaling.keda.sh/paused";
        merge_into(metadata, &json!({"annotations": {name: "true"}}));
        return WorkloadStop::Stopped(
            id.command("kubectl annotate")
                .arg(format!("{name}-"))
                .into(),
        );
    }
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else {
        return WorkloadStop::Unsupported;
    };
    if id.is("batch", "CronJob") || id.is("batch", "Job") {
        if spec.insert("suspend".into(), true.into()) == Some(Value::Bool(true)) {
            return WorkloadStop::AlreadyStopped;
        }
        let patch = json!({"spec": {"suspend": false}});
        return WorkloadStop::Stopped(id.command("kubectl patch").option("-p", patch).into());
    }
    let is_scalable = [
        "Deployment",
        "StatefulSet",
        "ReplicaSet",
        "ReplicationController",
    ]
    .contains(&id.kind.as_str());
    // Custom workloads, such as Argo Rollouts, can also have a replica count.
    if !(is_scalable || id.is_custom() && spec.contains_key("replicas")) {
        return WorkloadStop::Unsupported;
    }
    let replicas = spec.insert("replicas".into(), 0.into());
    match replicas.and_then(|number| number.as_i64()).unwrap_or(1) {
        0 => WorkloadStop::AlreadyStopped,
        replicas => WorkloadStop::Stopped(
            id.command("kubectl scale")
                .option("--replicas=", replicas)
                .into(),
        ),
    }
}

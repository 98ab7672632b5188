//! Pauses workloads whose volumes lack their data, because a database would initialize itself on an
//! empty disk.

use super::kinds;
use super::scalers;
use super::volumes::{VolumeInventory, VolumeOutcome, first_used_claim, used_claims};
use crate::plan::object_id::{ObjectId, str_at};
use crate::plan::options::ObjectRestoreOptions;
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
        fates: &BTreeMap<ObjectId, VolumeOutcome>,
        live: &BTreeMap<ObjectId, Value>,
        volumes: &VolumeInventory<'_>,
    ) -> Self {
        let mut held = UnavailableClaims::default();
        for (id, fate) in fates {
            let name = (id.namespace.clone(), id.name.clone());
            match fate {
                VolumeOutcome::Empty(_) => held.empty.insert(name),
                VolumeOutcome::Waits { .. } => held.waiting.insert(name),
                _ => false,
            };
        }
        let bound = volumes.past.values();
        for volume in bound.filter(|volume| str_at(volume, "/status/phase") == "Bound") {
            let claim = ObjectId {
                group: String::new(),
                kind: "PersistentVolumeClaim".into(),
                namespace: str_at(volume, "/spec/claimRef/namespace").into(),
                name: str_at(volume, "/spec/claimRef/name").into(),
            };
            let name = (claim.namespace.clone(), claim.name.clone());
            match live.get(&claim) {
                None if !fates.contains_key(&claim) => held.absent.insert(name),
                Some(now)
                    if str_at(now, "/spec/volumeName") != str_at(volume, "/metadata/name") =>
                {
                    held.replaced.insert(name)
                }
                _ => false,
            };
        }
        held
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
        let (why, back) = match claims.as_slice() {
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
            .option("-n", &id.namespace)
            .flag("--yes");
        Some((why, format!("{back} ({command})")))
    }

    /// Returns a reason not to revert a StatefulSet if that would add pods on empty disks.
    pub(super) fn scale_up_blocker(
        &self,
        object: &Value,
        now: &Value,
        id: &ObjectId,
    ) -> Option<String> {
        let replicas = |set: &Value| set.pointer("/spec/replicas").and_then(Value::as_i64);
        let is_more = replicas(object).unwrap_or(1) > replicas(now).unwrap_or(1);
        if !is_more {
            return None;
        }
        if let Some((why, first)) = self.describe_absent_claims(object, id) {
            return Some(format!(
                "cannot scale up because {why}. {first}, then run this command again"
            ));
        }
        let claim = first_used_claim(object, id, &self.replaced)?;
        let scale = ShellCommand::new("kubectl scale")
            .arg(id)
            .option("-n", &id.namespace)
            .flag("--replicas=N");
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
        wishes: &ObjectRestoreOptions,
    ) -> WorkloadStart {
        let find = |claims| first_used_claim(object, id, claims).map(str::to_string);
        let (why, first) = if let Some(claim) = find(&self.empty) {
            (
                format!("PVC {claim} will be empty"),
                "Restore the data".into(),
            )
        } else if let Some(claim) = find(&self.waiting) {
            (
                format!("the data for PVC {claim} has not been restored yet"),
                "Follow the instructions for that PVC".into(),
            )
        } else if let Some((why, first)) = self.describe_absent_claims(object, id) {
            (why, first)
        } else {
            return WorkloadStart::Now;
        };
        match kinds::stop_workload(object, id) {
            kinds::WorkloadStop::By(start) => WorkloadStart::Later(Some(format!(
                "will not be started because {why}. {first}, then start the workload with: {start}"
            ))),
            kinds::WorkloadStop::Before => WorkloadStart::Later(None),
            kinds::WorkloadStop::Cannot if wishes.includes(id) => WorkloadStart::Now,
            kinds::WorkloadStop::Cannot => WorkloadStart::Never(why),
        }
    }
}

/// Returns the existing autoscalers of a workload, each with its ID, a stub object, the patch that
/// pauses it, and the command that resumes it.
pub(super) fn autoscalers_to_pause(
    workload: &ObjectId,
    live: &BTreeMap<ObjectId, Value>,
) -> Vec<(ObjectId, Value, Value, String)> {
    let of_workload = live
        .iter()
        .filter(|(id, scaler)| scalers::scale_target(scaler, id).as_ref() == Some(workload));
    let held = of_workload.filter_map(|(id, scaler)| {
        let (patch, end) = scalers::pause_patch(scaler, id)?;
        let named = json!({
            "apiVersion": scaler.get("apiVersion"), "kind": id.kind,
            "metadata": {"name": id.name, "namespace": id.namespace},
        });
        Some((id.clone(), named, patch, end))
    });
    held.collect()
}

/// Returns the claims that are bound to a different volume than at the restore point.
pub(super) fn rebound_claims(past: &[Value], live: &BTreeMap<ObjectId, Value>) -> ClaimSet {
    let claims = past
        .iter()
        .map(|object| (ObjectId::from_object(object), object));
    let claims = claims.filter(|(id, _)| id.is("", "PersistentVolumeClaim"));
    let moved = claims.filter(|(id, claim)| {
        let volume = |claim| str_at(claim, "/spec/volumeName");
        let then = volume(claim);
        !then.is_empty() && live.get(id).is_some_and(|now| volume(now) != then)
    });
    moved.map(|(id, _)| (id.namespace, id.name)).collect()
}

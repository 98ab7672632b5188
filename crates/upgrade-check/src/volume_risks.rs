//! Finds pods that use removed volume plugins, and terminating claims that a drain would delete.

use crate::finding::{NameSample, UpgradeFailurePhase, UpgradeFinding, VOLUMES};
use crate::observed_object::{ObservedObject, array_at};
use crate::upgrade_path::Upgrade;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use text::shell::ShellCommand;

/// Each volume type, the releases whose kubelets stop mounting it, and any exception
/// (kubernetes/kubernetes: `pkg/volume`, `pkg/features/kube_features.go`).
const REMOVED: [(&str, &[(u32, &str)]); 3] = [
    ("rbd", &[(31, "")]),
    ("cephfs", &[(31, "")]),
    (
        "gitRepo",
        &[
            (
                33,
                " unless the GitRepoVolumeDriver feature gate is enabled",
            ),
            (36, ""),
        ],
    ),
];

const CLAIMS: &str = "persistentvolumeclaims";
/// The finalizer that retains a claim while a pod uses it.
const PVC_PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";
const MAX_DELETED: usize = 1000;
/// An unused claim is deleted within this time.
const DELETION_GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(5);

/// kubernetes/kubernetes: `pkg/controller/volume/pvcprotection`.
fn terminating_claims_finding(claims: &NameSample) -> UpgradeFinding {
    UpgradeFinding {
        problem: format!(
            "{} {claims} {} marked for deletion but still in use by pods. When those pods are \
             evicted during the upgrade, the deletion will complete, which usually destroys \
             the stored data.",
            claims.pluralize("PersistentVolumeClaim", "PersistentVolumeClaims"),
            claims.pluralize("is", "are"),
        ),
        advice: "If you need the data, copy it to another volume before upgrading. To find the \
             affected claims, look for the status Terminating:"
            .into(),
        commands: vec!["kubectl get pvc -A".into()],
        ..UpgradeFinding::blocker(VOLUMES, "deleted claims")
    }
}

#[derive(Debug, Default)]
pub(crate) struct Volumes {
    /// By index into `REMOVED`.
    pods: BTreeMap<usize, NameSample>,
    /// Terminating claims that only their pods retain, with their deletion times.
    deleted: Vec<(Timestamp, String)>,
}

impl Volumes {
    pub(crate) fn wants(object: &ObservedObject<'_>, upgrade: &Upgrade) -> bool {
        let mut removals = REMOVED.iter().flat_map(|(_, removals)| *removals);
        let has_removal = removals.any(|(minor, _)| upgrade.kubelet_crosses(*minor));
        object.resource == CLAIMS || (object.resource == "pods" && has_removal)
    }

    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        if object.resource == CLAIMS && self.deleted.len() < MAX_DELETED {
            // Other finalizers retain a claim for unrelated reasons.
            let finalizers = object.list("/metadata/finalizers");
            let is_in_use = !finalizers.is_empty()
                && finalizers
                    .iter()
                    .all(|finalizer| finalizer == PVC_PROTECTION_FINALIZER);
            let deleted = object
                .text("/metadata/deletionTimestamp")
                .filter(|_| is_in_use);
            let deleted = deleted.and_then(|time| time.parse().ok());
            self.deleted
                .extend(deleted.map(|time| (time, object.full_name())));
        }
        if object.resource != "pods" {
            return;
        }
        if [Some("Succeeded"), Some("Failed")].contains(&object.text("/status/phase")) {
            return;
        }
        let volumes = array_at(object.decoded, "/spec/volumes");
        for (index, (volume, _)) in REMOVED.iter().enumerate() {
            if volumes.iter().any(|source| source.get(volume).is_some()) {
                self.pods.entry(index).or_default().add(object.full_name());
            }
        }
    }

    pub(crate) fn findings(&self, upgrade: &Upgrade, at: Timestamp, out: &mut Vec<UpgradeFinding>) {
        let deleted = NameSample::older_than(&self.deleted, at, DELETION_GRACE_PERIOD);
        if deleted.count > 0 {
            out.push(terminating_claims_finding(&deleted));
        }
        for (index, pods) in &self.pods {
            let Some((volume, removals)) = REMOVED.get(*index) else {
                continue;
            };
            let mut removals = removals.iter();
            let Some((minor, exception)) =
                removals.find(|(minor, _)| upgrade.kubelet_crosses(*minor))
            else {
                continue;
            };
            out.push(UpgradeFinding {
                breaks: UpgradeFailurePhase::After,
                problem: format!(
                    "{} {pods} {} the {volume} volume type. Kubelet 1.{minor} and later \
                     cannot mount such volumes{exception}, so {} will not start on upgraded \
                     nodes.",
                    pods.pluralize("Pod", "Pods"),
                    pods.pluralize("uses", "use"),
                    pods.pluralize("the pod", "these pods"),
                ),
                advice: "Move the data to a CSI volume. For a gitRepo volume, clone the \
                    repository in an init container instead. To list the affected pods:".into(),
                commands: vec![
                    ShellCommand::new("kubectl get pods -A")
                        .option("-o", format!("custom-columns=NAMESPACE:.metadata.namespace,NAME:.metadata.name,VOLUME:.spec.volumes[*].{volume}"))
                        .pipe(ShellCommand::new("grep -v '<none>$'"))
                        .into(),
                ],
                ..UpgradeFinding::blocker(VOLUMES, *volume)
            });
        }
    }
}

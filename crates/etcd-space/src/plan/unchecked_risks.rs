//! Lists the risks that cannot be checked from this node, for the user to review before confirming.

use super::space_usage::ClusterSpaceUsage;
use super::steps::ReclaimStep;
use platform::Platform;

/// RKE2 probes `/health?serializable=true` without `exclude=NOSPACE` (rancher/rke2:
/// `pkg/podtemplate/spec.go`). The probes run every 10 s, so these settings allow an hour.
pub(super) const RKE2_PROBES: &str = "While the NOSPACE alarm is active, etcd's health probes \
     fail and RKE2 may restart it repeatedly. If this happens, relax the probes on one server at \
     a time: add `control-plane-probe-configuration: [etcd-liveness-failure-threshold=360, \
     etcd-startup-failure-threshold=360]` to /etc/rancher/rke2/config.yaml, then restart \
     rke2-server";

/// Returns the caveats for `steps`, each without a final period.
#[must_use]
pub fn caveats(cluster: &ClusterSpaceUsage, steps: &[ReclaimStep]) -> Vec<String> {
    let is_defragmented = |member| {
        let mut steps = steps.iter();
        steps.any(|step| matches!(step, ReclaimStep::Defragment { id, .. } if *id == member))
    };
    let mut unmonitored = Vec::new();
    let mut assumed = Vec::new();
    for (member, status) in cluster.responding_members() {
        if status.is_unmonitored && is_defragmented(member.id) {
            unmonitored.push(cluster.member_name(member.id));
        }
        if status.is_quota_assumed {
            assumed.push(cluster.member_name(member.id));
        }
    }
    let unreachable = cluster.loopback_only();
    let unreachable: Vec<_> = unreachable
        .map(|peer| cluster.member_name(peer.id))
        .collect();

    let mut caveats = Vec::new();
    if !unmonitored.is_empty() {
        caveats.push(format!(
            "Cannot tell whether a snapshot is in progress on {}. Make sure that no other backup \
             tool is running. Defragmenting during a snapshot blocks the member until the \
             snapshot finishes",
            unmonitored.join(", ")
        ));
    }
    if !assumed.is_empty() {
        caveats.push(format!(
            "Cannot read the quota of {}; assuming the same quota as the local member. If \
             the quotas differ, pass --quota BYTES",
            assumed.join(", ")
        ));
    }
    if !unreachable.is_empty() {
        caveats.push(format!(
            "This plan covers only the local member, because {} cannot be reached from this \
             node. Afterward, run `etcd-lifeboat space --free` on each of the other nodes, \
             one at a time",
            unreachable.join(", ")
        ));
    }
    if cluster.platform == Platform::Rke2 && cluster.is_out_of_space() {
        caveats.push(RKE2_PROBES.into());
    }
    caveats
}

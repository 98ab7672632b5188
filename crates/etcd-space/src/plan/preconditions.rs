//! Checks the preconditions for freeing space, and explains how to meet them. Those that cannot be
//! checked from this node become caveats, which the user reviews before confirming.

use super::space_usage::{
    ClusterSpaceUsage, MemberAvailability, MemberDbStatus, MemberUnavailableReason,
};
use super::steps::{
    DefragPauseEstimate, ReclaimProgress, ReclaimStep, defragments, remaining_steps,
};
use platform::Platform;
use policy::quota::is_full;
use text::escape::size;
use text::shell::ShellCommand;

/// RKE2 probes `/health?serializable=true` without `exclude=NOSPACE` (rancher/rke2:
/// `pkg/podtemplate/spec.go`). The probes run every 10 s, so these settings allow an hour.
const RKE2_PROBES: &str = "While the NOSPACE alarm is active, etcd's health probes \
     fail and RKE2 may restart it repeatedly. If this happens, relax the probes on one server at \
     a time: add `control-plane-probe-configuration: [etcd-liveness-failure-threshold=360, \
     etcd-startup-failure-threshold=360]` to /etc/rancher/rke2/config.yaml, then restart \
     rke2-server";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefragSafetyLimits {
    /// The longest time for which a member may be unresponsive.
    pub max_pause_s: u64,
    /// Whether the user has confirmed that the remote members have enough free disk space.
    pub disks_have_room: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReclaimRefusal {
    #[error(
        "the cluster has no quorum. Start the stopped members first; if they cannot be \
         recovered, run `etcd-lifeboat cluster-restore`"
    )]
    NoQuorum,
    #[error(
        "member {member} has a CORRUPT alarm: etcd has detected corrupt or inconsistent data. Run \
         `etcd-lifeboat cluster-restore` for a diagnosis and recovery steps"
    )]
    Corrupt { member: String },
    #[error(
        "member {member} is not responding: {problem}. Start it or, if it is permanently \
        lost, remove it from the cluster"
    )]
    Unavailable { member: String, problem: String },
    #[error(
        "member {member} is not running: {problem}. The member is probably restarting, so \
         do not remove it. {RKE2_PROBES}"
    )]
    Restarting { member: String, problem: String },
    #[error(
        "member {member} is not running: {problem}. Start it, or wait for the kubelet to restart it"
    )]
    Stopped { member: String, problem: String },
    #[error(
        "member {member} has a NOSPACE alarm but accepts client connections only on localhost. To \
         clear the alarm, run `etcd-lifeboat space --free` on that member's node"
    )]
    AlarmElsewhere { member: String },
    #[error(
        "member {member} is not responding: {problem}. The member may just be busy, so do \
         not remove it. Check its disk, logs and network"
    )]
    Unresponsive { member: String, problem: String },
    #[error(
        "cannot reach member {member} from this machine: {problem}. The member may be \
         healthy, so do not remove it. Restart it with --advertise-client-urls set to an \
         address that this machine can reach"
    )]
    Unroutable { member: String, problem: String },
    #[error(
        "member {member} is lagging behind the other members. Wait for it to catch up; if \
         that takes more than a few minutes, check its disk and network"
    )]
    Lagging { member: String },
    #[error("member {member} is still a learner; wait until it is promoted, or remove it")]
    Learner { member: String },
    #[error("member {member} is being defragmented; wait for that to finish")]
    Defragmenting { member: String },
    #[error(
        "member {member} runs etcd {version}, which has known bugs. It may reject deletions when \
         full, or lose data if it crashes during defragmentation. Upgrade all members to the \
         latest patch release first. You can upgrade even while etcd is full"
    )]
    OldVersion { member: String, version: String },
    #[error(
        "OpenShift defragments etcd automatically. On OpenShift, etcd-lifeboat defragments only \
         if etcd is rejecting writes or the DefragControllerDisabled condition on etcd/cluster \
         is True. To check the etcd operator, run `oc get clusteroperator etcd`"
    )]
    OpenShift,
    #[error(
        "cannot determine the quota of member {member}: its metrics are unavailable. Pass \
         --quota BYTES with the member's --quota-backend-bytes value (2147483648 by default)"
    )]
    UnknownQuota { member: String },
    #[error(
        "member {member} has {} of free disk space, but defragmentation needs {} for the \
         new database file; free up space on that disk", size(*.free_bytes), size(*.needed_bytes)
    )]
    DiskFull {
        member: String,
        free_bytes: u64,
        needed_bytes: u64,
    },
    #[error(
        "cannot check free disk space on member {member} from this machine. etcd {version} \
         crashes if the disk fills up during defragmentation. Run `df` on that node to confirm \
         that at least {} is free. If every member has enough space, pass --disks-have-room", size(*.needed_bytes)
    )]
    UnknownDisk {
        member: String,
        version: String,
        needed_bytes: u64,
    },
    #[error(
        "member {member} could be unresponsive for {longest_s}s during defragmentation, which \
         exceeds the {allowed_s}s limit. If your applications can tolerate that pause, pass {}", ShellCommand::fragment().option("--max-pause", .longest_s)
    )]
    TooLong {
        member: String,
        longest_s: u64,
        allowed_s: u64,
    },
    #[error(
        "compaction cannot free enough space: live data ({}) takes up at least 90% of the {} \
         quota on member {member}. Delete unneeded objects and try again, or increase the quota \
         on all members. Most objects can be deleted even while etcd is full", size(*.live_bytes), size(*.quota_bytes)
    )]
    LiveData {
        member: String,
        live_bytes: u64,
        quota_bytes: u64,
    },
    #[error(
        "cannot clear the NOSPACE alarm: member {member} still uses {} of its {} quota after \
         defragmentation. Usage must be below 90%. Delete unneeded objects and try again, or \
         increase the quota on all members. Most objects can be deleted even while etcd is \
         full", size(*.size_bytes), size(*.quota_bytes)
    )]
    StillFull {
        member: String,
        size_bytes: u64,
        quota_bytes: u64,
    },
}

impl ReclaimRefusal {
    /// Returns whether the condition may clear by itself within seconds, as after a
    /// defragmentation.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::NoQuorum
                | Self::Unresponsive { .. }
                | Self::Restarting { .. }
                | Self::Lagging { .. }
                | Self::Defragmenting { .. }
        )
    }

    /// Returns whether a member is waiting for the kubelet to restart it, which can take minutes.
    pub fn is_restart(&self) -> bool {
        matches!(self, Self::Restarting { .. })
    }

    /// Returns the refusal for a member that is not running. `may_be_full` is false if etcd is
    /// known to have no NOSPACE alarm.
    #[must_use]
    pub fn member_down(
        platform: Platform,
        may_be_full: bool,
        member: String,
        problem: String,
    ) -> Self {
        match platform {
            Platform::Rke2 if may_be_full => Self::Restarting { member, problem },
            // It can still be in back-off after an alarm, so its removal is never advised.
            Platform::Rke2 => Self::Stopped { member, problem },
            _ => Self::Unavailable { member, problem },
        }
    }

    /// Returns whether this also rules out deleting objects. Deletion is still useful on a platform
    /// that defragments etcd itself.
    pub fn forbids_deletion(&self) -> bool {
        matches!(
            self,
            Self::NoQuorum
                | Self::Corrupt { .. }
                | Self::Unavailable { .. }
                | Self::Stopped { .. }
                | Self::Restarting { .. }
                | Self::Lagging { .. }
                | Self::Learner { .. }
                | Self::Defragmenting { .. }
                | Self::OldVersion { .. }
        )
    }

    /// Returns whether only reducing the live data can help.
    pub fn is_caused_by_live_data(&self) -> bool {
        matches!(self, Self::LiveData { .. } | Self::StillFull { .. })
    }
}

#[must_use]
pub fn refusals(
    cluster: &ClusterSpaceUsage,
    done: &ReclaimProgress,
    limits: DefragSafetyLimits,
) -> Vec<ReclaimRefusal> {
    let mut refusals = cluster_refusals(cluster, done);
    let steps = remaining_steps(cluster, done);
    if steps.is_empty() {
        for alarm in cluster.no_space_alarms() {
            let member = cluster.member_name(alarm.member_id);
            refusals.push(ReclaimRefusal::AlarmElsewhere { member });
        }
    }
    // The size after defragmentation may be unknown until there is a current backup.
    if done.is_backed_up || cluster.live.is_some_and(|live| live.is_current) {
        refusals.extend(steps.into_iter().find_map(|step| match step {
            ReclaimStep::Defragment { id, .. } => defrag_refusal(cluster, id, limits),
            _ => None,
        }));
    }
    refusals
}

/// Returns the refusals that block every step in this cluster state.
pub(super) fn cluster_refusals(
    cluster: &ClusterSpaceUsage,
    done: &ReclaimProgress,
) -> Vec<ReclaimRefusal> {
    let mut refusals = Vec::new();
    // OpenShift's operator neither compacts nor clears alarms, so defer to it only while etcd is
    // not full.
    if cluster.platform == Platform::OpenShift
        && cluster.defragments_itself
        && !cluster.is_out_of_space()
    {
        refusals.push(ReclaimRefusal::OpenShift);
    }
    if cluster.revision.is_none() {
        refusals.push(ReclaimRefusal::NoQuorum);
    }
    for alarm in &cluster.alarms {
        if alarm.kind != "NOSPACE" {
            let member = cluster.member_name(alarm.member_id);
            refusals.push(ReclaimRefusal::Corrupt { member });
        }
    }
    // Alarms are unknown without a quorum.
    let may_be_full = cluster.is_out_of_space() || cluster.revision.is_none();
    for member in &cluster.members {
        let name = cluster.member_name(member.id);
        match &member.state {
            MemberAvailability::Away { problem, absence } => {
                let (member, problem) = (name, problem.clone());
                refusals.push(match absence {
                    MemberUnavailableReason::LoopbackOnly => continue,
                    MemberUnavailableReason::Down => {
                        ReclaimRefusal::member_down(cluster.platform, may_be_full, member, problem)
                    }
                    MemberUnavailableReason::Unresponsive => {
                        ReclaimRefusal::Unresponsive { member, problem }
                    }
                    MemberUnavailableReason::Unroutable => {
                        ReclaimRefusal::Unroutable { member, problem }
                    }
                    MemberUnavailableReason::Defragmenting => {
                        ReclaimRefusal::Defragmenting { member }
                    }
                });
            }
            MemberAvailability::Serves(status) => {
                let is_done = done.defragmented.contains(&member.id);
                refusals.extend(member_refusal(name, status, is_done));
            }
        }
    }
    // The quorum returns with the members, so advice to restore the cluster would be harmful.
    if refusals.iter().any(ReclaimRefusal::is_restart) {
        refusals.retain(|refusal| *refusal != ReclaimRefusal::NoQuorum);
    }
    refusals
}

fn member_refusal(
    member: String,
    status: &MemberDbStatus,
    is_defragmented: bool,
) -> Option<ReclaimRefusal> {
    if status.is_learner {
        return Some(ReclaimRefusal::Learner { member });
    }
    if status.is_defragmenting {
        return Some(ReclaimRefusal::Defragmenting { member });
    }
    if status.is_behind {
        return Some(ReclaimRefusal::Lagging { member });
    }
    if has_known_space_bugs(&status.version) {
        let version = status.version.clone();
        return Some(ReclaimRefusal::OldVersion { member, version });
    }
    let Some(quota_bytes) = status.quota_bytes else {
        return Some(ReclaimRefusal::UnknownQuota { member });
    };
    (is_defragmented && status.is_full()).then_some(ReclaimRefusal::StillFull {
        member,
        size_bytes: status.size_bytes,
        quota_bytes,
    })
}

fn defrag_refusal(
    cluster: &ClusterSpaceUsage,
    id: u64,
    limits: DefragSafetyLimits,
) -> Option<ReclaimRefusal> {
    let status = cluster.member_status(id)?;
    let member = cluster.member_name(id);
    if let (Some(live), Some(quota_bytes)) = (cluster.live, status.quota_bytes)
        && live.is_current
        && is_full(live.bytes, quota_bytes)
    {
        return Some(ReclaimRefusal::LiveData {
            member,
            live_bytes: live.bytes,
            quota_bytes,
        });
    }
    // The old and new database files coexist during defragmentation.
    let needed_bytes = cluster.size_after_defrag(status);
    if let Some(free_bytes) = status.free_disk_bytes.filter(|free| *free < needed_bytes) {
        return Some(ReclaimRefusal::DiskFull {
            member,
            free_bytes,
            needed_bytes,
        });
    }
    if status.free_disk_bytes.is_none()
        && !limits.disks_have_room
        && crashes_on_full_disk(&status.version)
    {
        return Some(ReclaimRefusal::UnknownDisk {
            member,
            version: status.version.clone(),
            needed_bytes,
        });
    }
    let longest_s = DefragPauseEstimate::for_size(needed_bytes).longest_s;
    (longest_s > limits.max_pause_s).then_some(ReclaimRefusal::TooLong {
        member,
        longest_s,
        allowed_s: limits.max_pause_s,
    })
}

/// Before 3.4.20 and 3.5.7, a full etcd rejects deletions of Kubernetes objects. In 3.5.0 to 3.5.6,
/// members can diverge after a crash during defragmentation (etcd-io/etcd: `CHANGELOG`). An
/// unparsable version is assumed to be recent.
fn has_known_space_bugs(version: &str) -> bool {
    predates_patches(version, [20, 7, 0])
}

/// Before 3.4.35 and 3.5.17, a member crashes if its disk fills up during defragmentation
/// (etcd-io/etcd: `CHANGELOG`).
fn crashes_on_full_disk(version: &str) -> bool {
    predates_patches(version, [35, 17, 0])
}

/// Returns whether `version` predates the given patch releases of 3.4, 3.5 and 3.6.
pub(super) fn predates_patches(version: &str, [of_3_4, of_3_5, of_3_6]: [u32; 3]) -> bool {
    let mut parts = version.trim_start_matches('v').split(['.', '-', '+']);
    let mut part = || parts.next()?.parse::<u32>().ok();
    match (part(), part(), part()) {
        (Some(3), Some(4), Some(patch)) => patch < of_3_4,
        (Some(3), Some(5), Some(patch)) => patch < of_3_5,
        (Some(3), Some(6), Some(patch)) => patch < of_3_6,
        (Some(major), Some(minor), _) => (major, minor) < (3, 4),
        _ => false,
    }
}

/// Returns the caveats for `steps`, each without a final period.
#[must_use]
pub fn caveats(cluster: &ClusterSpaceUsage, steps: &[ReclaimStep]) -> Vec<String> {
    let mut unmonitored = Vec::new();
    let mut assumed = Vec::new();
    for (member, status) in cluster.responding_members() {
        if status.is_unmonitored && defragments(steps, member.id) {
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

//! Decides whether the local member needs automatic defragmentation, and whether that is safe.
//!
//! The backup servers coordinate without communicating. Each member has its own time slot and
//! starts only if no other member is being defragmented. An overlap would therefore require both
//! clock skew and simultaneous starts.

use super::preconditions::{ReclaimRefusal, cluster_refusals, predates_patches};
use super::space_usage::{ClusterSpaceUsage, MemberDbStatus, has_reclaimable_space};
use super::steps::{DefragPauseEstimate, ReclaimProgress, next_leader};
use jiff::Timestamp;
use policy::quota::{DEFAULT_QUOTA_BYTES, is_nearly_full};
use text::escape::size;

/// Controllers exit if their API server is unresponsive for longer, and with kubeadm each API
/// server talks only to its local member.
const MAX_PAUSE_S: u64 = 10;

/// The backup server's next action for its local member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoDefragAction {
    /// Defragmentation is unnecessary, or an administrator must act.
    None,
    /// Transfer leadership first, so that clients keep their leases.
    MoveLeader {
        from: u64,
        to: u64,
    },
    Defragment,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AutoDefragBlocker {
    #[error(transparent)]
    Refused(#[from] ReclaimRefusal),
    #[error(
        "cannot tell whether a snapshot is in progress. Defragmenting during a snapshot would \
         stall the member. Make sure that etcd metrics are enabled, and upgrade etcd if it is \
         version 3.6.0 to 3.6.5. To defragment manually, run `etcd-lifeboat space --free`"
    )]
    Unmonitored,
    #[error(
        "cannot check the health of the other members, because they accept client connections \
         only on localhost. To defragment manually, run `etcd-lifeboat space --free` on each \
         node, one at a time"
    )]
    LoopbackOnly,
    #[error(
        "the member could be unresponsive for {longest_s}s, which exceeds the \
         {MAX_PAUSE_S}s limit for automatic defragmentation. Run `etcdctl defrag` manually \
         during a quiet period"
    )]
    TooLong { longest_s: u64 },
    #[error(
        "defragmentation needs {} free on the etcd data disk, plus a safety margin. The disk is \
         too full, or its free space could not be determined. Check the disk and free up space \
         if needed", size(*.needed_bytes)
    )]
    LowDiskSpace { needed_bytes: u64 },
    #[error(
        "etcd {version} can corrupt its data if a member receives a snapshot from the leader \
         during defragmentation. Upgrade etcd to the latest patch release"
    )]
    OldVersion { version: String },
}

impl AutoDefragBlocker {
    /// Returns whether the condition may clear by itself within seconds.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.is_transient() && !refusal.is_restart())
    }
}

fn needs_defrag(status: &MemberDbStatus) -> bool {
    let quota = status.quota_bytes.unwrap_or(DEFAULT_QUOTA_BYTES);
    is_nearly_full(status.size_bytes, quota)
        && has_reclaimable_space(status.size_bytes, status.in_use_bytes)
}

/// Returns the next action for the local member, or everything that blocks a needed
/// defragmentation. `reserve_bytes` must remain free on its disk.
pub fn plan_auto_defrag(
    cluster: &ClusterSpaceUsage,
    reserve_bytes: u64,
) -> Result<AutoDefragAction, Vec<AutoDefragBlocker>> {
    let local = cluster
        .responding_members()
        .find(|(member, _)| member.is_here);
    // A full etcd needs compaction, which is an administrator's decision.
    let local = local.filter(|(_, status)| !cluster.is_out_of_space() && needs_defrag(status));
    let Some((member, status)) = local else {
        return Ok(AutoDefragAction::None);
    };
    let refusals = cluster_refusals(cluster, &ReclaimProgress::default()).into_iter();
    let unknown = |refusal: &ReclaimRefusal| matches!(refusal, ReclaimRefusal::UnknownQuota { .. });
    let mut blockers: Vec<_> = refusals
        .filter(|refusal| !unknown(refusal))
        .map(AutoDefragBlocker::Refused)
        .collect();
    if status.is_unmonitored {
        blockers.push(AutoDefragBlocker::Unmonitored);
    }
    if cluster.loopback_only().next().is_some() {
        blockers.push(AutoDefragBlocker::LoopbackOnly);
    }
    let needed_bytes = cluster.size_after_defrag(status);
    let free_bytes = status.free_disk_bytes.unwrap_or_default();
    if free_bytes < needed_bytes.saturating_add(reserve_bytes) {
        blockers.push(AutoDefragBlocker::LowDiskSpace { needed_bytes });
    }
    let longest_s = DefragPauseEstimate::for_size(needed_bytes).longest_s;
    if longest_s > MAX_PAUSE_S {
        blockers.push(AutoDefragBlocker::TooLong { longest_s });
    }
    // The first fixed releases (etcd-io/etcd: `CHANGELOG`).
    if predates_patches(&status.version, [38, 23, 5]) {
        let version = status.version.clone();
        blockers.push(AutoDefragBlocker::OldVersion { version });
    }
    if !blockers.is_empty() {
        return Err(blockers);
    }
    Ok(match next_leader(cluster, member.id) {
        Some(next) if status.is_leader => AutoDefragAction::MoveLeader {
            from: member.id,
            to: next.id,
        },
        _ => AutoDefragAction::Defragment,
    })
}

/// Returns whether `member_id` may start now. Members take turns in slots of `slot_s` seconds, and
/// may start only in the first half of their slot.
pub fn is_in_defrag_slot(members: &[u64], member_id: u64, slot_s: u32, now: Timestamp) -> bool {
    let mut order = members.to_vec();
    order.sort_unstable();
    order.dedup();
    let Some(rank) = order.iter().position(|id| *id == member_id) else {
        return false;
    };
    let slot_ms = i64::from(slot_s.max(1)) * 1000;
    let now = now.as_millisecond();
    let slot = now.div_euclid(slot_ms);
    let count = i64::try_from(order.len()).unwrap_or(i64::MAX);
    i64::try_from(rank).is_ok_and(|rank| slot.rem_euclid(count) == rank)
        && now.rem_euclid(slot_ms) * 2 < slot_ms
}

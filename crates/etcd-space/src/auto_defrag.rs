//! Defragments the local member automatically during its time slot.

use super::error::Result;
use crate::defrag_member::{DefragOutcome, defragment_member, move_leader};
use crate::inspect::{LocalEtcdSettings, inspect_cluster};
use crate::plan::{
    AutoDefragAction, AutoDefragBlocker, ClusterSpaceUsage, has_reclaimable_space,
    is_in_defrag_slot, plan_auto_defrag,
};
use crate::safety_backup::try_lock_backups;
use disk::DiskWatchdog;
use etcd_client::MemberClient;
use jiff::Timestamp;
use repository::directory::FilesystemSpace;

#[derive(Debug)]
pub enum AutoDefragOutcome {
    NothingToDo,
    /// It is another member's slot, a backup is running, or there is a transient obstacle.
    Deferred,
    /// The member needs defragmentation, but it is not safe.
    Blocked(Vec<AutoDefragBlocker>),
    Done(DefragOutcome),
}

/// Defragments the local member if that is needed and safe. Members take turns in slots of `slot_s`
/// seconds.
///
/// Fails only if a defragmentation or the preceding leadership transfer fails.
pub async fn auto_defragment(
    settings: &LocalEtcdSettings,
    slot_s: u32,
) -> Result<AutoDefragOutcome> {
    // Backup runs already report an unresponsive member.
    let Ok((client, id, members)) = defrag_candidate(settings).await else {
        return Ok(AutoDefragOutcome::Deferred);
    };
    let Some(client) = client else {
        return Ok(AutoDefragOutcome::NothingToDo);
    };
    let is_own_slot = || is_in_defrag_slot(&members, id, slot_s, Timestamp::now());
    if !is_own_slot() {
        return Ok(AutoDefragOutcome::Deferred);
    }
    // Blocks backups on this node until this function returns.
    let Ok(Some(_lock)) = try_lock_backups(settings, &DiskWatchdog::default()).await else {
        return Ok(AutoDefragOutcome::Deferred);
    };
    loop {
        let Ok(cluster) = inspect_cluster(settings).await else {
            return Ok(AutoDefragOutcome::Deferred);
        };
        let action = match plan_auto_defrag(&cluster, reserve_bytes(settings)) {
            Err(blockers) if blockers.iter().all(AutoDefragBlocker::is_transient) => {
                return Ok(AutoDefragOutcome::Deferred);
            }
            Err(blockers) => return Ok(AutoDefragOutcome::Blocked(blockers)),
            Ok(action) => action,
        };
        // Inspecting the members takes a while, so this member's slot may have ended.
        match action {
            AutoDefragAction::None => return Ok(AutoDefragOutcome::NothingToDo),
            _ if !is_own_slot() || has_snapshot_readers(settings, &cluster).await => {
                return Ok(AutoDefragOutcome::Deferred);
            }
            AutoDefragAction::MoveLeader { from, to } => move_leader(&client, from, to).await?,
            AutoDefragAction::Defragment => {
                let outcome = defragment_member(&client, &cluster.member_name(id)).await?;
                return Ok(AutoDefragOutcome::Done(outcome));
            }
        }
    }
}

/// Returns a client for the local member if defragmentation could reclaim space, the member's ID,
/// and the IDs of all members.
async fn defrag_candidate(
    settings: &LocalEtcdSettings,
) -> Result<(Option<MemberClient>, u64, Vec<u64>)> {
    let client = settings.connect().await?;
    let status = client.status().await?;
    // A learner rejects the member list request, which etcd counts as a failure.
    if status.learner || !has_reclaimable_space(status.db_bytes, status.in_use_bytes) {
        return Ok((None, status.member_id, Vec::new()));
    }
    let members = client.members().await?.iter().map(|peer| peer.id).collect();
    Ok((Some(client), status.member_id, members))
}

/// Returns the space to keep free on etcd's disk. The kubelet evicts pods when it is nearly full.
fn reserve_bytes(settings: &LocalEtcdSettings) -> u64 {
    let dir = settings.run.data_dir.as_ref();
    let space = dir.and_then(|dir| FilesystemSpace::measure(dir).ok());
    space.map_or(0, |space| space.default_reserve_bytes())
}

/// Returns whether any member is streaming a snapshot, in which case two would be slow at once.
async fn has_snapshot_readers(settings: &LocalEtcdSettings, cluster: &ClusterSpaceUsage) -> bool {
    for (member, status) in cluster.responding_members() {
        let metrics = settings
            .metrics(member.id, member.is_here, &status.endpoint)
            .await;
        // Treat missing metrics as no snapshot. The lock already blocks this node's backups.
        if metrics.open_snapshots.unwrap_or_default() > 0 {
            return true;
        }
    }
    false
}

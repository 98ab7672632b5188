//! Defragments the local member automatically during its time slot.

use super::error::Result;
use crate::inspect::inspect_cluster;
use crate::member_ops::{DefragOutcome, defragment_member, move_leader};
use crate::plan::{
    AutoDefragAction, AutoDefragBlocker, ClusterSpace, has_reclaimable_space, is_in_defrag_slot,
    plan_auto_defrag,
};
use crate::safety_backup::try_lock_backups;
use crate::target::SpaceTarget;
use disk::DiskWatchdog;
use etcd_client::MemberClient;
use jiff::Timestamp;
use repository::directory::FilesystemSpace;

#[derive(Debug)]
pub enum AutoDefragOutcome {
    NothingToDo,
    /// It is another member's slot, a backup is running, or there is a transient obstacle.
    NotNow,
    /// The member needs defragmentation, but it is not safe.
    Forbidden(Vec<AutoDefragBlocker>),
    Shrunk(DefragOutcome),
}

/// Defragments the local member if that is needed and safe. Members take turns in slots of `part_s`
/// seconds.
///
/// Fails only if a defragmentation or the preceding leadership transfer fails.
pub async fn auto_defragment(place: &SpaceTarget, part_s: u32) -> Result<AutoDefragOutcome> {
    // Backup runs already report an unresponsive member.
    let Ok((own, id, members)) = defrag_candidate(place).await else {
        return Ok(AutoDefragOutcome::NotNow);
    };
    let Some(own) = own else {
        return Ok(AutoDefragOutcome::NothingToDo);
    };
    let is_own_time = || is_in_defrag_slot(&members, id, part_s, Timestamp::now());
    if !is_own_time() {
        return Ok(AutoDefragOutcome::NotNow);
    }
    // Blocks backups on this node until this function returns.
    let Ok(Some(_lock)) = try_lock_backups(place, &DiskWatchdog::default()).await else {
        return Ok(AutoDefragOutcome::NotNow);
    };
    loop {
        let Ok(facts) = inspect_cluster(place).await else {
            return Ok(AutoDefragOutcome::NotNow);
        };
        let turn = match plan_auto_defrag(&facts, reserve_bytes(place)) {
            Err(obstacles) if obstacles.iter().all(AutoDefragBlocker::is_transient) => {
                return Ok(AutoDefragOutcome::NotNow);
            }
            Err(obstacles) => return Ok(AutoDefragOutcome::Forbidden(obstacles)),
            Ok(turn) => turn,
        };
        // Inspecting the members takes a while, so this member's slot may have ended.
        match turn {
            AutoDefragAction::None => return Ok(AutoDefragOutcome::NothingToDo),
            _ if !is_own_time() || has_snapshot_readers(place, &facts).await => {
                return Ok(AutoDefragOutcome::NotNow);
            }
            AutoDefragAction::MoveLeader { from, to } => move_leader(&own, from, to).await?,
            AutoDefragAction::Defragment => {
                let shrunk = defragment_member(&own, &facts.member_name(id)).await?;
                return Ok(AutoDefragOutcome::Shrunk(shrunk));
            }
        }
    }
}

/// Returns a client for the local member if defragmentation could reclaim space, the member's ID,
/// and the IDs of all members.
async fn defrag_candidate(place: &SpaceTarget) -> Result<(Option<MemberClient>, u64, Vec<u64>)> {
    let own = MemberClient::connect(&place.run.connection).await?;
    let status = own.status().await?;
    // A learner rejects the member list request, which etcd counts as a failure.
    if status.learner || !has_reclaimable_space(status.db_bytes, status.in_use_bytes) {
        return Ok((None, status.member_id, Vec::new()));
    }
    let members = own.members().await?.iter().map(|peer| peer.id).collect();
    Ok((Some(own), status.member_id, members))
}

/// Returns the space to keep free on etcd's disk. The kubelet evicts pods when it is nearly full.
fn reserve_bytes(place: &SpaceTarget) -> u64 {
    let dir = place.run.data_dir.as_ref();
    let space = dir.and_then(|dir| FilesystemSpace::measure(dir).ok());
    space.map_or(0, |space| space.default_reserve_bytes())
}

/// Returns whether any member is streaming a snapshot, in which case two would be slow at once.
async fn has_snapshot_readers(place: &SpaceTarget, facts: &ClusterSpace) -> bool {
    for (member, serving) in facts.responding_members() {
        let metrics = place
            .metrics(member.id, member.is_here, &serving.endpoint)
            .await;
        // Treat missing metrics as no snapshot. The lock already blocks this node's backups.
        if metrics.open_snapshots.unwrap_or_default() > 0 {
            return true;
        }
    }
    false
}

//! Defragments the local member automatically during its time slot.

use super::error::Result;
use crate::inspect::look;
use crate::member_ops::{Shrunk, move_leader, shrink};
use crate::plan::{Facts, Obstacle, Turn, can_win, is_own_time, own_turn};
use crate::safety_backup::lock_now;
use crate::target::Place;
use disk::Disk;
use etcd_client::MemberClient;
use jiff::Timestamp;
use repository::directory::Space;

/// The outcome of one automatic defragmentation check.
#[derive(Debug)]
pub enum OwnTurn {
    /// The member does not need defragmentation.
    NothingToDo,
    /// It is another member's slot, a backup is running, or there is a transient obstacle.
    NotNow,
    /// The member needs defragmentation, but it is not safe.
    Forbidden(Vec<Obstacle>),
    Shrunk(Shrunk),
}

/// Defragments the local member if that is needed and safe. Members take turns in slots of `part_s`
/// seconds.
///
/// Fails only if a defragmentation or the preceding leadership transfer fails.
pub async fn defragment_own(place: &Place, part_s: u32) -> Result<OwnTurn> {
    // Backup runs already report an unresponsive member.
    let Ok((own, id, members)) = worth_a_look(place).await else {
        return Ok(OwnTurn::NotNow);
    };
    let Some(own) = own else {
        return Ok(OwnTurn::NothingToDo);
    };
    let is_own_time = || is_own_time(&members, id, part_s, Timestamp::now());
    if !is_own_time() {
        return Ok(OwnTurn::NotNow);
    }
    // Blocks backups on this node until this function returns.
    let Ok(Some(_lock)) = lock_now(place, &Disk::default()).await else {
        return Ok(OwnTurn::NotNow);
    };
    loop {
        let Ok(facts) = look(place).await else {
            return Ok(OwnTurn::NotNow);
        };
        let turn = match own_turn(&facts, reserve_bytes(place)) {
            Err(obstacles) if obstacles.iter().all(Obstacle::can_pass) => {
                return Ok(OwnTurn::NotNow);
            }
            Err(obstacles) => return Ok(OwnTurn::Forbidden(obstacles)),
            Ok(turn) => turn,
        };
        // Inspecting the members takes a while, so this member's slot may have ended.
        match turn {
            Turn::None => return Ok(OwnTurn::NothingToDo),
            _ if !is_own_time() || has_readers(place, &facts).await => return Ok(OwnTurn::NotNow),
            Turn::MoveLeader { from, to } => move_leader(&own, from, to).await?,
            Turn::Defragment => {
                let shrunk = shrink(&own, &facts.name_of(id)).await?;
                return Ok(OwnTurn::Shrunk(shrunk));
            }
        }
    }
}

/// Returns a client for the local member if defragmentation could reclaim space, the member's ID,
/// and the IDs of all members.
async fn worth_a_look(place: &Place) -> Result<(Option<MemberClient>, u64, Vec<u64>)> {
    let own = MemberClient::connect(&place.run.connection).await?;
    let status = own.status().await?;
    // A learner rejects the member list request, which etcd counts as a failure.
    if status.learner || !can_win(status.db_bytes, status.in_use_bytes) {
        return Ok((None, status.member_id, Vec::new()));
    }
    let members = own.members().await?.iter().map(|peer| peer.id).collect();
    Ok((Some(own), status.member_id, members))
}

/// Returns the space to keep free on etcd's disk. The kubelet evicts pods when it is nearly full.
fn reserve_bytes(place: &Place) -> u64 {
    let dir = place.run.data_dir.as_ref();
    let space = dir.and_then(|dir| Space::at(dir).ok());
    space.map_or(0, |space| space.default_reserve_bytes())
}

/// Returns whether any member is streaming a snapshot, in which case two would be slow at once.
async fn has_readers(place: &Place, facts: &Facts) -> bool {
    for (member, serving) in facts.serving() {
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

//! Defragments the member of this node, without a person, when it is its turn.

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

/// What one look at the member has led to.
#[derive(Debug)]
pub enum OwnTurn {
    /// It has room.
    NothingToDo,
    /// It is the time of another member, a backup is under way, or something is in the way that passes by itself.
    NotNow,
    /// It needs a defragmentation, and something forbids it.
    Forbidden(Vec<Obstacle>),
    Shrunk(Shrunk),
}

/// Defragments the member of this node, if it needs that and may. Each member has a part of `part_s` seconds in each round of all members.
///
/// # Errors
/// The defragmentation, or what belongs to it, was begun and has failed.
pub async fn defragment_own(place: &Place, part_s: u32) -> Result<OwnTurn> {
    // That a member does not answer is the business of its backups.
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
    // Until the end, no backup of this node begins.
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
        // To look at members takes a while, and then it may be the time of the next one.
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

/// The member of this node, if a defragmentation can win something, its ID, and those of all members.
async fn worth_a_look(place: &Place) -> Result<(Option<MemberClient>, u64, Vec<u64>)> {
    let own = MemberClient::connect(&place.run.connection).await?;
    let status = own.status().await?;
    // A learner refuses the next request, and etcd counts that as a failure.
    if status.learner || !can_win(status.db_bytes, status.in_use_bytes) {
        return Ok((None, status.member_id, Vec::new()));
    }
    let members = own.members().await?.iter().map(|peer| peer.id).collect();
    Ok((Some(own), status.member_id, members))
}

/// What must stay free on the disk of etcd: the kubelet ends pods when a disk is nearly full.
fn reserve_bytes(place: &Place) -> u64 {
    let dir = place.run.data_dir.as_ref();
    let space = dir.and_then(|dir| Space::at(dir).ok());
    space.map_or(0, |space| space.default_reserve_bytes())
}

/// Whether a backup of any member is under way: two members would be slow at once.
async fn has_readers(place: &Place, facts: &Facts) -> bool {
    for (member, serving) in facts.serving() {
        let metrics = place
            .metrics(member.id, member.is_here, &serving.endpoint)
            .await;
        // What another member does not say is unknown, and the lock holds up the backups of this node.
        if metrics.open_snapshots.unwrap_or_default() > 0 {
            return true;
        }
    }
    false
}

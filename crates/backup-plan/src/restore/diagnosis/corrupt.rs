//! Advice for a `CORRUPT` alarm (etcd.io, "Data Corruption", and `server/etcdserver/corrupt.go`).

use super::facts::{Advice, CorruptAlarm, NodeFacts, PeerState, Situation};
use super::without_quorum::{NEWEST, names};
use crate::restore::instructions::ours;

const UNKNOWN_MEMBER: &str = "0";

pub(super) fn advise(facts: &NodeFacts) -> Option<Advice> {
    facts.corrupt_alarms.first()?;
    let mut text = String::from(
        "etcd has a quorum, but it has a CORRUPT alarm and refuses all writes. Backups made during the alarm cannot be restored.",
    );
    let has_left = |one: &&CorruptAlarm| one.member.is_none() && one.member_id != UNKNOWN_MEMBER;
    let (left, current): (Vec<_>, Vec<_>) = facts.corrupt_alarms.iter().partition(has_left);
    for CorruptAlarm { member_id, .. } in left {
        text += &format!(
            " The alarm names member {member_id}, which has left the cluster, so nothing has to be replaced for it."
        );
    }
    let mut next = Vec::new();
    if !current.is_empty() {
        if current.iter().any(|alarm| alarm.is_only_member) {
            text += " The data of the only member is corrupt, so restore a backup from before the alarm.";
            return Some(advice(text, restore(&[])));
        }
        if let [other] = facts.peers.as_slice() {
            text += " Two members have no majority that could tell which one is right, so restore a backup from before the alarm.";
            return Some(advice(text, restore(&[&other.name])));
        }
        text += &how_to_replace(facts, &current);
        let hashes = facts.etcdctl.clone().literal("endpoint hashkv");
        next.push(hashes.flag("--cluster").into());
        next.push(format!(
            "on each node whose hash differs from the majority's: {}",
            ours::stand_down()
        ));
        next.push(format!("then there: {}", ours::join()));
    }
    text += " etcd never clears the alarm by itself, so disarm it as the last step.";
    next.push(facts.etcdctl.clone().literal("alarm disarm").into());
    Some(advice(text, next))
}

/// The periodic check of etcd 3.6 names the first member that differs from the leader, even if the
/// leader is the corrupt one (`PeriodicCheck`). Replacing that member would spread the corruption.
fn how_to_replace(facts: &NodeFacts, alarms: &[&CorruptAlarm]) -> String {
    let suspects: Vec<_> = alarms
        .iter()
        .filter_map(|one| one.member.as_deref())
        .collect();
    let mut text = match suspects.join(", ") {
        none if none.is_empty() => " etcd could not tell which member has diverged.".into(),
        suspects => format!(
            " etcd reports that {suspects} has diverged, but it can name a healthy member if the leader is corrupt."
        ),
    };
    text += " Compare the hashes, and replace only a member in the minority. It receives its data from the new leader.";
    let working = names(facts, PeerState::Quorum).len() + 1;
    let members = facts.peers.len() + 1;
    if working - 1 <= members / 2 {
        text += &format!(
            " Only {working} of {members} members work, so stopping one would end the quorum: start the missing members first."
        );
    }
    text
}

fn restore(others: &[&str]) -> Vec<String> {
    let stand_down = ours::stand_down();
    let on_others = others.iter().map(|name| format!("on {name}: {stand_down}"));
    let here = [stand_down.clone(), ours::restore(NEWEST, others)];
    on_others.chain(here).collect()
}

fn advice(text: String, next: Vec<String>) -> Advice {
    Advice {
        situation: Situation::Corrupt,
        text,
        next,
    }
}

//! Advises on a `CORRUPT` alarm (etcd.io, "Data Corruption", and `server/etcdserver/corrupt.go`).

use super::quorum_loss::{NEWEST_FLAG, peer_names_in_state};
use super::types::{CorruptAlarm, DiagnosedSituation, DiagnosisInputs, PeerState, RecoveryAdvice};
use crate::instructions::cluster_restore::{fence_command, join_command, restore_command};

const UNKNOWN_MEMBER: &str = "0";

pub(super) fn advise(inputs: &DiagnosisInputs) -> RecoveryAdvice {
    let advice = |text, next| RecoveryAdvice::new(DiagnosedSituation::Corrupt, text, next);
    let mut text = String::from(
        "etcd has quorum, but a CORRUPT alarm is active and all writes are rejected. Backups \
         taken while the alarm is active may be corrupt and can be restored only with \
         --allow-corrupt-alarm.",
    );
    let has_left =
        |raised: &&CorruptAlarm| raised.member.is_none() && raised.member_id != UNKNOWN_MEMBER;
    let (left, current): (Vec<_>, Vec<_>) = inputs.corrupt_alarms.iter().partition(has_left);
    for CorruptAlarm { member_id, .. } in left {
        text += &format!(
            " The alarm refers to member {member_id}, which is no longer in the cluster and \
             does not need to be replaced."
        );
    }
    let mut next = Vec::new();
    if !current.is_empty() {
        if current.iter().any(|alarm| alarm.is_only_member) {
            text += " The cluster has only one voting member, so restore a backup taken \
             before the alarm was raised.";
            return advice(text, restore_commands(&[]));
        }
        if let [other] = inputs.peers.as_slice() {
            text += " With only two members, there is no majority to show which one has the correct \
             data. Restore a backup taken before the alarm was raised.";
            return advice(text, restore_commands(&[&other.name]));
        }
        text += &how_to_replace(inputs, &current);
        let hashes = inputs.etcdctl.clone().literal("endpoint hashkv");
        next.push(hashes.flag("--cluster").into());
        next.push(format!(
            "on each node whose hash differs from the majority: {}",
            fence_command()
        ));
        next.push(format!("then, on the same node: {}", join_command()));
    }
    text += " etcd does not clear CORRUPT alarms automatically, so run `etcdctl alarm disarm` when \
     you are done.";
    next.push(inputs.etcdctl.clone().literal("alarm disarm").into());
    advice(text, next)
}

/// Explains which member to replace. etcd 3.6's `PeriodicCheck` flags the first member that differs
/// from the leader even if the leader is corrupt, and replacing it would spread the corruption.
fn how_to_replace(inputs: &DiagnosisInputs, alarms: &[&CorruptAlarm]) -> String {
    let suspects: Vec<_> = alarms
        .iter()
        .filter_map(|raised| raised.member.as_deref())
        .collect();
    let mut text = match suspects.join(", ") {
        none if none.is_empty() => " etcd could not determine which member has diverged.".into(),
        suspects => format!(
            " etcd flagged {suspects} as corrupt, but this may be a false positive if the leader \
             itself is corrupt."
        ),
    };
    text += " Compare the hashes of all members, and replace only those that disagree with the \
     majority. A replacement copies its data from the leader, so replacing a healthy member \
     could spread the corruption.";
    let working = peer_names_in_state(inputs, PeerState::Quorum).len() + 1;
    let members = inputs.peers.len() + 1;
    if working - 1 <= members / 2 {
        text += &format!(
            " Only {working} of {members} members are up, so stopping one would cause a \
             loss of quorum. Start the missing members first."
        );
    }
    text
}

fn restore_commands(others: &[&str]) -> Vec<String> {
    let stand_down = fence_command();
    let on_others = others.iter().map(|name| format!("on {name}: {stand_down}"));
    let local = [stand_down.clone(), restore_command(NEWEST_FLAG, others)];
    on_others.chain(local).collect()
}

//! Advice for a `CORRUPT` alarm (etcd.io, "Data Corruption", and `server/etcdserver/corrupt.go`).

use super::facts::{Advice, NodeFacts, Situation};
use crate::restore::instructions::ours::{self, COMMAND};

const UNKNOWN_MEMBER: &str = "0";

pub(super) fn advise(facts: &NodeFacts) -> Option<Advice> {
    facts.corrupt_alarms.first()?;
    let mut text = String::from(
        "etcd has a quorum, but it has a CORRUPT alarm and refuses all writes. Backups made during the alarm cannot be restored.",
    );
    let mut next = Vec::new();
    for alarm in &facts.corrupt_alarms {
        match &alarm.member {
            Some(name) if alarm.is_only_member => {
                text += &format!(
                    " The data of {name}, the only member, is corrupt, so restore a backup from before the alarm."
                );
                let restore = format!("{COMMAND} --newest");
                return Some(advice(text, vec![ours::stand_down(), restore]));
            }
            Some(name) => {
                text += &format!(
                    " The data of member {name} has diverged from the others. Replace it with an empty member, which receives its data from the leader."
                );
                next.extend(
                    [ours::stand_down(), ours::join()].map(|one| format!("on {name}: {one}")),
                );
            }
            None if alarm.member_id == UNKNOWN_MEMBER => {
                text += " etcd could not tell which member has diverged. Compare the hashes, and replace each member that differs from the majority: on its node, run `etcd-lifeboat cluster-restore --stand-down` and then `etcd-lifeboat cluster-restore --join`.";
                let hashes = facts
                    .etcdctl
                    .clone()
                    .literal("endpoint hashkv")
                    .flag("--cluster");
                next.push(hashes.into());
            }
            None => {
                text += &format!(
                    " The alarm names member {}, which has left the cluster, so nothing has to be replaced for it.",
                    alarm.member_id
                );
            }
        }
    }
    text += " etcd never clears the alarm by itself, so disarm it as the last step.";
    next.push(facts.etcdctl.clone().literal("alarm disarm").into());
    Some(advice(text, next))
}

fn advice(text: String, next: Vec<String>) -> Advice {
    Advice {
        situation: Situation::Corrupt,
        text,
        next,
    }
}

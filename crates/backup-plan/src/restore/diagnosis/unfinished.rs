//! Advice for a node on which an operation was started and has not ended.

use super::facts::{
    Advice, DiskState, MemberState, NodeFacts, PeerFacts, PeerState, Situation, Unfinished,
};
use super::without_quorum::{NEWEST, best_option, names, next_without_quorum};
use crate::restore::instructions::ours::{self, COMMAND};
use crate::restore::journal::{Operation, Step};
use crate::restore::options::best;
use crate::restore::way_back::WayBack;
use shell_command::ShellCommand;

pub(super) fn go_on(facts: &NodeFacts, unfinished: &Unfinished) -> Advice {
    let begun = unfinished.operation.name();
    let undo = undo(facts, unfinished);
    let if_restored = match (unfinished.operation, unfinished.way_back) {
        (Operation::Restore | Operation::RestoreFromDisk, WayBack::OldMember) => {
            " If another node was restored meanwhile, run `etcd-lifeboat cluster-restore --stand-down` here instead, and then `--join`."
        }
        _ => "",
    };
    let (text, next) = match (unfinished.operation, unfinished.next) {
        _ if unfinished.is_undone => (
            format!("A {begun} was being undone on this node, and that did not end.{if_restored}"),
            vec![undo],
        ),
        (Operation::StandDown, Step::Done) => return is_stood_down(facts, unfinished),
        (_, Step::StartApiServer | Step::Continue) => after_etcd_served(facts, unfinished),
        (_, step) => {
            let mut text = format!(
                "A {begun} was begun on this node and did not end. The next step is {}.{if_restored}",
                step.name()
            );
            let mut next = vec![format!("{COMMAND} --resume")];
            match unfinished.way_back {
                WayBack::Closed => text += " It cannot be undone any more.",
                WayBack::GiveUp => {
                    text += " etcd was started, so the old member does not start again here. If etcd cannot serve this data, give the restore up: then this node is stood down, and another restore can begin.";
                    next.push(undo);
                }
                WayBack::Forget | WayBack::OldMember | WayBack::StandDown => next.push(undo),
            }
            (text, next)
        }
    };
    Advice {
        situation: Situation::Unfinished,
        text,
        next,
    }
}

/// Undoes what was begun. Who lets the old member start again says that no other node was restored.
fn undo(facts: &NodeFacts, unfinished: &Unfinished) -> String {
    let is_silent =
        |peer: &PeerFacts| matches!(peer.state, PeerState::Unreachable | PeerState::Stopped);
    // A person types these, because only a person can know.
    let needs_names =
        matches!(unfinished.way_back, WayBack::OldMember) && facts.peers.iter().any(is_silent);
    ShellCommand::new(COMMAND)
        .flag("--rollback")
        .flag_if(needs_names, "--without MEMBERS-THAT-WERE-NOT-RESTORED")
        .into()
}

/// What a person must know before the member on the disk starts again: it may have begun with nothing.
#[must_use]
pub fn older_than_backup(facts: &NodeFacts) -> Option<String> {
    let (DiskState::Readable { revision, .. }, Some(backup)) = (&facts.disk, &facts.backup) else {
        return None;
    };
    (*revision < backup.revision).then(|| {
        format!(
            "The old member has at most revision {revision}, but the backup {} has revision {}: probably etcd had started empty. Controllers remove what they do not find, so restore the backup instead. ",
            backup.name, backup.revision
        )
    })
}

/// The new member has the data of the cluster now, so what begins next takes it for the member of this node.
fn after_etcd_served(facts: &NodeFacts, unfinished: &Unfinished) -> (String, Vec<String>) {
    let answers = !matches!(facts.member, MemberState::Silent { .. });
    let (mut text, go_on) = match unfinished.next {
        Step::Continue if answers => (
            String::from(
                "etcd and the API server run. The controller manager and the scheduler of this node wait until you have looked at the cluster.",
            ),
            "--continue",
        ),
        Step::Continue => (
            String::from(
                "The controller manager and the scheduler of this node wait until you have looked at the cluster.",
            ),
            "--continue",
        ),
        step => (
            format!(
                "A {} was begun on this node and did not end. The next step is {}.",
                unfinished.operation.name(),
                step.name()
            ),
            "--resume",
        ),
    };
    if !answers {
        text +=
            " But etcd has served, and does not answer now. Look at its log, and repair it first.";
    }
    text += " If that is not possible, or if the data is wrong, stand this node down. Then another restore or a join can begin.";
    (
        text,
        vec![
            ShellCommand::new(COMMAND).flag(go_on).into(),
            ours::stand_down(),
        ],
    )
}

/// Whether the node was stood down while etcd worked, so that its newest data is probably wrong.
pub(super) fn suspects_data(facts: &NodeFacts) -> bool {
    let had_alarm = matches!(facts.disk, DiskState::Readable { corrupt: true, .. });
    !had_alarm && facts.unfinished.as_ref().is_some_and(|one| one.had_quorum)
}

fn is_stood_down(facts: &NodeFacts, unfinished: &Unfinished) -> Advice {
    let mut next = Vec::new();
    let mut text =
        "This node is stood down: its control plane is stopped, and its member is aside."
            .to_string();
    let with_quorum = names(facts, PeerState::Quorum);
    if with_quorum.is_empty() {
        text += " No quorum answers. Restore one node first, this one or another, and then let the others join it.";
        if suspects_data(facts) {
            text += " The cluster had a quorum when this node was stood down. If its data was wrong, the newest backup and the old member have the mistake, too: choose a backup from before it.";
            next.push("etcd-lifeboat list".into());
            next.extend(next_without_quorum(facts, "NAME-OF-THE-BACKUP"));
        } else if let Some(best) = best(&facts.options) {
            text += &best_option(facts, best);
            next.extend(next_without_quorum(facts, NEWEST));
        } else {
            text += " This node has no valid recovery option. To restore here, copy a backup to this node.";
            next.extend(next_without_quorum(facts, "DIRECTORY-OF-THE-BACKUP"));
        }
        if unfinished.way_back == WayBack::Closed {
            text += " If a restore was given up here because etcd could not serve its backup, choose another one.";
        } else {
            if let Some(warning) = older_than_backup(facts) {
                text += &format!(" {}", warning.trim_end());
            }
            next.push(format!(
                "{}    # only as long as no node was restored",
                undo(facts, unfinished)
            ));
        }
    } else {
        text += &format!(
            " A cluster with a quorum answers at {}: this node can join it.",
            with_quorum.join(", ")
        );
        next.push(ours::join());
    }
    Advice {
        situation: Situation::StoodDown,
        text,
        next,
    }
}

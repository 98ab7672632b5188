//! What is wrong with the etcd of a node, and which command is right for it. The wrong one is how data is lost.

use super::instructions::ours::{self, COMMAND, GONE_MEMBERS};
use super::journal::{Operation, Step};
use super::way_back::WayBack;
use jiff::Timestamp;
use serde::Serialize;
use shell_command::ShellCommand;

/// What is known on a node.
#[derive(Debug, Clone, Serialize)]
pub struct NodeFacts {
    /// What was begun here and is not ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<Unfinished>,
    /// The node's own member.
    pub member: MemberState,
    /// Its data directory.
    pub disk: DiskState,
    /// All other members of its cluster.
    pub peers: Vec<PeerFacts>,
    /// The best proven backup that this node can see.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupFacts>,
    /// Other members whose cluster has a quorum, and is not that of this node: an old cluster beside the restored one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub in_other_cluster: Vec<String>,
    /// Whether the member serves older data of the same cluster than that backup has: somebody has restored it.
    pub serves_older_data: bool,
    /// Whether a cluster can begin with the data on the disk of this node.
    #[serde(skip)]
    pub can_use_disk: bool,
}

/// What was begun on a node and is not ended.
#[derive(Debug, Clone, Serialize)]
pub struct Unfinished {
    /// What was begun.
    pub operation: Operation,
    /// The next step.
    pub next: Step,
    /// How it can be undone. The JSON says whether it can.
    #[serde(rename = "can_be_undone", serialize_with = "WayBack::exists")]
    pub way_back: WayBack,
    /// Whether it is being undone.
    pub is_undone: bool,
    /// Whether the cluster had a quorum when this node was stood down. Then its data was probably wrong.
    pub had_quorum: bool,
}

/// The state of the node's own member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum MemberState {
    /// It answers, and the cluster has a quorum.
    Quorum {
        /// Whether it has no vote yet.
        learner: bool,
        /// The revision that the cluster has agreed on.
        revision: i64,
    },
    /// It answers, but the cluster has no quorum.
    NoQuorum {
        /// The revision that it has.
        revision: i64,
    },
    /// It answers, but does not say whether the cluster has a quorum.
    Unknown {
        /// Why.
        problem: String,
    },
    /// It does not answer.
    Silent {
        /// Why.
        problem: String,
    },
}

/// The state of a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum DiskState {
    /// There is no member in it.
    Missing,
    /// etcd runs in it.
    InUse,
    /// It can be read.
    Readable {
        /// The highest revision that it can have.
        revision: i64,
        /// Entries of the log that are not in the database.
        unapplied_entries: u64,
        /// The term of the last entry of the log.
        last_term: u64,
        /// The index of the last entry. Of several disks, the one with the highest term and then the highest index has the newest data.
        last_index: u64,
        /// Whether its member had no vote.
        learner: bool,
        /// Whether the cluster had removed its member.
        removed: bool,
        /// Whether its data differed from that of other members.
        corrupt: bool,
    },
    /// It cannot be read.
    Damaged {
        /// Why.
        problem: String,
    },
}

/// Another member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PeerFacts {
    /// Its name.
    pub name: String,
    /// Where it is looked for.
    pub urls: Vec<String>,
    /// What is there.
    pub state: PeerState,
}

/// The state of another member, seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum PeerState {
    /// It answers, and its cluster has a quorum.
    Quorum,
    /// Something answers at its address.
    Answers,
    /// Its machine answers, but nothing listens: etcd is stopped there.
    Stopped,
    /// Nothing answers: its machine may be off, or cut off and at work.
    Unreachable,
}

impl PeerState {
    /// For people.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            PeerState::Quorum => "answers, with a quorum",
            PeerState::Answers => "answers, without a quorum",
            PeerState::Stopped => "etcd is stopped there",
            PeerState::Unreachable => "does not answer: off, or cut off from here",
        }
    }
}

/// A proven backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BackupFacts {
    /// Its name.
    pub name: String,
    /// Its revision.
    pub revision: i64,
    /// When it was complete.
    pub finished_at: Timestamp,
}

/// What to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Advice {
    /// What is the case.
    pub situation: Situation,
    /// The same for people, with the reasons.
    pub text: String,
    /// What to run next, on this node if nothing else is said.
    pub next: Vec<String>,
}

/// What is the case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Situation {
    /// Something was begun here.
    Unfinished,
    /// This node waits for a restore elsewhere, or for one here.
    StoodDown,
    /// The node's member works.
    Healthy,
    /// etcd works, and another cluster with members of this one does, too.
    TwoClusters,
    /// etcd works, but without the data of the cluster.
    DataLost,
    /// The cluster works, this member does not.
    MemberLost,
    /// Whether there is a quorum is not known.
    Unknown,
    /// There is no quorum, and this node has data.
    QuorumLost,
    /// There is no quorum, and nothing to restore from on this node.
    NothingHere,
}

const IF_DATA_IS_WRONG: &str = " If you stand the cluster down because its data is wrong, restore a backup from before the mistake: `etcd-lifeboat list` shows all.";

/// The revision of an etcd into which nobody has written.
const EMPTY: i64 = 1;

/// Decides what is the case, and what to do.
#[must_use]
pub fn advise(facts: &NodeFacts) -> Advice {
    if let Some(unfinished) = &facts.unfinished {
        return go_on(facts, unfinished);
    }
    if let Some(advice) = two_clusters(facts).or_else(|| began_again(facts)) {
        return advice;
    }
    if let MemberState::Quorum { learner, revision } = facts.member {
        let mut text = match revision <= EMPTY && facts.backup.is_none() {
            true => "etcd answers on this node, and has no data. This node has no backup either, so whether something was lost is unknown. If it had data before: do not let anything write into it, bring a backup to this node, for example with `etcd-lifeboat offsite fetch`, and look again.",
            false => "etcd answers on this node, and its cluster has a quorum. Nothing has to be restored.",
        }
        .to_string();
        if learner {
            text += " This member is a learner: it has no vote yet.";
        }
        if facts.serves_older_data
            && let Some(backup) = &facts.backup
        {
            text += &format!(
                " Its data is older than that of the backup {}, which is of the same cluster: older data was restored here.",
                backup.name
            );
        }
        text += " If objects of Kubernetes were deleted or changed by mistake, bring only them back, without a restore. On your own machine, with the kubectl plugin, `kubectl lifeboat put-back namespace/NAME` shows how. Only if all of the data is wrong: make a backup of what is there now, and stand down all nodes, this one last. Then restore an older backup here.";
        return Advice {
            situation: Situation::Healthy,
            text,
            next: Vec::new(),
        };
    }
    if let MemberState::Unknown { problem } = &facts.member {
        return Advice {
            situation: Situation::Unknown,
            text: format!(
                "etcd answers on this node, but whether its cluster has a quorum is unknown: {problem}. As long as that is so, nothing can be restored here. If etcd asks for a user, give one with --user."
            ),
            next: Vec::new(),
        };
    }
    let with_quorum: Vec<_> = names(facts, PeerState::Quorum);
    if !with_quorum.is_empty() {
        return Advice {
            situation: Situation::MemberLost,
            text: format!(
                "The cluster has a quorum ({} answers), but the member of this node does not work. A restore would begin a second cluster. Repair etcd here, or let this node join again with an empty member.",
                with_quorum.join(", ")
            ),
            next: vec![ours::join()],
        };
    }
    let Some(source) = source(facts) else {
        return Advice {
            situation: Situation::NothingHere,
            text: "No quorum answers, and this node has neither a proven backup nor a member that can be read. Look on the other nodes, or bring a backup to this node. If there are copies outside of the cluster, these commands bring one back.".into(),
            next: vec![
                "etcd-lifeboat offsite fetch s3://BUCKET/PREFIX latest --node NODE --key FILE --to /var/lib/etcd-auto-backup".into(),
                format!("{COMMAND} latest"),
            ],
        };
    };
    Advice {
        situation: Situation::QuorumLost,
        text: quorum_lost(facts),
        next: next_without_quorum(facts, &source),
    }
}

/// Members that were lost in a restore, and are switched on together, go on with the old cluster.
fn two_clusters(facts: &NodeFacts) -> Option<Advice> {
    let MemberState::Quorum { revision, .. } = facts.member else {
        return None;
    };
    let others = facts.in_other_cluster.join(", ");
    (!others.is_empty()).then(|| Advice {
        situation: Situation::TwoClusters,
        text: format!(
            "TWO CLUSTERS are at work: this node is in one, and {others} in another one. What is written into one is not in the other. After a restore, the restored one is right. This one is at revision {revision}. Stand down the nodes of the wrong one at once, and let them join the right one. If these machines were given to another cluster on purpose, all is well."
        ),
        next: vec![
            format!("on each node of the wrong cluster: {}", ours::stand_down()),
            format!("then there, one after another: {}", ours::join()),
        ],
    })
}

/// A member whose data directory was emptied begins with nothing when it starts. With the manifest of `kubeadm init` its cluster even has
/// the same id again.
fn began_again(facts: &NodeFacts) -> Option<Advice> {
    let MemberState::Quorum { revision, .. } = facts.member else {
        return None;
    };
    let backup = facts.backup.as_ref()?;
    if revision >= backup.revision || facts.serves_older_data {
        return None;
    }
    let mut next = vec![ours::stand_down()];
    next.extend(next_without_quorum(facts, &backup.name));
    Some(Advice {
        situation: Situation::DataLost,
        text: format!(
            "etcd answers on this node, but it is at revision {revision}, and the best proven backup is at revision {}. Revisions never fall by themselves: probably the data directory was emptied, and etcd started empty. Stand this node down at once, because controllers remove what they do not find.",
            backup.revision
        ),
        next,
    })
}

fn names(facts: &NodeFacts, state: PeerState) -> Vec<String> {
    let peers = facts.peers.iter().filter(|peer| peer.state == state);
    peers.map(|peer| peer.name.clone()).collect()
}

/// What to restore from: the argument of the command. Nothing if there is nothing.
fn source(facts: &NodeFacts) -> Option<String> {
    let backup = facts.backup.as_ref();
    match facts.disk {
        DiskState::Readable {
            revision,
            removed: false,
            corrupt: false,
            ..
        } if facts.can_use_disk && backup.is_none_or(|backup| backup.revision < revision) => {
            Some("--from-this-disk".into())
        }
        // It has everything that this member had: one that answers knows its revision.
        DiskState::InUse => match facts.member {
            MemberState::NoQuorum { revision }
                if facts.can_use_disk
                    && backup.is_none_or(|backup| backup.revision <= revision) =>
            {
                Some("--from-this-disk".into())
            }
            _ => backup.map(|backup| backup.name.clone()),
        },
        _ => backup.map(|backup| backup.name.clone()),
    }
}

fn quorum_lost(facts: &NodeFacts) -> String {
    let all = facts.peers.len() + 1;
    let quorum = all / 2 + 1;
    let mut text = match facts.member {
        MemberState::NoQuorum { .. } => {
            format!("etcd answers on this node, but a quorum needs {quorum} of {all} members.")
        }
        _ => format!(
            "etcd does not answer on this node, and no quorum of the {all} members is known."
        ),
    };
    let unreachable = names(facts, PeerState::Unreachable);
    if !unreachable.is_empty() {
        text += &format!(
            " Cannot be reached: {}. Each may be off, or cut off from here and at work.",
            unreachable.join(", ")
        );
    }
    text += " First try to start the members that are lost: with a quorum, nothing has to be restored, and nothing is lost.";
    if matches!(facts.member, MemberState::NoQuorum { .. })
        && !names(facts, PeerState::Answers).is_empty()
    {
        text += " Several members have data. Stand all of them down, run this command on each, and restore the disk with the highest term, and then the highest index.";
    }
    if let Some(backup) = &facts.backup {
        text += &format!(
            " The best proven backup here is {}, revision {}, from {}.",
            backup.name,
            backup.revision,
            format_args!("{:.0}", backup.finished_at)
        );
    }
    let of_backup = facts.backup.as_ref().map_or(-1, |backup| backup.revision);
    match &facts.disk {
        DiskState::Readable {
            revision,
            corrupt: false,
            removed: false,
            last_term,
            last_index,
            ..
        } if *revision > of_backup => {
            text += &format!(
                " The member on this node's own disk has up to revision {revision}, which is newer. Look at the disks of the other members too, if there are any: the one with the highest term, and then the highest index, is the newest. Here it is term {last_term}, index {last_index}."
            );
        }
        DiskState::Readable { removed: true, .. } => {
            text += " The member on this node's disk had been removed from the cluster: its data is old.";
        }
        DiskState::Readable { corrupt: true, .. } => {
            text += " The member on this node's disk had a CORRUPT alarm: do not use its data.";
        }
        DiskState::Damaged { problem } => {
            text += &format!(" The member on this node's disk cannot be read: {problem}.");
        }
        _ => {}
    }
    text + IF_DATA_IS_WRONG
}

fn next_without_quorum(facts: &NodeFacts, source: &str) -> Vec<String> {
    let mut next = Vec::new();
    for peer in &facts.peers {
        match peer.state {
            PeerState::Answers => next.push(format!("on {}: {}", peer.name, ours::stand_down())),
            PeerState::Unreachable => {
                next.push(format!(
                    "on {}, unless it is destroyed: {}",
                    peer.name,
                    ours::stand_down()
                ));
            }
            PeerState::Quorum | PeerState::Stopped => {}
        }
    }
    let names: Vec<_> = facts.peers.iter().map(|peer| peer.name.as_str()).collect();
    let is_known = |peer: &PeerFacts| peer.state != PeerState::Unreachable;
    let without = match facts.peers.iter().all(is_known) {
        true => names,
        // A person types these, because only a person can know.
        false => vec![GONE_MEMBERS],
    };
    next.push(ours::restore(source, &without));
    next
}

fn go_on(facts: &NodeFacts, unfinished: &Unfinished) -> Advice {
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

fn is_stood_down(facts: &NodeFacts, unfinished: &Unfinished) -> Advice {
    let mut next = Vec::new();
    let mut text =
        "This node is stood down: its control plane is stopped, and its member is aside."
            .to_string();
    let with_quorum = names(facts, PeerState::Quorum);
    if with_quorum.is_empty() {
        text += " No quorum answers. Restore one node first, this one or another, and then let the others join it.";
        if unfinished.had_quorum {
            text += " The cluster had a quorum when this node was stood down. If its data was wrong, the newest backup and the old member have the mistake, too: choose a backup from before it.";
            next.push("etcd-lifeboat list".into());
            next.extend(next_without_quorum(facts, "NAME-OF-THE-BACKUP"));
        } else if let Some(source) = source(facts) {
            text += IF_DATA_IS_WRONG;
            next.extend(next_without_quorum(facts, &source));
        } else {
            text += " This node has neither a proven backup nor a member that can be read. To restore here, copy a backup to this node.";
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

//! What a change of a node's member has done so far, so that it goes on after a crash, or is undone.
//!
//! The journal names the next step before that step begins. Each step can be repeated, so after a crash it is done again.
//!
//! Usually one member is restored, and the others get the data from it, which is simple. For a database of many GiB that takes too long, so
//! several members can begin together from the same backup.

pub mod rollback_action;

use jiff::Timestamp;
use platform::control_plane::{Component, Part, StartedBy};
use restore::options::ranking::{RecoveryOption, RecoverySource};
use serde::{Deserialize, Serialize};

/// The version of the format.
pub const VERSION: u32 = 1;

/// How the names of everything begin that an operation makes. etcd only warns of names in its data directory that it does not know.
pub const OWN_PREFIX: &str = "lifeboat-";

/// What is done to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// A new cluster begins here, from a backup.
    Restore,
    /// A new cluster begins here, from the data of this node's own member.
    RestoreFromDisk,
    /// The control plane stops, and the member is moved aside.
    StandDown,
    /// An empty member joins a cluster that has a quorum.
    Join,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// The new member is built and proven, while nothing is stopped.
    Build,
    /// The control plane is stopped.
    Stop,
    /// The old member is moved aside.
    MoveAside,
    /// What the restore changes is written down.
    Compare,
    /// The new member is built from the old one.
    Rebuild,
    /// The new member is put in its place.
    Place,
    /// The cluster gets this member as a learner.
    AddMember,
    StartEtcd,
    /// The learner gets its vote.
    Promote,
    StartApiServer,
    /// A person looks, and then the controller manager and the scheduler start.
    Continue,
    /// Everything is done.
    Done,
}

impl Step {
    /// Its name in messages, after "the next step is".
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Step::Build => "to build and verify the new data directory",
            Step::Stop => "to stop this node's control plane",
            Step::MoveAside => "to move the previous data directory aside",
            Step::Compare => "to compare this node's previous data with the backup",
            Step::Rebuild => "to build the new data directory from this node's previous data",
            Step::Place => "to move the new data directory into place",
            Step::AddMember => "to add this member to the cluster",
            Step::StartEtcd => "to start etcd",
            Step::Promote => "to promote this member to a voting member",
            Step::StartApiServer => "to start the API server",
            Step::Continue => "to start the controller manager and scheduler",
            Step::Done => "nothing",
        }
    }
}

impl Operation {
    /// Its steps, in their order.
    #[must_use]
    pub fn steps(self) -> &'static [Step] {
        match self {
            Operation::Restore => &[
                Step::Build,
                Step::Stop,
                Step::MoveAside,
                Step::Compare,
                Step::Place,
                Step::StartEtcd,
                Step::StartApiServer,
                Step::Continue,
                Step::Done,
            ],
            Operation::RestoreFromDisk => &[
                Step::Stop,
                Step::MoveAside,
                Step::Rebuild,
                Step::Place,
                Step::StartEtcd,
                Step::StartApiServer,
                Step::Continue,
                Step::Done,
            ],
            Operation::StandDown => &[Step::Stop, Step::MoveAside, Step::Done],
            Operation::Join => &[
                Step::Stop,
                Step::MoveAside,
                Step::AddMember,
                Step::StartEtcd,
                Step::Promote,
                Step::StartApiServer,
                Step::Continue,
                Step::Done,
            ],
        }
    }

    fn first_step(self) -> Step {
        self.steps().first().copied().unwrap_or(Step::Done)
    }

    /// Its name in messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Operation::Restore | Operation::RestoreFromDisk => "restore",
            Operation::StandDown => "stand-down",
            Operation::Join => "join",
        }
    }
}

/// What is done on a node, and how far.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// The version of the format.
    pub version: u32,
    /// Random. It is in the names of what is moved aside.
    pub id: String,
    pub operation: Operation,
    /// The step that comes next. It may have begun.
    pub next: Step,
    /// When it began.
    pub started_at: Timestamp,
    pub stopped: Vec<Stopped>,
    /// Whether the node was stood down before. Then undoing leads back to that, and the controller manager and the scheduler wait for a
    /// person. In a stand-down: whether a rollback began it.
    #[serde(default)]
    pub was_stood_down: bool,
    /// Whether it is being undone.
    #[serde(default)]
    pub is_undone: bool,
    /// Whether a restore or a join that was given up has left a member in its place, which must not start again.
    #[serde(default)]
    pub has_abandoned_member: bool,
    /// Whether the cluster had a quorum when the node was stood down.
    #[serde(default)]
    pub had_quorum: bool,
    /// Whether a member of a new cluster was started here, or could have joined another one. The old one must not start again, not even after
    /// a stand-down.
    #[serde(default)]
    pub began_new_cluster: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The moment that is restored out of the backup and the change log. `None` if it is that of the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later: Option<LaterMoment>,
    /// The last revision that the plan promised to restore from a member's files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_point: Option<i64>,
    /// Whether the member's database is restored without its WAL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub database_only: bool,
    /// `--skip-hash-check`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_hash_check: bool,
    /// `--allow-corrupt-alarm`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_corrupt_alarm: bool,
    /// Members of the old cluster that a person says are stood down or destroyed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<String>,
    /// Several members that begin together from the same backup. `None` if this one begins alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub together: Option<Together>,
    /// The revision at which the restored cluster begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// The id of the cluster that begins, or that is joined, as hex digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The id of the learner that was added, as hex digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub learner_id: Option<String>,
    /// The directory of an earlier restore, whose old member is restored instead of the one that is moved aside now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_earlier: Option<String>,
    /// For released versions: `waiting` is the same as `from_earlier`.
    #[serde(default)]
    pub earlier_waits: bool,
    /// The directory of an earlier restore or join that waited for a person. If this is undone, it waits again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// The member that was asked to let this one join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
}

/// A later moment than that of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterMoment {
    /// The number of the life of the cluster in the change log.
    pub life: u64,
    /// The last revision that is restored.
    pub revision: i64,
}

/// A restored cluster that begins with several members. All of it must be the same on each of their nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Together {
    /// All members, as `NAME=URL` with commas between them.
    pub members: String,
    /// Names this restore.
    pub restore_id: String,
    /// The revision at which the cluster begins. `None` until the first node has decided it.
    pub revision: Option<i64>,
}

/// A part of the control plane that is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopped {
    /// What it runs.
    pub component: Component,
    #[serde(flatten)]
    pub started_by: StartedBy,
    /// Its command line, by which its process is known.
    pub command: Vec<String>,
}

impl Stopped {
    #[must_use]
    pub fn of(part: &Part) -> Self {
        Stopped {
            component: part.component,
            started_by: part.started_by.clone(),
            command: part.command.clone(),
        }
    }
}

/// Why a journal can't be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JournalError {
    #[error(
        "the file is corrupt: {0}. Move it to another directory, then run `etcd-lifeboat \
         cluster-restore` to check the state of this node"
    )]
    Json(#[from] serde_json::Error),
    #[error(
        "expected format version {VERSION}, found {found}; use the etcd-lifeboat release that \
         wrote this file"
    )]
    Version { found: u32 },
    #[error("invalid value {found:?} for {what}")]
    Value { what: &'static str, found: String },
}

impl Journal {
    /// The journal of something that begins on a node. `before` is that of a stand-down: what that moved aside has its id in its name.
    #[must_use]
    pub fn begin(
        operation: Operation,
        parts: &[Part],
        before: Option<&Journal>,
        new_id: &str,
        now: Timestamp,
    ) -> Self {
        Journal {
            version: VERSION,
            id: before.map_or_else(|| new_id.to_string(), |before| before.id.clone()),
            operation,
            next: operation.first_step(),
            started_at: now,
            stopped: parts.iter().map(Stopped::of).collect(),
            was_stood_down: before.is_some(),
            is_undone: false,
            has_abandoned_member: false,
            had_quorum: before.is_some_and(|before| before.had_quorum),
            began_new_cluster: before.is_some_and(|before| before.began_new_cluster),
            backup: None,
            later: None,
            recovery_point: None,
            database_only: false,
            skip_hash_check: false,
            allow_corrupt_alarm: false,
            without: Vec::new(),
            together: None,
            revision: None,
            cluster_id: None,
            learner_id: None,
            from_earlier: None,
            earlier_waits: false,
            waiting: before.and_then(|before| before.waiting.clone()),
            endpoint: None,
        }
    }

    /// Turns a restore that has not started into one from the member's own files.
    pub fn restore_member(&mut self, option: &RecoveryOption) {
        self.operation = Operation::RestoreFromDisk;
        self.next = self.operation.first_step();
        self.recovery_point = option.revision;
        self.database_only = option.source == RecoverySource::Database;
    }

    /// Reads the text of a journal.
    pub fn from_json(json: &[u8]) -> Result<Self, JournalError> {
        let mut journal: Journal = serde_json::from_slice(json)?;
        if journal.version != VERSION {
            return Err(JournalError::Version {
                found: journal.version,
            });
        }
        let wrong = |what, found: &str| {
            Err(JournalError::Value {
                what,
                found: found.chars().take(80).collect(),
            })
        };
        // Names of files follow from these.
        if journal.id.is_empty() || !journal.id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return wrong("id", &journal.id);
        }
        if journal.earlier_waits && journal.waiting.is_none() {
            journal.waiting.clone_from(&journal.from_earlier);
        }
        for (what, own) in [
            ("from_earlier", &journal.from_earlier),
            ("waiting", &journal.waiting),
        ] {
            let Some(own) = own else { continue };
            let id = own.strip_prefix(OWN_PREFIX).unwrap_or_default();
            if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return wrong(what, own);
            }
        }
        for stopped in &journal.stopped {
            let (what, name) = match &stopped.started_by {
                StartedBy::Manifest(file) => ("file", file),
                StartedBy::Unit(unit) => ("unit", unit),
            };
            if name.is_empty() || name.contains('/') || name.starts_with(['.', '-']) {
                return wrong(what, name);
            }
        }
        if journal.operation.steps().contains(&journal.next) {
            Ok(journal)
        } else {
            wrong("next", &format!("{:?}", journal.next))
        }
    }

    /// Whether another member with this name and one of these peer URLs begins together with this one.
    #[must_use]
    pub fn begins_with(&self, name: &str, peer_urls: &[String]) -> bool {
        self.together.as_ref().is_some_and(|together| {
            let mut members = together.members.split(',');
            members.any(|member| {
                let parts = member.split_once('=');
                parts.is_some_and(|(own, url)| {
                    own.trim() == name && peer_urls.iter().any(|other| other == url.trim())
                })
            })
        })
    }

    #[must_use]
    pub fn after_next(&self) -> Step {
        let mut steps = self.operation.steps().iter();
        let next = steps.by_ref().any(|step| *step == self.next);
        steps.next().filter(|_| next).copied().unwrap_or(Step::Done)
    }

    /// The directory, in the data directory, of what this operation makes and moves.
    #[must_use]
    pub fn own_dir(&self) -> String {
        format!("{OWN_PREFIX}{}", self.id.get(..8).unwrap_or(&self.id))
    }

    /// Whether this is a stand-down that a rollback began, and that did not end.
    #[must_use]
    pub fn leads_back(&self) -> bool {
        self.operation == Operation::StandDown
            && self.next != Step::Done
            // Version 0.1.0 writes only the second one.
            && (self.was_stood_down || self.has_abandoned_member)
    }

    /// The same node, as one that a rollback stands down.
    #[must_use]
    pub fn stood_down(&self) -> Journal {
        Journal {
            operation: Operation::StandDown,
            next: Step::Stop,
            was_stood_down: true,
            is_undone: false,
            // What is in the place of a restore that is being undone is the old member.
            has_abandoned_member: self.next >= Step::StartEtcd && !self.is_undone,
            // That cluster may have been restored, and may be silent later.
            began_new_cluster: self.began_new_cluster
                || self.operation == Operation::Join && self.next >= Step::AddMember,
            together: None,
            backup: None,
            later: None,
            recovery_point: None,
            database_only: false,
            skip_hash_check: false,
            allow_corrupt_alarm: false,
            without: Vec::new(),
            revision: None,
            cluster_id: None,
            learner_id: None,
            from_earlier: self.waiting.clone(),
            earlier_waits: self.waiting.is_some(),
            endpoint: None,
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(operation: Operation, next: Step) -> Journal {
        let id = "0123456789abcdef";
        let begun = Journal::begin(operation, &[], None, id, Timestamp::UNIX_EPOCH);
        Journal { next, ..begun }
    }

    #[test]
    fn a_member_begins_together_with_those_that_have_the_same_name_and_address() {
        let journal = Journal {
            together: Some(Together {
                members: "a=https://10.0.0.1:2380, b=https://10.0.0.2:2380".into(),
                restore_id: String::new(),
                revision: None,
            }),
            ..journal(Operation::Restore, Step::Build)
        };
        let urls = |url: &str| vec![url.to_string()];
        assert!(journal.begins_with("b", &urls("https://10.0.0.2:2380")));
        // A new machine with the name of one that may still be at work elsewhere.
        assert!(!journal.begins_with("b", &urls("https://10.0.0.9:2380")));
        assert!(!journal.begins_with("c", &urls("https://10.0.0.2:2380")));
    }

    #[test]
    fn a_restore_that_waits_for_a_person_does_so_again_after_others_failed() {
        let waiting = Some("lifeboat-01234567".to_string());
        // As released versions write it.
        let down = Journal {
            from_earlier: waiting.clone(),
            earlier_waits: true,
            ..journal(Operation::StandDown, Step::Done)
        };
        let json = serde_json::to_string(&down).unwrap();
        let down = Journal::from_json(json.as_bytes()).unwrap();
        for operation in [
            Operation::Restore,
            Operation::RestoreFromDisk,
            Operation::Join,
        ] {
            let id = "0123456789abcdef";
            let begun = Journal::begin(operation, &[], Some(&down), id, Timestamp::UNIX_EPOCH);
            assert_eq!(begun.from_earlier, None, "the data is not from there");
            let again = begun.stood_down();
            assert_eq!(again.waiting, waiting, "{operation:?}");
            assert!(again.earlier_waits && again.from_earlier == waiting);
        }
    }

    #[test]
    fn steps_follow_one_another_to_the_end() {
        for operation in [
            Operation::Restore,
            Operation::RestoreFromDisk,
            Operation::StandDown,
            Operation::Join,
        ] {
            let first = *operation.steps().first().unwrap();
            let mut journal = journal(operation, first);
            let mut seen = vec![journal.next];
            while journal.next != Step::Done {
                journal.next = journal.after_next();
                seen.push(journal.next);
                assert!(seen.len() < 20);
            }
            assert_eq!(seen, operation.steps());
            assert_eq!(journal.after_next(), Step::Done);
            assert!(
                operation.steps().is_sorted(),
                "what was done before is less"
            );
        }
    }

    #[test]
    fn a_journal_that_this_program_did_not_write_is_refused() {
        let good = journal(Operation::Restore, Step::Place);
        let json = serde_json::to_string(&good).unwrap();
        assert_eq!(Journal::from_json(json.as_bytes()).unwrap(), good);
        for (from, to, problem) in [
            ("\"version\":1", "\"version\":2", "version 1, found 2"),
            ("0123456789abcdef", "../../x", "for id"),
            ("\"place\"", "\"promote\"", "for next"),
            (
                "\"stopped\":[]",
                "\"stopped\":[{\"component\":\"etcd\",\"unit\":\"--now\",\"command\":[]}]",
                "for unit",
            ),
            (
                "\"stopped\":[]",
                "\"stopped\":[{\"component\":\"etcd\",\"file\":\"../x\",\"command\":[]}]",
                "for file",
            ),
            ("{", "[", "expected"),
        ] {
            let wrong = json.replacen(from, to, 1);
            let error = Journal::from_json(wrong.as_bytes())
                .unwrap_err()
                .to_string();
            assert!(error.contains(problem), "{problem}: {error}");
        }
    }
}

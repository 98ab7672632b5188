//! Records the progress of an operation on a node, so that it can be resumed after a crash or
//! rolled back. [`rollback_action`] decides what a rollback does.
//!
//! The journal names each step before it starts. Steps are idempotent, so an interrupted step is
//! simply run again.
//!
//! Usually one member is restored and the others sync from it. That is too slow for a database of
//! many GiB, so several members can also be restored together from the same backup.

pub mod new_machine;
pub mod plan;
pub mod rollback_action;

use jiff::Timestamp;
use new_machine::NewMachineRecord;
use plan::{RecoveryPlan, RollForwardTarget};
use platform::control_plane::{ComponentLauncher, ControlPlaneComponent, InstalledComponent};
use restore::recovery_options::ranking::{RecoveryOption, RecoveryOptionSource};
use serde::{Deserialize, Serialize};

pub const VERSION: u32 = 1;

/// The name prefix of everything that an operation creates. etcd only warns about unknown entries
/// in its data directory.
pub const WORK_DIR_PREFIX: &str = "lifeboat-";

/// A journaled change to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecoveryOperation {
    /// Starts a new cluster from a backup.
    Restore,
    /// Starts a new cluster from this member's own data.
    RestoreFromDisk,
    /// Fences the node: stops the control plane and moves the member's data aside.
    StandDown,
    /// Adds an empty member to a cluster that has quorum.
    Join,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationStep {
    /// Builds and verifies the new member before anything is stopped.
    Build,
    /// Stops the control plane.
    Stop,
    /// Moves the old member's data aside.
    MoveAside,
    /// Records what the restore changes.
    Compare,
    /// Builds the new member from the old one.
    Rebuild,
    /// Moves the new member into the data directory.
    Place,
    /// Adds this member to the cluster as a learner.
    AddMember,
    StartEtcd,
    /// Promotes the learner to a voting member.
    Promote,
    StartApiServer,
    /// Starts the controller manager and scheduler once the user has inspected the cluster.
    Continue,
    Done,
}

impl OperationStep {
    /// Returns the phrase that follows "the next step is" in messages.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Build => "to build and verify the new data directory",
            Self::Stop => "to stop this node's control plane",
            Self::MoveAside => "to move the previous data directory aside",
            Self::Compare => "to compare this node's previous data with the backup",
            Self::Rebuild => "to build the new data directory from this node's previous data",
            Self::Place => "to move the new data directory into place",
            Self::AddMember => "to add this member to the cluster",
            Self::StartEtcd => "to start etcd",
            Self::Promote => "to promote the learner to a voting member",
            Self::StartApiServer => "to start the API server",
            Self::Continue => "to start the controller manager and scheduler",
            Self::Done => "nothing",
        }
    }
}

impl RecoveryOperation {
    pub(crate) fn is_restore(self) -> bool {
        matches!(self, Self::Restore | Self::RestoreFromDisk)
    }

    #[must_use]
    pub fn steps(self) -> &'static [OperationStep] {
        match self {
            Self::Restore => &[
                OperationStep::Build,
                OperationStep::Stop,
                OperationStep::MoveAside,
                OperationStep::Compare,
                OperationStep::Place,
                OperationStep::StartEtcd,
                OperationStep::StartApiServer,
                OperationStep::Continue,
                OperationStep::Done,
            ],
            Self::RestoreFromDisk => &[
                OperationStep::Stop,
                OperationStep::MoveAside,
                OperationStep::Rebuild,
                OperationStep::Place,
                OperationStep::StartEtcd,
                OperationStep::StartApiServer,
                OperationStep::Continue,
                OperationStep::Done,
            ],
            Self::StandDown => &[
                OperationStep::Stop,
                OperationStep::MoveAside,
                OperationStep::Done,
            ],
            Self::Join => &[
                OperationStep::Stop,
                OperationStep::MoveAside,
                OperationStep::AddMember,
                OperationStep::StartEtcd,
                OperationStep::Promote,
                OperationStep::StartApiServer,
                OperationStep::Continue,
                OperationStep::Done,
            ],
        }
    }

    fn first_step(self) -> OperationStep {
        self.steps().first().copied().unwrap_or(OperationStep::Done)
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Restore | Self::RestoreFromDisk => "restore",
            Self::StandDown => "stand-down",
            Self::Join => "join",
        }
    }
}

/// The operation in progress on a node, and how far it has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    pub version: u32,
    /// A random ID, used in the names of the directories that are moved aside.
    pub id: String,
    pub operation: RecoveryOperation,
    /// The next step, which may already have started.
    pub next: OperationStep,
    pub started_at: Timestamp,
    pub stopped: Vec<StoppedComponent>,
    /// The node was fenced beforehand, so a rollback fences it again, and the controller manager
    /// and scheduler wait for the user. For a fence operation: a rollback started it.
    #[serde(default)]
    pub was_stood_down: bool,
    #[serde(default)]
    pub is_undone: bool,
    /// An abandoned restore or join left a member in the data directory that must not start again.
    #[serde(default)]
    pub has_abandoned_member: bool,
    /// The cluster had quorum when the node was fenced.
    #[serde(default)]
    pub had_quorum: bool,
    /// A member of a new cluster was started here, or may have joined another cluster. The old
    /// member must never start again, even after fencing.
    #[serde(default)]
    pub began_new_cluster: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The point in time to roll forward to with the change log. `None` restores the backup as is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later: Option<RollForwardTarget>,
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
    /// Members of the previous cluster that the user has confirmed are fenced or destroyed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<String>,
    /// `None` if the restored cluster starts with this member alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub together: Option<MultiMemberRestoreSettings>,
    /// The revision at which the restored cluster starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// The ID of the new or joined cluster, in hex.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The ID of the added learner, in hex.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub learner_id: Option<String>,
    /// The directory of an earlier restore whose old member is restored, instead of the member that
    /// this operation moves aside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_earlier: Option<String>,
    /// For compatibility with released versions: `waiting` equals `from_earlier`.
    #[serde(default)]
    pub earlier_waits: bool,
    /// The directory of an earlier restore or join that was paused for the user. A rollback returns
    /// to that paused state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// The client URL of the member through which this one joins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Set from the start of a restore onto a new machine until some restore finishes there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_machine: Option<NewMachineRecord>,
    /// Set if `recover` runs the operation. A later operation does not inherit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Box<RecoveryPlan>>,
}

/// Settings for restoring several members together. They must be identical on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultiMemberRestoreSettings {
    /// All members, as comma-separated `NAME=URL` pairs.
    pub members: String,
    pub restore_id: String,
    /// The cluster's starting revision. `None` until the first node has chosen it.
    pub revision: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedComponent {
    pub component: ControlPlaneComponent,
    #[serde(flatten)]
    pub started_by: ComponentLauncher,
    /// The command line, which identifies the component's process.
    pub command: Vec<String>,
}

impl StoppedComponent {
    fn new(instance: &InstalledComponent) -> Self {
        StoppedComponent {
            component: instance.component,
            started_by: instance.started_by.clone(),
            command: instance.command.clone(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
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
    #[error("invalid value {found:?} for {field}")]
    Value { field: &'static str, found: String },
}

impl Journal {
    /// Creates the journal of a new operation. `fence` is the journal of a preceding fence
    /// operation, whose ID is reused because it names the data that was moved aside.
    #[must_use]
    pub fn begin(
        operation: RecoveryOperation,
        components: &[InstalledComponent],
        fence: Option<&Journal>,
        new_id: &str,
        now: Timestamp,
    ) -> Self {
        Journal {
            version: VERSION,
            id: fence.map_or_else(|| new_id.to_string(), |fence| fence.id.clone()),
            operation,
            next: operation.first_step(),
            started_at: now,
            stopped: components.iter().map(StoppedComponent::new).collect(),
            was_stood_down: fence.is_some(),
            is_undone: false,
            has_abandoned_member: false,
            had_quorum: fence.is_some_and(|fence| fence.had_quorum),
            began_new_cluster: fence.is_some_and(|fence| fence.began_new_cluster),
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
            waiting: fence.and_then(|fence| fence.waiting.clone()),
            endpoint: None,
            new_machine: fence.and_then(|fence| fence.new_machine.clone()),
            plan: None,
        }
    }

    /// Turns a restore that has not started into one from the member's own files.
    pub fn switch_to_disk_restore(&mut self, option: &RecoveryOption) {
        self.operation = RecoveryOperation::RestoreFromDisk;
        self.next = self.operation.first_step();
        self.recovery_point = option.revision;
        self.database_only = option.source == RecoveryOptionSource::Database;
    }

    pub fn from_json(json: &[u8]) -> Result<Self, JournalError> {
        let mut journal: Journal = serde_json::from_slice(json)?;
        if journal.version != VERSION {
            return Err(JournalError::Version {
                found: journal.version,
            });
        }
        let invalid = |field, found: &str| {
            Err(JournalError::Value {
                field,
                found: found.chars().take(80).collect(),
            })
        };
        // These values are used in file names.
        if journal.id.is_empty() || !journal.id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return invalid("id", &journal.id);
        }
        if journal.earlier_waits && journal.waiting.is_none() {
            journal.waiting.clone_from(&journal.from_earlier);
        }
        for (field, dir) in [
            ("from_earlier", &journal.from_earlier),
            ("waiting", &journal.waiting),
        ] {
            let Some(dir) = dir else { continue };
            let id = dir.strip_prefix(WORK_DIR_PREFIX).unwrap_or_default();
            if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return invalid(field, dir);
            }
        }
        for stopped in &journal.stopped {
            let (field, name) = match &stopped.started_by {
                ComponentLauncher::Manifest(file) => ("file", file),
                ComponentLauncher::Unit(unit) => ("unit", unit),
            };
            if name.is_empty() || name.contains('/') || name.starts_with(['.', '-']) {
                return invalid(field, name);
            }
        }
        if journal.operation.steps().contains(&journal.next) {
            Ok(journal)
        } else {
            invalid("next", &format!("{:?}", journal.next))
        }
    }

    /// Returns whether a member with this name and one of these peer URLs is restored together with
    /// this one.
    pub fn is_restored_with(&self, name: &str, peer_urls: &[String]) -> bool {
        self.together.as_ref().is_some_and(|together| {
            let mut members = together.members.split(',');
            members.any(|member| {
                let parts = member.split_once('=');
                parts.is_some_and(|(member_name, url)| {
                    member_name.trim() == name && peer_urls.iter().any(|other| other == url.trim())
                })
            })
        })
    }

    /// Returns the new machine, if this operation restores data onto it.
    pub(crate) fn restored_machine(&self) -> Option<&NewMachineRecord> {
        self.new_machine
            .as_ref()
            .filter(|_| self.operation.is_restore())
    }

    /// Returns whether the operation's new member has served clients, and so may hold data that is
    /// in no backup.
    pub(crate) fn has_served(&self) -> bool {
        let served = matches!(
            self.next,
            OperationStep::StartApiServer | OperationStep::Continue
        );
        served && !self.is_undone
    }

    /// Returns whether the machine was blank before this operation.
    pub(crate) fn began_on_blank_machine(&self) -> bool {
        self.restored_machine().is_some() && !self.was_stood_down
    }

    pub fn following_step(&self) -> OperationStep {
        let steps = self.operation.steps().iter().copied();
        let mut remaining = steps.skip_while(|step| *step != self.next);
        remaining.nth(1).unwrap_or(OperationStep::Done)
    }

    /// Returns the name of this operation's working directory inside the data directory.
    pub fn work_dir_name(&self) -> String {
        format!("{WORK_DIR_PREFIX}{}", self.id.get(..8).unwrap_or(&self.id))
    }

    /// Returns whether this is an unfinished fence operation that a rollback started.
    pub fn is_unfinished_rollback_fence(&self) -> bool {
        self.operation == RecoveryOperation::StandDown
            && self.next != OperationStep::Done
            // Version 0.1.0 sets only `has_abandoned_member`.
            && (self.was_stood_down || self.has_abandoned_member)
    }

    /// Returns the journal of the fence operation that rolls this operation back.
    pub fn to_rollback_fence(&self) -> Journal {
        let operation = RecoveryOperation::StandDown;
        Journal {
            stopped: self.stopped.clone(),
            // During a rollback, the data directory holds the old member.
            has_abandoned_member: self.next >= OperationStep::StartEtcd && !self.is_undone,
            // The joined cluster may be a restored one, and may be unreachable later.
            began_new_cluster: self.began_new_cluster
                || self.operation == RecoveryOperation::Join
                    && self.next >= OperationStep::AddMember,
            from_earlier: self.waiting.clone(),
            earlier_waits: self.waiting.is_some(),
            ..Journal::begin(operation, &[], Some(self), &self.id, self.started_at)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(operation: RecoveryOperation, next: OperationStep) -> Journal {
        let id = "0123456789abcdef";
        let begun = Journal::begin(operation, &[], None, id, Timestamp::UNIX_EPOCH);
        Journal { next, ..begun }
    }

    #[test]
    fn co_restored_members_match_by_name_and_url() {
        let journal = Journal {
            together: Some(MultiMemberRestoreSettings {
                members: "a=https://10.0.0.1:2380, b=https://10.0.0.2:2380".into(),
                restore_id: String::new(),
                revision: None,
            }),
            ..journal(RecoveryOperation::Restore, OperationStep::Build)
        };
        let urls = |url: &str| vec![url.to_string()];
        assert!(journal.is_restored_with("b", &urls("https://10.0.0.2:2380")));
        // A new machine with the name of one that may still be running elsewhere.
        assert!(!journal.is_restored_with("b", &urls("https://10.0.0.9:2380")));
        assert!(!journal.is_restored_with("c", &urls("https://10.0.0.2:2380")));
    }

    #[test]
    fn paused_restore_survives_failed_operations() {
        let waiting = Some("lifeboat-01234567".to_string());
        // The format that released versions write.
        let down = Journal {
            from_earlier: waiting.clone(),
            earlier_waits: true,
            ..journal(RecoveryOperation::StandDown, OperationStep::Done)
        };
        let json = serde_json::to_string(&down).unwrap();
        let down = Journal::from_json(json.as_bytes()).unwrap();
        for operation in [
            RecoveryOperation::Restore,
            RecoveryOperation::RestoreFromDisk,
            RecoveryOperation::Join,
        ] {
            let id = "0123456789abcdef";
            let begun = Journal::begin(operation, &[], Some(&down), id, Timestamp::UNIX_EPOCH);
            assert_eq!(begun.from_earlier, None, "the data is not from there");
            let again = begun.to_rollback_fence();
            assert_eq!(again.waiting, waiting, "{operation:?}");
            assert!(again.earlier_waits && again.from_earlier == waiting);
        }
    }

    #[test]
    fn steps_advance_in_order() {
        for operation in [
            RecoveryOperation::Restore,
            RecoveryOperation::RestoreFromDisk,
            RecoveryOperation::StandDown,
            RecoveryOperation::Join,
        ] {
            let first = *operation.steps().first().unwrap();
            let mut journal = journal(operation, first);
            let mut seen = vec![journal.next];
            while journal.next != OperationStep::Done {
                journal.next = journal.following_step();
                seen.push(journal.next);
                assert!(seen.len() < 20);
            }
            assert_eq!(seen, operation.steps());
            assert_eq!(journal.following_step(), OperationStep::Done);
            assert!(
                operation.steps().is_sorted(),
                "what was done before is less"
            );
        }
    }

    #[test]
    fn rejects_invalid_journals() {
        let good = journal(RecoveryOperation::Restore, OperationStep::Place);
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

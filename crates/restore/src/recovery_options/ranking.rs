//! Defines recovery options and ranks them by how little data they lose.

use crate::caveat::Caveat;
use jiff::Timestamp;
use serde::Serialize;
use std::fmt;

/// The data source of a recovery option.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "source", rename_all = "kebab-case")]
pub enum RecoveryOptionSource {
    /// The member's database, with the rest of its WAL replayed.
    DatabaseAndWal,
    /// The member's database, with the readable part of a corrupt WAL replayed.
    DatabaseAndPartialWal,
    Database,
    Backup {
        backup: String,
    },
    /// A backup, rolled forward.
    BackupAndChangeLog {
        backup: String,
        /// The incarnation number in the change log.
        #[serde(skip)]
        history: u64,
        /// Whether the change log is in the backup's own directory.
        #[serde(skip)]
        is_downloaded: bool,
    },
}

/// The result of validating a recovery option.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "status", content = "reason", rename_all = "kebab-case")]
pub enum RecoveryOptionVerdict {
    /// Every key is covered by a checksum, or matches a source that has checksums.
    Verified,
    /// The option is restorable, but its keys are unverified: bbolt has no data page checksums.
    Unverified(String),
    /// The option is restorable on request, but does not match the history of the backups. Either
    /// the database is corrupt, or etcd has since been reset or restored.
    Diverged(String),
    /// A restore would refuse the option or fail.
    Rejected(String),
    /// The option cannot be the best one, so the remaining checks were skipped.
    Superseded,
}

/// One way to recover. Scripts depend on its JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecoveryOption {
    #[serde(flatten)]
    pub source: RecoveryOptionSource,
    /// The recovery point: the last revision that is restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// When the cluster was at that revision, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<Timestamp>,
    #[serde(flatten)]
    pub verdict: RecoveryOptionVerdict,
    /// How the restored state can differ from the cluster at that revision.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        serialize_with = "serialize_messages"
    )]
    pub caveats: Vec<Caveat>,
    /// The Raft term of the last WAL entry. A member with a lower term than another may be a
    /// deposed leader, whose entries after `committed` do not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raft_term: Option<u64>,
    /// The highest revision that a readable WAL could lead to, if it cannot be replayed.
    #[serde(skip)]
    pub unreplayed_to: Option<i64>,
    /// For a replayed WAL, the revision up to which its entries are known to be committed.
    #[serde(skip)]
    pub committed: Option<i64>,
}

fn serialize_messages<S: serde::Serializer>(caveats: &[Caveat], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(caveats.iter().map(|caveat| &caveat.message))
}

impl RecoveryOptionSource {
    /// Returns the name of the backup, or `None` for the member's own files.
    pub fn backup(&self) -> Option<&str> {
        match self {
            Self::Backup { backup } | Self::BackupAndChangeLog { backup, .. } => Some(backup),
            Self::DatabaseAndWal | Self::DatabaseAndPartialWal | Self::Database => None,
        }
    }

    /// Breaks ties between equal revisions. Changes to users, roles and leases create no revision,
    /// and only the member's own files have the newest ones.
    fn completeness(&self) -> u8 {
        match self {
            Self::DatabaseAndWal | Self::DatabaseAndPartialWal => 3,
            Self::Database => 2,
            Self::Backup { .. } => 1,
            Self::BackupAndChangeLog { .. } => 0,
        }
    }
}

impl fmt::Display for RecoveryOptionSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DatabaseAndWal => f.write_str("database + WAL"),
            Self::DatabaseAndPartialWal => f.write_str("database + readable part of the WAL"),
            Self::Database => f.write_str("database only"),
            Self::Backup { backup } => write!(f, "backup {backup}"),
            Self::BackupAndChangeLog { backup, .. } => write!(f, "backup {backup} + change log"),
        }
    }
}

impl fmt::Display for RecoveryOptionVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Verified => f.write_str("verified"),
            Self::Unverified(reason) => write!(f, "unverified: {reason}"),
            Self::Diverged(reason) => write!(f, "diverged: {reason}"),
            Self::Rejected(reason) => write!(f, "rejected: {reason}"),
            Self::Superseded => f.write_str("not needed"),
        }
    }
}

impl RecoveryOption {
    #[must_use]
    pub fn new(
        source: RecoveryOptionSource,
        revision: Option<i64>,
        verdict: RecoveryOptionVerdict,
    ) -> Self {
        RecoveryOption {
            source,
            revision,
            time: None,
            verdict,
            caveats: Vec::new(),
            raft_term: None,
            unreplayed_to: None,
            committed: None,
        }
    }

    /// Returns whether the option may be chosen automatically.
    pub fn is_valid(&self) -> bool {
        matches!(
            self.verdict,
            RecoveryOptionVerdict::Verified | RecoveryOptionVerdict::Unverified(_)
        )
    }

    /// Returns whether the option failed its checks, rather than merely being older.
    pub fn is_unusable(&self) -> bool {
        !self.is_valid() && self.verdict != RecoveryOptionVerdict::Superseded
    }

    /// Returns a sort key. Higher is better.
    pub fn rank(&self) -> (Option<i64>, bool, u8) {
        let is_verified = self.verdict == RecoveryOptionVerdict::Verified;
        (self.revision, is_verified, self.source.completeness())
    }

    /// Formats the revision, with its time if known.
    pub fn recovery_point(&self) -> String {
        match (self.revision, self.time) {
            (Some(revision), Some(time)) => format!("revision {revision}, {time:.0}"),
            (Some(revision), None) => format!("revision {revision}"),
            (None, _) => "unknown".into(),
        }
    }
}

/// Returns the valid option with the newest recovery point.
#[must_use]
pub fn best_recovery_option(options: &[RecoveryOption]) -> Option<&RecoveryOption> {
    // Among equal options the first wins, and backups are listed newest first.
    let valid = options.iter().rev().filter(|option| option.is_valid());
    valid.max_by_key(|option| option.rank())
}

/// Describes the data lost by restoring `chosen`. `logged` is the last revision that the change log
/// should contain.
#[must_use]
pub fn describe_data_loss(
    chosen: &RecoveryOption,
    all: &[RecoveryOption],
    logged: Option<i64>,
) -> String {
    let revision = chosen.revision.unwrap_or_default();
    // The revision of a database that failed its checks may itself be corrupt.
    let is_credible =
        |option: &&RecoveryOption| option.is_valid() || option.source.backup().is_some();
    let known = all.iter().filter(is_credible).map(|option| option.revision);
    let mut text = format!("all changes after revision {revision}");
    let known = known.chain([logged]).flatten().max();
    let known = known.filter(|known| *known > revision);
    let revisions = all
        .iter()
        .flat_map(|entry| [entry.revision, entry.unreplayed_to]);
    let possible = revisions.flatten().max();
    let possible = possible.filter(|possible| *possible > known.unwrap_or(revision));
    if let Some(known) = known {
        text += &format!("; the cluster had reached at least revision {known}");
    }
    if let Some(possible) = possible {
        text += &format!(
            ". This member's data files suggest that the cluster may have reached revision \
             {possible}"
        );
    }
    if known.or(possible).is_none() {
        text += ", if any";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(name: &str, revision: i64, verdict: RecoveryOptionVerdict) -> RecoveryOption {
        let backup = name.into();
        RecoveryOption::new(
            RecoveryOptionSource::Backup { backup },
            Some(revision),
            verdict,
        )
    }

    fn database(revision: i64, verdict: RecoveryOptionVerdict) -> RecoveryOption {
        RecoveryOption::new(RecoveryOptionSource::Database, Some(revision), verdict)
    }

    #[test]
    fn newest_valid_option_wins_and_verified_breaks_ties() {
        let why = String::new;
        for (member, wins) in [
            (database(11, RecoveryOptionVerdict::Unverified(why())), true),
            (database(10, RecoveryOptionVerdict::Verified), true),
            (
                database(10, RecoveryOptionVerdict::Unverified(why())),
                false,
            ),
            (database(99, RecoveryOptionVerdict::Diverged(why())), false),
            (database(99, RecoveryOptionVerdict::Rejected(why())), false),
        ] {
            let all = [
                member,
                backup("new", 10, RecoveryOptionVerdict::Verified),
                backup("old", 10, RecoveryOptionVerdict::Verified),
            ];
            assert_eq!(
                best_recovery_option(&all),
                Some(&all[usize::from(!wins)]),
                "{:?}",
                all[0]
            );
        }
        assert_eq!(
            best_recovery_option(&[database(5, RecoveryOptionVerdict::Superseded)]),
            None
        );
    }

    #[test]
    fn data_loss_names_newest_credible_revision() {
        let all = [
            database(9000, RecoveryOptionVerdict::Diverged(String::new())),
            backup("new", 20, RecoveryOptionVerdict::Rejected(String::new())),
            backup("old", 10, RecoveryOptionVerdict::Verified),
        ];
        let loss = describe_data_loss(&all[2], &all, None);
        assert!(loss.contains("at least revision 20."), "{loss}");
        assert!(loss.ends_with("may have reached revision 9000"), "{loss}");
        assert!(describe_data_loss(&all[2], &all[1..], Some(25)).ends_with("at least revision 25"));
        assert!(describe_data_loss(&all[2], &all[2..], Some(10)).ends_with("if any"));
        let wal = RecoveryOption {
            unreplayed_to: Some(17),
            ..database(10, RecoveryOptionVerdict::Rejected(String::new()))
        };
        assert!(
            describe_data_loss(&all[2], &[wal], None).ends_with("may have reached revision 17")
        );
    }
}

//! Derives recovery options from a member's own database and WAL.

use super::cross_check::ReferenceBackup;
use super::ranking::RecoveryOptionSource::{Database, DatabaseAndPartialWal, DatabaseAndWal};
use super::ranking::{RecoveryOption, RecoveryOptionVerdict};
use crate::caveat::{Caveat, CaveatKind};
use crate::error::RestoreError;
use crate::metadata_and_cleanup::restored_cluster_id;
use crate::plan::SourceCheckOptions;
use crate::source::RestoreSource;
use crate::stopped_member_state::resolve_wal_dir;
use crate::surviving_member::{
    SurvivingMemberData, WalReplayedDatabase, wal_term_and_max_revision,
};
use disk::durable_file;
use disk::progress::ProgressMonitor;
use disk::staging_dir::HiddenStagingDir;
use std::path::{Path, PathBuf};
use text::escape::counted;

/// The files of a stopped or failed member. Its `member` directory is never modified.
pub struct MemberRecoveryFiles<'m> {
    pub data_dir: &'m Path,
    /// The WAL directory, if it is not in the data directory.
    pub wal_dir: Option<&'m Path>,
    /// Returns the path of the etcd binary, possibly after copying it into the given directory.
    pub etcd: &'m dyn Fn(&Path) -> Result<PathBuf, RestoreError>,
}

/// A scratch directory for a WAL replay, on the filesystem that the restore itself will use.
struct ReplayDir(HiddenStagingDir);

impl Drop for ReplayDir {
    fn drop(&mut self) {
        // The next replay removes any leftovers.
        let _ = durable_file::remove_recursive(&self.0.path);
    }
}

impl MemberRecoveryFiles<'_> {
    pub(super) fn options(
        &self,
        reference: Option<&ReferenceBackup>,
        checks: SourceCheckOptions,
        monitor: &dyn ProgressMonitor,
    ) -> Vec<RecoveryOption> {
        let rejected = |source, reason| {
            RecoveryOption::new(source, None, RecoveryOptionVerdict::Rejected(reason))
        };
        let missing = match reference {
            Some(_) => {
                "no valid backup has been taken since this member was restored, so there is \
                 nothing to compare its data with"
            }
            None => "there is no valid backup to compare this member's data with",
        };
        let reference = reference.filter(|reference| !self.was_restored_after(reference));
        let wal_dir = resolve_wal_dir(self.data_dir, self.wal_dir);
        let survivor = match SurvivingMemberData::open(self.data_dir, self.wal_dir, checks, monitor)
        {
            Ok(survivor) => survivor,
            Err(error) => {
                let base = reference.and_then(|backup| Some((backup.revision, backup.applied?)));
                let reach = base.and_then(|base| wal_term_and_max_revision(&wal_dir, base));
                return vec![RecoveryOption {
                    unreplayed_to: reach.map(|(_, revision)| revision),
                    ..rejected(Database, error.reason())
                }];
            }
        };
        let validate = |database: &Path, revision| -> Result<RecoveryOptionVerdict, RestoreError> {
            let source = RestoreSource::open(database)?;
            if database != survivor.database() {
                checks.without_hash().verify(&source, monitor)?;
            }
            Ok(match reference {
                Some(reference) => reference.cross_check((&source, revision), &wal_dir, monitor),
                None => RecoveryOptionVerdict::Unverified(missing.into()),
            })
        };
        let validate = |database: &Path, revision| {
            validate(database, revision)
                .unwrap_or_else(|error| RecoveryOptionVerdict::Rejected(error.reason()))
        };
        let mut options = Vec::new();
        let mut needs_database_alone = true;
        let tail = wal_term_and_max_revision(&wal_dir, (survivor.revision, survivor.applied));
        match self.replay_in_scratch_dir(&survivor, monitor) {
            Err(error) => options.push(RecoveryOption {
                unreplayed_to: tail.map(|(_, revision)| revision),
                ..rejected(DatabaseAndWal, error.reason())
            }),
            Ok((replayed, _workspace)) => {
                let problem = replayed.wal_problem.clone();
                let source = problem
                    .as_ref()
                    .map_or(DatabaseAndWal, |_| DatabaseAndPartialWal);
                options.extend(problem.map(|problem| rejected(DatabaseAndWal, problem)));
                if replayed.replayed_entries > 0 || source == DatabaseAndWal {
                    let verdict = validate(&replayed.db, replayed.revision);
                    // An entry creates at most one revision.
                    let committed = (replayed.revision)
                        .saturating_sub_unsigned(replayed.maybe_unconfirmed_entries);
                    let option = RecoveryOption {
                        committed: Some(committed.max(survivor.revision)),
                        caveats: caveats(&replayed),
                        ..RecoveryOption::new(source, Some(replayed.revision), verdict)
                    };
                    needs_database_alone = replayed.replayed_entries > 0 && !option.is_valid();
                    options.push(option);
                }
            }
        }
        if needs_database_alone {
            let verdict = validate(survivor.database(), survivor.revision);
            let revision = Some(survivor.revision);
            options.push(RecoveryOption::new(Database, revision, verdict));
        }
        for option in &mut options {
            option.raft_term = tail.map(|(term, _)| term).filter(|term| *term > 0);
        }
        options
    }

    /// Returns whether a restore has created a different cluster here since the backup. The backup
    /// then holds history that was discarded on purpose.
    pub(super) fn was_restored_after(&self, reference: &ReferenceBackup) -> bool {
        let ids = restored_cluster_id(self.data_dir).zip(reference.source.record.as_ref());
        ids.is_some_and(|(cluster_id, record)| cluster_id != record.member.cluster_id)
    }

    fn replay_in_scratch_dir(
        &self,
        survivor: &SurvivingMemberData,
        monitor: &dyn ProgressMonitor,
    ) -> Result<(WalReplayedDatabase, ReplayDir), RestoreError> {
        let dir = HiddenStagingDir::create(self.data_dir, "", "lifeboat-replay-", str::is_empty);
        let dir = ReplayDir(dir.map_err(RestoreError::io("create a directory in", self.data_dir))?);
        let path = &dir.0.path;
        let replayed =
            survivor.replay_wal_tail(&path.join("data"), &|| (self.etcd)(path), monitor)?;
        Ok((replayed, dir))
    }
}

fn caveats(replayed: &WalReplayedDatabase) -> Vec<Caveat> {
    let count = replayed.maybe_unconfirmed_entries;
    let text = format!(
        "includes {} from the WAL that the cluster may not have committed. Writes that appeared \
         to fail may take effect after the restore",
        counted(count, "request")
    );
    Vec::from_iter((count > 0).then(|| CaveatKind::UncommittedWrites.with(text)))
}

//! Checks a member's database against sources that have checksums. bbolt has none on its data
//! pages, so a flipped bit in a value passes every structural check.
//!
//! A database is verified if it has the same keys as the newest backup after replaying the WAL or
//! the change log onto that backup. Failing that, it is at least compared with the revisions that
//! the backup and the change log cover.

use crate::recovery_options::ranking::RecoveryOptionVerdict;
use crate::recovery_target::PointInTimeRevision;
use crate::source::RestoreSource;
use crate::wal_files::WalSegmentFiles;
use crate::write_snapshot::{TemporarySnapshot, temporary_snapshot};
use change_log::{SegmentName, SourceDatabase, is_same_incarnation};
use disk::progress::ProgressMonitor;
use disk::scratch_file;
use etcd_file::finding::printable;
use etcd_file::keyspace::{
    LiveKeys, SortedKeys, ValueFingerprinter, WalReplayOutcome, read, replay_up_to,
};
use repository::change_log::ChangeLog;
use std::error::Error;
use std::path::Path;

type CrossCheckResult<T> = Result<T, Box<dyn Error>>;

/// A verified backup, and the intact part of the change log after it.
pub(super) struct ReferenceBackup {
    pub(super) source: RestoreSource,
    pub(super) revision: i64,
    /// The Raft index of the last entry applied to the backup.
    pub(super) applied: Option<u64>,
    /// The latest point that the backup can be rolled forward to.
    pub(super) rolled_forward: Option<PointInTimeRevision>,
    pub(super) log: ChangeLog,
    pub(super) segments: Vec<SegmentName>,
}

impl ReferenceBackup {
    pub(super) fn cross_check(
        &self,
        (database, revision): (&RestoreSource, i64),
        wal_dir: &Path,
        monitor: &dyn ProgressMonitor,
    ) -> RecoveryOptionVerdict {
        // Revisions cannot rank two histories. The restore may have been undone since.
        if let (Ok(backup), Ok(member)) = (self.source.facts(), database.facts())
            && backup.is_restored_from(&member)
            && backup
                .origin
                .is_some_and(|origin| origin.parent.revision < revision)
        {
            return RecoveryOptionVerdict::Diverged(
                "the backup is from a cluster that was restored to an earlier state of this member"
                    .into(),
            );
        }
        if revision < self.revision {
            return RecoveryOptionVerdict::Superseded;
        }
        self.compare((database, revision), wal_dir, monitor)
            .unwrap_or_else(|error| {
                RecoveryOptionVerdict::Unverified(format!(
                    "cannot compare this member's data with the backup: {error}"
                ))
            })
    }

    fn compare(
        &self,
        (database, revision): (&RestoreSource, i64),
        wal_dir: &Path,
        monitor: &dyn ProgressMonitor,
    ) -> CrossCheckResult<RecoveryOptionVerdict> {
        let mut fingerprints = ValueFingerprinter::default();
        let mut keys_of = |source: &RestoreSource| {
            monitor.step("compare", source.data_bytes);
            let (data, progress) = (source.data(), &mut |bytes| monitor.advance(bytes));
            read(&data, &mut fingerprints, &scratch_file::create, progress)
        };
        let (member_keys, backup_keys) = (keys_of(database)?, keys_of(&self.source)?);
        let log = WalSegmentFiles::open(wal_dir).ok();
        let segments = log
            .as_ref()
            .map_or_else(Vec::new, WalSegmentFiles::segments);
        let backup = self.source.data();
        let scratch = &scratch_file::create;
        let replayed = replay_up_to(
            revision,
            &backup,
            &backup_keys,
            &segments,
            &mut fingerprints,
            scratch,
        );
        let reason = match replayed {
            Ok((replayed, _)) if replayed.revision == revision => {
                let differs =
                    first_difference(&member_keys, LiveKeys::new(&backup_keys, &replayed))?;
                return Ok(differs.map_or(RecoveryOptionVerdict::Verified, |key| {
                    diverged(&key, "the backup and the WAL")
                }));
            }
            Ok((replayed, _)) => match replayed.stopped {
                Some(stopped) => stopped.reason,
                None => "some changes are missing from the WAL".into(),
            },
            Err(error) => error.to_string(),
        };
        // A difference proves nothing here, because the change log can omit prefixes.
        if let Some((_snapshot, expected)) = self.state_at(revision, monitor) {
            let (data, no_replay) = (expected.data(), WalReplayOutcome::default());
            let expected = read(&data, &mut fingerprints, scratch, &mut |bytes| {
                monitor.advance(bytes)
            })?;
            if first_difference(&member_keys, LiveKeys::new(&expected, &no_replay))?.is_none() {
                return Ok(RecoveryOptionVerdict::Verified);
            }
        }
        if let Some(verdict) = self.find_contradiction(database, &member_keys, &backup_keys)? {
            return Ok(verdict);
        }
        Ok(RecoveryOptionVerdict::Unverified(format!(
            "this member's data is consistent with the backup and the change log, but \
             changes after revision {} cannot be verified: {reason}",
            self.revision
        )))
    }

    /// Returns the rolled-forward backup if the change log ends at `revision`. A database with the
    /// same keys then wins the tie, because only it has the latest users and roles.
    fn state_at(
        &self,
        revision: i64,
        monitor: &dyn ProgressMonitor,
    ) -> Option<(TemporarySnapshot, RestoreSource)> {
        let point = self.rolled_forward.as_ref();
        let point = point.filter(|point| point.revision == revision)?;
        let mut source = RestoreSource::open(self.source.path.parent()?).ok()?;
        source.point = Some(point.clone());
        let snapshot = temporary_snapshot(&source, monitor).ok()?;
        let opened = RestoreSource::open(&snapshot.path).ok()?;
        Some((snapshot, opened))
    }

    fn find_contradiction(
        &self,
        database: &RestoreSource,
        member_keys: &SortedKeys,
        backup_keys: &SortedKeys,
    ) -> CrossCheckResult<Option<RecoveryOptionVerdict>> {
        let no_replay = WalReplayOutcome::default();
        let mut member_keys = LiveKeys::new(member_keys, &no_replay);
        let mut backup_keys = LiveKeys::new(backup_keys, &no_replay);
        let mut backup_key = backup_keys.next()?;
        // An etcd that was reset and has since passed the backup's revision shares no key with it.
        let mut is_related = backup_key.is_none();
        while let Some(key) = member_keys.next()? {
            while backup_key.as_ref().is_some_and(|old| old.key < key.key) {
                backup_key = backup_keys.next()?;
            }
            if key.create_revision.min(key.mod_revision.main) > self.revision {
                continue;
            }
            let is_unchanged = key.mod_revision.main <= self.revision;
            let is_consistent = backup_key.as_ref().is_some_and(|old| {
                let is_same_key =
                    (&old.key, old.create_revision) == (&key.key, key.create_revision);
                is_same_key && (!is_unchanged || old.is_same_version(&key))
            });
            if !is_consistent {
                return Ok(Some(diverged(&key.key, "the backup")));
            }
            is_related = true;
        }
        let (data, backup) = (database.data(), self.source.data());
        let database = SourceDatabase::open(&data)?;
        if !is_related
            && is_same_incarnation(&database, &SourceDatabase::open(&backup)?)? != Some(true)
        {
            let reason =
                "this member has no data in common with the backup, so etcd may have been reset";
            return Ok(Some(RecoveryOptionVerdict::Diverged(reason.into())));
        }
        let (history, _) = self.log.history_from_segments(self.segments.iter());
        Ok(history.find_contradiction(&database)?.map(|revision| {
            RecoveryOptionVerdict::Diverged(format!(
                "the data at revision {revision} does not match the change log"
            ))
        }))
    }
}

fn diverged(key: &[u8], from: &str) -> RecoveryOptionVerdict {
    RecoveryOptionVerdict::Diverged(format!("key {} does not match {from}", printable(key)))
}

fn first_difference(
    member_keys: &SortedKeys,
    mut expected: LiveKeys<'_>,
) -> CrossCheckResult<Option<Vec<u8>>> {
    let no_replay = WalReplayOutcome::default();
    let mut member_keys = LiveKeys::new(member_keys, &no_replay);
    loop {
        match (member_keys.next()?, expected.next()?) {
            (Some(left), Some(right)) if left.key == right.key && left.is_same_version(&right) => {}
            (left, right) => return Ok(left.into_iter().chain(right).map(|left| left.key).min()),
        }
    }
}

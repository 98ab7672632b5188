//! Finds out which backups the change log connects.

use crate::change_log::maintenance::is_ephemeral_prefix;
use crate::change_log::{ChangeLog, taken_at};
use crate::directory::block_hashes::{BlockHashes, all_blocks_intact};
use crate::directory::snapshot_read_tracker::ComparedSnapshot;
use crate::directory::{Repository, RepositoryEntry, StoredBackup};
use change_log::{LogPosition, SegmentName, covered_until};
use disk::direct_read::UncachedFile;
use disk::progress::ProgressMonitor;
use etcd_file::bolt::{BoltFile, BoltRewrite, InMemoryBucket};
use jiff::{SignedDuration, Timestamp};
use policy::metadata::Level;
use policy::retention::rules::BackupCandidate;

fn segment_names(log: &ChangeLog) -> Option<Vec<SegmentName>> {
    Some(
        log.list_segments()
            .ok()?
            .iter()
            .map(|segment| segment.name)
            .collect(),
    )
}

/// Returns the time of the oldest backup from which the change log leads to its end without a gap.
/// Reads only the names of the segments. `entries` must be sorted newest first.
pub fn window_start(repository: &Repository, entries: &[RepositoryEntry]) -> Option<Timestamp> {
    let log = ChangeLog::for_repository(repository);
    let incarnation = segment_names(&log)?.last()?.incarnation;
    let names: Vec<_> = log
        .live_segments(incarnation)
        .ok()?
        .iter()
        .map(|segment| segment.name)
        .collect();
    let end = names.last()?.to.last_complete_revision();
    let withdrawn_until = log
        .withdrawn_changes()
        .iter()
        .map(|range| range.found_at)
        .max();
    let local = entries
        .iter()
        .filter(|entry| !entry.is_imported())
        .filter_map(RepositoryEntry::metadata);
    let verified = local.filter(|record| record.verified.contains(&Level::Content));
    let newest = verified.clone().next()?;
    let connected = verified.take_while(|record| {
        record.incarnation == newest.incarnation
            && covered_until(&names, record.snapshot.reached_revision()) >= end
    });
    connected
        .map(taken_at)
        .filter(|at| Some(*at) > withdrawn_until)
        .last()
}

/// Verifies that one backup can stand in for a later one.
pub struct BridgeVerifier<'v> {
    pub repository: &'v Repository,
    pub reserve_bytes: Option<u64>,
    pub monitor: &'v dyn ProgressMonitor,
}

impl BridgeVerifier<'_> {
    /// Reads all of `base` and all changes up to `backup`. Anything unreadable means no.
    pub fn is_bridged(
        &self,
        base: &BackupCandidate,
        backup: &BackupCandidate,
        log_length: SignedDuration,
    ) -> bool {
        let log = ChangeLog::for_repository(self.repository);
        let open = |name: &str| StoredBackup::read(&self.repository.root().join(name), name).ok();
        let verify = || {
            let (first, second, names) =
                (open(&base.name)?, open(&backup.name)?, segment_names(&log)?);
            log.can_grow_to(log_length, self.reserve_bytes)
                .ok()?
                .then_some(())?;
            // The log has neither encryption keys nor users.
            (first.record.encryption == second.record.encryption
                && auth_state(&first)? == auth_state(&second)?)
            .then_some(())?;
            let names = names
                .chunk_by(|name, next| name.incarnation == next.incarnation)
                .find(|names| {
                    covered_until(names, base.revision) >= backup.revision
                        && [&first, &second]
                            .iter()
                            .all(|own| log.continues_snapshot(names, &own.snapshot()))
                })?;
            let [after, to] = [base.revision, backup.revision].map(LogPosition::end_of);
            let progress = || {
                let _ = self.monitor.advance(0);
            };
            for name in names
                .iter()
                .filter(|name| name.to > after && name.after < to)
            {
                let segment = log.segment(name).ok()?;
                let has_all_keys = segment
                    .head()
                    .left_out
                    .iter()
                    .all(|prefix| is_ephemeral_prefix(prefix));
                (has_all_keys && segment.has_all_values(&progress).ok()?).then_some(())?;
            }
            let (file, hashes) = (
                UncachedFile::open(&first.snapshot()).ok()?,
                first.block_hashes().ok()?,
            );
            Some(all_blocks_intact(
                0,
                &file,
                &BlockHashes::parse(&hashes).ok()?,
                &mut |bytes| self.monitor.advance(bytes),
            ))
        };
        verify() == Some(true)
    }
}

/// Returns the bucket whose revision counts all changes to users and roles.
fn auth_state(backup: &StoredBackup) -> Option<InMemoryBucket> {
    let file = ComparedSnapshot::open(&backup.snapshot())?;
    BoltRewrite::new(&BoltFile::open(&file).ok()?)
        .ok()?
        .read(b"auth")
        .ok()
}

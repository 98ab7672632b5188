//! Verifies a snapshot: the bytes on disk, every page, every record and, once a day, its HashKV.
//!
//! The written data is first compared with the disk. The remaining checks then read from the page
//! cache where possible, which for a copy means from etcd's own file. A disk that caches writes and
//! loses them later cannot be detected.
//!
//! Every backup is checked in full. Unchanged pages could inherit the previous result, but the hash
//! and the key and record counts in the metadata need every record. Per GiB, the checks take 0.4 s
//! of CPU time and the SHA-256 trailer takes 0.9 s.

use crate::error::{BackupRunError, Result, write_error};
use crate::persistent_state::PersistentRunState;
use crate::read_back;
use crate::snapshot_source::db_file::CopiedFile;
use crate::snapshot_writer::WrittenSnapshot;
use disk::progress::SharedMonitor;
use disk::{DiskWatchdog, scratch_file};
use etcd_client::{MemberClient, MemberListEntry, MemberStatus};
use etcd_file::ReadAt;
use etcd_file::check::{DatabaseFileKind, check_and_capture};
use etcd_file::finding::Severity;
use etcd_file::mvcc::{CapturedKeyValues, ContentSummary};
use etcd_file::{FileAccessError, LengthLimitedFile};
use jiff::Timestamp;
use kubernetes_objects::cluster_namespace_keys;
use policy::metadata::ReadBack;
use repository::directory::{LockedRepository, Repository};
use repository::verify::hashkv_comparison::{self, HashKvComparison, fetch_member_hash};
use restore::RestoreRefusal;
use restore::rewrite_database::read_database_info;
use std::fmt::Display;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

/// A member pauses writes while it computes HashKV. Up to this database size, the pause is short.
const MAX_COMPARED_BYTES: u64 = 2 << 30;
const COMPARE_EVERY_HOURS: i64 = 24;

pub(crate) struct SnapshotCheckOutcome {
    pub(crate) read_back: ReadBack,
    pub(crate) summary: ContentSummary,
    /// A description of the missing records. If set, the snapshot does not count as verified.
    pub(crate) incomplete: Option<String>,
    /// Why a restore would refuse the snapshot.
    pub(crate) not_restorable: Option<String>,
}

/// Reads the written blocks back from disk, then checks the entire snapshot.
pub(crate) fn read_back_and_check(
    path: &Path,
    data_bytes: u64,
    written: &WrittenSnapshot,
    copied: Option<&CopiedFile>,
    monitor: &SharedMonitor,
) -> Result<SnapshotCheckOutcome> {
    let read_back =
        read_back::compare_blocks(path, &written.blocks, &written.written_blocks, &**monitor)?;
    let checked = check_content(path, data_bytes, copied, monitor);
    if matches!(
        checked,
        Err(BackupRunError::Damaged { .. } | BackupRunError::Check(_)) | Ok((_, Some(_)))
    ) {
        // Read everything back: a mismatch means that the disk is at fault, not the database.
        read_back::compare(path, &written.blocks, &**monitor)?;
    }
    let (summary, incomplete) = checked?;
    let file = open(path)?;
    let refusal = match read_database_info(&LengthLimitedFile::new(&file, data_bytes), path) {
        Ok(info) => RestoreRefusal::from_facts(&info).map(|refusal| refusal.to_string()),
        Err(error) => Some(error.to_string()),
    };
    Ok(SnapshotCheckOutcome {
        read_back,
        summary,
        incomplete,
        not_restorable: refusal,
    })
}

/// Checks every page and record. Returns a summary, and a description of any missing records.
fn check_content(
    path: &Path,
    data_bytes: u64,
    copied: Option<&CopiedFile>,
    monitor: &SharedMonitor,
) -> Result<(ContentSummary, Option<String>)> {
    monitor.step("verify", data_bytes);
    let file = open(path)?;
    let data = LengthLimitedFile::new(&file, data_bytes);
    let cached = copied.map(|copied| copied.cached(&data));
    let checked = check_and_capture(
        cached
            .as_ref()
            .map_or(&data as &dyn ReadAt, |cached| cached),
        DatabaseFileKind::Snapshot,
        CapturedKeyValues::for_keys(cluster_namespace_keys()),
        // The run's own directory is writable.
        &|| scratch_file::create_with_fallback_dir(path.parent().unwrap_or(path)),
        &mut |bytes| monitor.advance(bytes),
    )
    .map_err(|failure| match failure {
        FileAccessError::Cancelled => BackupRunError::Stopped,
        failure => BackupRunError::Check(failure),
    })?;
    if let Some(copied) = copied {
        copied.check_used_pages(&checked.used_pages)?;
    }
    if let Some(bytes) = checked.logical_bytes.filter(|bytes| *bytes != data_bytes) {
        return Err(BackupRunError::Truncated {
            received_bytes: data_bytes,
            problem: format!("expected {bytes} bytes according to the database's meta page"),
        });
    }
    let errors = checked.structure.errors() + checked.content.errors();
    let first = checked
        .structure
        .with_severity(Severity::Error)
        .chain(checked.content.with_severity(Severity::Error))
        .next();
    match (first, checked.summary) {
        (None, Some(summary)) => {
            let missing = checked.missing.with_severity(Severity::Error).next();
            Ok((summary, missing.map(ToString::to_string)))
        }
        (first, _) => Err(BackupRunError::Damaged {
            errors,
            first: first.map(ToString::to_string).unwrap_or_default(),
        }),
    }
}

fn open(path: &Path) -> Result<File> {
    let file = File::open(path).map_err(write_error(path))?;
    // Readahead does not help a tree walk, and etcd may be waiting for the same disk.
    os::storage::disable_readahead(&file);
    Ok(file)
}

/// Evicts a file from the page cache, because etcd needs that memory for its own files.
pub(crate) fn evict_from_page_cache(path: &Path) {
    // Failure is harmless: the pages just stay cached.
    if let Ok(file) = File::open(path) {
        os::storage::evict_from_cache(&file);
    }
}

fn member_key(status: &MemberStatus) -> String {
    format!("{:x}/{:x}", status.cluster_id, status.member_id)
}

fn last_compared(
    repository: &Repository,
    status: &MemberStatus,
    now: Timestamp,
) -> Result<Option<Timestamp>> {
    let key = member_key(status);
    let saved = PersistentRunState::load(repository).compared.remove(&key);
    let recorded = repository
        .entries()?
        .iter()
        .filter_map(|entry| entry.metadata())
        .find(|record| format!("{}/{}", record.member.cluster_id, record.member.id) == key)
        .and_then(|record| record.compared_at);
    // A time in the future comes from a wrong clock.
    let known = [saved, recorded].into_iter().flatten();
    Ok(known.filter(|at| *at <= now).max())
}

/// Allows one comparison a day, never on a leader with followers, and only if the scan is short.
fn is_comparison_due(
    compared_at: Option<Timestamp>,
    status: &MemberStatus,
    peers: &[MemberListEntry],
    now: Timestamp,
) -> bool {
    let leads_others = status.leader == status.member_id && peers.len() > 1;
    let recently =
        compared_at.is_some_and(|at| now.duration_since(at).as_hours().abs() < COMPARE_EVERY_HOURS);
    !leads_others && !recently && status.db_bytes <= MAX_COMPARED_BYTES
}

/// The daily comparison of the snapshot's HashKV with the member's.
pub(crate) struct DailyHashCheck<'c> {
    pub(crate) disk: &'c DiskWatchdog,
    pub(crate) repository: &'c Arc<LockedRepository>,
    pub(crate) member: &'c MemberClient,
    pub(crate) status: &'c MemberStatus,
    pub(crate) peers: &'c [MemberListEntry],
    pub(crate) snapshot: &'c Path,
    pub(crate) data_bytes: u64,
    pub(crate) summary: &'c ContentSummary,
    /// Whether this snapshot is worth the one comparison of the day.
    pub(crate) is_eligible: bool,
    pub(crate) now: Timestamp,
    pub(crate) monitor: &'c SharedMonitor,
}

pub(crate) struct HashCheckOutcome {
    /// When the member was last asked.
    pub(crate) at: Option<Timestamp>,
    /// Whether the member was asked during this run and has the same hash.
    pub(crate) is_equal: bool,
    pub(crate) warning: Option<String>,
}

impl HashCheckOutcome {
    fn skipped(at: Option<Timestamp>, reason: impl Display) -> Self {
        let warning = format!("skipped the hash comparison with the member: {reason}");
        HashCheckOutcome {
            at,
            is_equal: false,
            warning: Some(warning),
        }
    }
}

impl DailyHashCheck<'_> {
    /// Compares HashKV with the member's, if that is due.
    pub(crate) async fn run(&self) -> Result<HashCheckOutcome> {
        let (repository, status, now) = (self.repository.clone(), self.status.clone(), self.now);
        let read = move || last_compared(&repository, &status, now);
        let last = self.disk.run("reading .notes.json", read).await??;
        if !self.is_eligible || !is_comparison_due(last, self.status, self.peers, now) {
            return Ok(HashCheckOutcome {
                at: last,
                is_equal: false,
                warning: None,
            });
        }
        // Save first, so that the member is asked at most once a day even if the run fails.
        let (repository, key) = (self.repository.clone(), member_key(self.status));
        let save = move || {
            PersistentRunState::update(&repository, |state| {
                state.compared.insert(key, now);
            })
        };
        if let Err(error) = self.disk.run("writing .notes.json", save).await? {
            // Without the saved time, every run would ask the member again.
            return Ok(HashCheckOutcome::skipped(last, error));
        }
        // Keep the backup even if the member cannot compute its hash.
        let member_hash = match fetch_member_hash(self.member, self.summary).await {
            Ok(member_hash) => member_hash,
            Err(reason) => return Ok(HashCheckOutcome::skipped(Some(now), reason)),
        };
        self.monitor.step("member", self.data_bytes);
        let (path, summary) = (self.snapshot.to_path_buf(), self.summary.clone());
        let (data_bytes, expected) = (self.data_bytes, member_hash.hash);
        let compute = move |monitor: &SharedMonitor| {
            let file = open(&path)?;
            let data = LengthLimitedFile::new(&file, data_bytes);
            let progress = &mut |bytes| monitor.advance(bytes);
            let compared = hashkv_comparison::compare(&data, &summary, &member_hash, progress);
            Ok::<_, BackupRunError>(compared)
        };
        let compared = self
            .disk
            .run_with_progress("hashing the snapshot", self.monitor, compute)
            .await??;
        match compared {
            HashKvComparison::Equal(_) => Ok(HashCheckOutcome {
                at: Some(now),
                is_equal: true,
                warning: None,
            }),
            HashKvComparison::Differs(found) => Err(BackupRunError::HashMismatch {
                found,
                expected,
                revision: self.summary.current_revision,
            }),
            HashKvComparison::Impossible(reason) => {
                Ok(HashCheckOutcome::skipped(Some(now), reason))
            }
        }
    }
}

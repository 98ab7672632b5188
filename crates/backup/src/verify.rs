//! Verifies a snapshot: the bytes on disk, every page, every record and, once a day, its HashKV.
//!
//! The written data is first compared with the disk. The remaining checks then read from the page
//! cache where possible. A disk that caches writes and loses them later cannot be detected.
//!
//! Every backup is checked in full. Unchanged pages could inherit the previous result, but the hash
//! and the key and record counts in the metadata need every record. Per GiB, the checks take 0.4 s
//! of CPU time and the SHA-256 trailer takes 0.9 s.

use super::error::{RunError, write_error};
use super::notes::Notes;
use super::read_back;
use super::snapshot_writer::Written;
use disk::Disk;
use disk::progress::SharedMonitor;
use disk::scratch_file;
use etcd_client::{MemberClient, Peer, Status};
use etcd_file::check::{Origin, check_and_notice};
use etcd_file::finding::Severity;
use etcd_file::mvcc::{Noticed, Summary};
use etcd_file::{Failure, Part, Scratch};
use jiff::Timestamp;
use kubernetes_objects::cluster_namespace_keys;
use policy::metadata::ReadBack;
use repository::directory::{Locked, Repository};
use repository::verify::hash_comparison;
use repository::verify::hash_comparison::Comparison;
use restore::Refusal;
use restore::database_facts::read_facts;
use rustix::fs::Advice;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A member pauses writes while it computes HashKV. Up to this database size, the pause is short.
const MAX_COMPARED_BYTES: u64 = 2 << 30;
const COMPARE_EVERY_HOURS: i64 = 24;

pub(crate) struct Checked {
    pub(crate) read_back: ReadBack,
    pub(crate) summary: Summary,
    /// A description of the missing records, if any.
    pub(crate) incomplete: Option<String>,
    /// Why a restore would refuse the snapshot.
    pub(crate) not_restorable: Option<String>,
}

/// Reads the written blocks back from disk, then checks the entire snapshot.
pub(crate) fn read_back_and_check(
    path: &Path,
    data_bytes: u64,
    written: &Written,
    monitor: &SharedMonitor,
) -> Result<Checked, RunError> {
    let read_back =
        read_back::compare_blocks(path, &written.blocks, &written.written_blocks, &**monitor)?;
    let proven = check_content(path, data_bytes, monitor);
    if matches!(
        proven,
        Err(RunError::Damaged { .. } | RunError::Check(_)) | Ok((_, Some(_)))
    ) {
        // Read everything back: a mismatch means that the disk is at fault, not the database.
        read_back::compare(path, &written.blocks, &**monitor)?;
    }
    let (summary, incomplete) = proven?;
    let file = open(path)?;
    let refusal = match read_facts(&Part::first(&file, data_bytes), path) {
        Ok(facts) => Refusal::of(&facts).map(|refusal| refusal.to_string()),
        Err(error) => Some(error.to_string()),
    };
    Ok(Checked {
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
    monitor: &SharedMonitor,
) -> Result<(Summary, Option<String>), RunError> {
    monitor.step("verify", data_bytes);
    let file = open(path)?;
    let data = Part::first(&file, data_bytes);
    let checked = check_and_notice(
        &data,
        Origin::Snapshot,
        Noticed::of(cluster_namespace_keys()),
        &scratch_beside(path),
        &mut |bytes| monitor.advance(bytes),
    )
    .map_err(|failure| match failure {
        Failure::Cancelled => RunError::Stopped,
        failure => RunError::Check(failure),
    })?;
    if checked
        .logical_bytes
        .is_some_and(|bytes| bytes != data_bytes)
    {
        return Err(RunError::Cut {
            received_bytes: data_bytes,
            problem: format!(
                "expected {} bytes according to the database's meta page",
                checked.logical_bytes.unwrap_or_default()
            ),
        });
    }
    let errors = checked.structure.errors() + checked.content.errors();
    let first = checked
        .structure
        .of(Severity::Error)
        .chain(checked.content.of(Severity::Error))
        .next();
    match (first, checked.summary) {
        (None, Some(summary)) => {
            let missing = checked.missing.of(Severity::Error).next();
            Ok((summary, missing.map(ToString::to_string)))
        }
        (first, _) => Err(RunError::Damaged {
            errors,
            first: first.map(ToString::to_string).unwrap_or_default(),
        }),
    }
}

/// Creates temporary files in the run's own directory, which is writable.
fn scratch_beside(path: &Path) -> impl Fn() -> io::Result<Box<dyn Scratch>> {
    let dir = path.parent().unwrap_or(path);
    move || scratch_file::create_beside(dir)
}

/// Opens a snapshot for random access.
fn open(path: &Path) -> Result<File, RunError> {
    let file = File::open(path).map_err(write_error(path))?;
    // Readahead does not help a tree walk, and etcd may be waiting for the same disk.
    let _ = rustix::fs::fadvise(&file, 0, None, Advice::Random);
    Ok(file)
}

/// Evicts a file from the page cache, because etcd needs that memory for its own files.
pub(crate) fn forget(path: &Path) {
    // Failure is harmless: the pages just stay cached.
    if let Ok(file) = File::open(path) {
        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    }
}

fn member_key(status: &Status) -> String {
    format!("{:x}/{:x}", status.cluster_id, status.member_id)
}

/// Returns when the member was last asked for its HashKV.
fn last_compared(
    repository: &Repository,
    status: &Status,
    now: Timestamp,
) -> Result<Option<Timestamp>, RunError> {
    let key = member_key(status);
    let noted = Notes::of(repository).compared.get(&key).copied();
    let recorded = repository
        .entries()?
        .iter()
        .filter_map(|entry| entry.record())
        .find(|record| format!("{}/{}", record.member.cluster_id, record.member.id) == key)
        .and_then(|record| record.compared_at);
    // A time in the future comes from a wrong clock.
    let known = [noted, recorded].into_iter().flatten();
    Ok(known.filter(|at| *at <= now).max())
}

/// Allows one comparison a day, never on a leader with followers, and only if the scan is short.
fn wants_comparison(
    compared_at: Option<Timestamp>,
    status: &Status,
    peers: &[Peer],
    now: Timestamp,
) -> bool {
    let leads_others = status.leader == status.member_id && peers.len() > 1;
    let recently =
        compared_at.is_some_and(|at| now.duration_since(at).as_hours().abs() < COMPARE_EVERY_HOURS);
    !leads_others && !recently && status.db_bytes <= MAX_COMPARED_BYTES
}

/// The daily comparison of the snapshot's HashKV with the member's.
pub(crate) struct DailyComparison<'c> {
    pub(crate) disk: &'c Disk,
    pub(crate) repository: &'c Arc<Locked>,
    pub(crate) member: &'c MemberClient,
    pub(crate) status: &'c Status,
    pub(crate) peers: &'c [Peer],
    pub(crate) snapshot: &'c Path,
    pub(crate) data_bytes: u64,
    pub(crate) summary: &'c Summary,
    /// An incomplete snapshot is not compared, because it is certain to differ.
    pub(crate) is_complete: bool,
    pub(crate) now: Timestamp,
    pub(crate) monitor: &'c SharedMonitor,
}

pub(crate) struct Compared {
    /// When the member was last asked.
    pub(crate) at: Option<Timestamp>,
    /// Whether the member was asked during this run and has the same hash.
    pub(crate) is_equal: bool,
    pub(crate) warning: Option<String>,
}

impl DailyComparison<'_> {
    /// Compares HashKV with the member's, if that is due.
    pub(crate) async fn run(&self) -> Result<Compared, RunError> {
        let (repository, status, now) = (self.repository.clone(), self.status.clone(), self.now);
        let reading = move || last_compared(&repository, &status, now);
        let last = self.disk.run("reading .notes.json", reading).await??;
        let not_compared = |at, warning| Compared {
            at,
            is_equal: false,
            warning,
        };
        if !self.is_complete || !wants_comparison(last, self.status, self.peers, now) {
            return Ok(not_compared(last, None));
        }
        // Save first, so that the member is asked at most once a day even if the run fails.
        let (repository, key) = (self.repository.clone(), member_key(self.status));
        let noting = move || {
            let mut notes = Notes::of(&repository);
            notes.compared.insert(key, now);
            notes.keep(&repository)
        };
        if let Err(error) = self.disk.run("writing .notes.json", noting).await? {
            // Without the saved time, every run would ask the member again.
            return Ok(not_compared(
                last,
                Some(format!(
                    "skipped the hash comparison with the member: {error}"
                )),
            ));
        }
        // Keep the backup even if the member cannot compute its hash.
        let theirs = match hash_comparison::ask(self.member, self.summary).await {
            Ok(theirs) => theirs,
            Err(reason) => {
                let warning = format!("skipped the hash comparison with the member: {reason}");
                return Ok(not_compared(Some(now), Some(warning)));
            }
        };
        self.monitor.step("member", self.data_bytes);
        let (path, summary, data_bytes) = (
            self.snapshot.to_path_buf(),
            self.summary.clone(),
            self.data_bytes,
        );
        let expected = theirs.hash;
        let computing = move |monitor: &SharedMonitor| {
            let file = open(&path)?;
            let data = Part::first(&file, data_bytes);
            let compared = hash_comparison::compare(&data, &summary, &theirs, &mut |bytes| {
                monitor.advance(bytes)
            });
            Ok::<_, RunError>(compared)
        };
        let compared = self
            .disk
            .run_watched("hashing the snapshot", self.monitor, computing)
            .await??;
        match compared {
            Comparison::Equal(_) => Ok(Compared {
                at: Some(now),
                is_equal: true,
                warning: None,
            }),
            Comparison::Differs(found) => Err(RunError::Differs {
                found,
                expected,
                revision: self.summary.current_revision,
            }),
            Comparison::Impossible(reason) => {
                let warning = format!("skipped the hash comparison with the member: {reason}");
                Ok(not_compared(Some(now), Some(warning)))
            }
        }
    }
}

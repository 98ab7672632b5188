//! The proof of a snapshot: the bytes on the disk, every page, every record, and once a day the member's own hash.
//!
//! What was written is compared with what the disk has. Then the checks read the page cache, as far as it still has the file. A disk that
//! keeps written blocks in a cache of its own and loses them later cannot be detected.
//!
//! Every backup is checked completely. Pages that did not change could inherit the proof of the last backup, but the record has a hash and
//! the numbers of keys and records, which need every record. For 1 GiB the checks take 0.4 s of the processor, and the SHA-256 at the end
//! of the file takes 0.9 s.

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

/// A member does not write while it computes HashKV. Up to this size of the database, the pause is short.
const MAX_COMPARED_BYTES: u64 = 2 << 30;
const COMPARE_EVERY_HOURS: i64 = 24;

/// What the checks of a snapshot found.
pub(crate) struct Checked {
    pub(crate) read_back: ReadBack,
    pub(crate) summary: Summary,
    /// Which records are missing, if any.
    pub(crate) incomplete: Option<String>,
    /// Why a restore would refuse the snapshot.
    pub(crate) not_restorable: Option<String>,
}

/// Compares the blocks that were written with what is on the disk, and checks all of the snapshot.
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
        // Read it again: if the file now differs from what was written, the disk is damaged and not the member's database.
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

/// Checks every page and every record of a snapshot. Returns its content, and which records are missing.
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

/// Opens a snapshot for a walk over its trees.
fn open(path: &Path) -> Result<File, RunError> {
    let file = File::open(path).map_err(write_error(path))?;
    // Their pages are anywhere in the file. What the kernel reads ahead is not what comes next, and etcd waits for the same disk.
    let _ = rustix::fs::fadvise(&file, 0, None, Advice::Random);
    Ok(file)
}

/// Removes a file from the page cache after all checks. etcd needs that memory for its own files.
pub(crate) fn forget(path: &Path) {
    // If a filesystem cannot do this, the pages stay in memory, which does no harm.
    if let Ok(file) = File::open(path) {
        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    }
}

fn member_key(status: &Status) -> String {
    format!("{:x}/{:x}", status.cluster_id, status.member_id)
}

/// When this member was last asked for its HashKV.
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

/// Whether to compare: once a day, never on a leader with followers, and only if the scan is short.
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

/// What the daily comparison needs.
pub(crate) struct DailyComparison<'c> {
    pub(crate) disk: &'c Disk,
    pub(crate) repository: &'c Arc<Locked>,
    pub(crate) member: &'c MemberClient,
    pub(crate) status: &'c Status,
    pub(crate) peers: &'c [Peer],
    pub(crate) snapshot: &'c Path,
    pub(crate) data_bytes: u64,
    pub(crate) summary: &'c Summary,
    /// Without all its records it differs for sure.
    pub(crate) is_complete: bool,
    pub(crate) now: Timestamp,
    pub(crate) monitor: &'c SharedMonitor,
}

/// The result of the daily comparison.
pub(crate) struct Compared {
    /// When the member was last asked.
    pub(crate) at: Option<Timestamp>,
    /// Whether it was asked now and has the same hash.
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
        // Written before the member is asked, so that it is asked at most once a day, even if the run fails.
        let (repository, key) = (self.repository.clone(), member_key(self.status));
        let noting = move || {
            let mut notes = Notes::of(&repository);
            notes.compared.insert(key, now);
            notes.keep(&repository)
        };
        if let Err(error) = self.disk.run("writing .notes.json", noting).await? {
            // Without the note, each run would ask the member again.
            return Ok(not_compared(
                last,
                Some(format!(
                    "skipped the hash comparison with the member: {error}"
                )),
            ));
        }
        // A complete backup is also kept if the member cannot compute its hash.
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

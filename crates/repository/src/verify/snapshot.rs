//! Verifies that a snapshot is intact and restorable, and reports what it contains.
//!
//! Levels are cumulative: `trailer` checks the SHA-256 at the end of the file, `structure` walks
//! all pages, `content` reads all records, and `member` compares HashKV with a live member.

use crate::directory::block_hashes;
use crate::directory::names::RECORD_FILE;
use crate::directory::{Backup, BackupFileError};
use crate::verify::archives::open_snapshot;
pub(crate) use crate::verify::checksums::name_in;
use crate::verify::checksums::{TRAILER, check_blocks, check_trailer, damaged_blocks};
use crate::verify::digest::Hashed;
use crate::verify::hash_comparison;
use crate::verify::hash_comparison::Comparison;
pub use crate::verify::report::{Check, Details, Report};
use crate::verify::snapshot_facts::snapshot_record;
use disk::direct_read::DeviceFile;
use disk::progress::{Monitor, side_by_side};
use disk::regular_file::{LocalFile, OpenError};
use disk::scratch_file;
use etcd_client::{Connection, MemberClient};
use etcd_file::bolt::Bolt;
use etcd_file::check::{Checked, Origin};
use etcd_file::finding::{Finding, Findings, Severity};
use etcd_file::mvcc::Summary;
use etcd_file::snapshot_file::Trailer;
use etcd_file::{Part, ReadAt};
use policy::metadata::SnapshotRecord;
use rustix::fs::Advice;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Instant;
use text::escape::counted;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The SHA-256 at the end of the file.
    Trailer,
    /// Also every page of the database.
    Structure,
    /// Also every record.
    Content,
}

#[derive(Debug, Clone)]
pub struct Options {
    /// The highest level to check. It includes all lower levels.
    pub level: Level,
    /// Accept a file without a trailer, such as a member's own `db`.
    pub trailer_optional: bool,
}

/// An error that prevented verification from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("cannot list {path}: {source}")]
    List { path: PathBuf, source: io::Error },
    #[error(
        "no snapshot_*.db file found in {path}; specify a snapshot file or the directory of a \
        single backup"
    )]
    NoSnapshot { path: PathBuf },
    #[error("{path} contains more than one snapshot; specify one of: {}", .names.join(", "))]
    SeveralSnapshots {
        path: PathBuf,
        /// Names of at most six of them.
        names: Vec<String>,
    },
}

/// Verifies a backup directory or a file. Corruption is not an error; it is reported as a failed
/// [`Check`].
pub fn verify(
    path: &Path,
    options: &Options,
    monitor: &dyn Monitor,
) -> Result<Report, VerifyError> {
    Ok(Verification::of(path, options, Age::Any, monitor)?.report())
}

/// Verifies a backup directory that was just written and synced. As in a backup run, checksums are
/// read from the disk, and pages and records from the page cache.
pub(crate) fn verify_new(
    dir: &Path,
    options: &Options,
    monitor: &dyn Monitor,
) -> Result<Report, VerifyError> {
    Ok(Verification::of(dir, options, Age::New, monitor)?.report())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Age {
    Any,
    /// The file is in the page cache. Evicting and rereading it would take longer than all checks.
    New,
}

/// Verifies a backup directory or a file, and compares it with a live member.
pub async fn verify_against_member(
    path: &Path,
    options: &Options,
    connection: &Connection,
    monitor: &dyn Monitor,
) -> Result<Report, VerifyError> {
    let mut verification = Verification::of(path, options, Age::Any, monitor)?;
    verification.compare_with(connection, monitor).await;
    Ok(verification.report())
}

/// A file under verification and the results so far.
struct Verification {
    path: PathBuf,
    file: LocalFile,
    data_bytes: u64,
    trailer_optional: bool,
    checked: Option<Checked>,
    checks: Vec<Check>,
}

impl Verification {
    fn of(
        path: &Path,
        options: &Options,
        age: Age,
        monitor: &dyn Monitor,
    ) -> Result<Self, VerifyError> {
        let given_dir = path.is_dir();
        let path = snapshot_in(path)?;
        let file = match open_snapshot(&path) {
            Err(OpenError::Unusable { problem, .. }) => {
                let check = Check::new(TRAILER, Some(false), problem, Instant::now());
                let file = LocalFile::open(&path)?;
                return Ok(Verification {
                    path,
                    data_bytes: file.size_bytes(),
                    trailer_optional: false,
                    checked: None,
                    checks: vec![check],
                    file,
                });
            }
            opened => opened?,
        };
        // The page cache can hide corruption on the disk.
        let forget = || rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).unwrap_or(());
        let on_disk = (age == Age::New).then(|| DeviceFile::open(&path));
        let on_disk = on_disk.transpose()?;
        if given_dir && on_disk.is_none() {
            forget();
        }
        let trailer = Trailer::of(file.size_bytes());
        let (data_bytes, origin) = match trailer {
            Trailer::Present { data_bytes } => (data_bytes, Origin::Snapshot),
            _ => (file.size_bytes(), Origin::Database),
        };
        let dir = path.parent().filter(|_| given_dir);
        let check_bytes = |progress: &mut dyn FnMut(u64) -> ControlFlow<()>| {
            let on_disk = on_disk;
            let are_whole = |hashes: &block_hashes::Hashes<'_>| match &on_disk {
                Some(on_disk) => block_hashes::are_whole(on_disk, hashes, progress),
                None => matches!(
                    block_hashes::first_difference(&file, hashes, progress),
                    Ok(None)
                ),
            };
            let unchanged = dir.and_then(|dir| check_blocks(&file, dir, &path, are_whole));
            let bytes = on_disk.as_ref().map_or(&file as &dyn ReadAt, |file| file);
            unchanged.unwrap_or_else(|| {
                check_trailer(bytes, trailer, options.trailer_optional, progress)
            })
        };
        let mut of_database = Vec::new();
        let (check, checked) = if options.level >= Level::Structure {
            let data = Part::first(&file, data_bytes);
            let checking = |monitor: &dyn Monitor| {
                check_database(&data, origin, options, monitor, &mut of_database)
            };
            side_by_side(monitor, check_bytes, checking)
        } else {
            monitor.step(TRAILER, data_bytes);
            (check_bytes(&mut |bytes| monitor.advance(bytes)), None)
        };
        let mut checks = vec![check];
        let mut backup = None;
        if let Some(dir) = dir {
            if let Some(check) = checks.first_mut().filter(|check| check.ok == Some(false)) {
                forget();
                check.errors.extend(damaged_blocks(&file, dir));
            }
            let (check, found) = check_files(dir, &path);
            checks.extend(check);
            backup = found;
        }
        checks.append(&mut of_database);
        let summary = checked
            .as_ref()
            .and_then(|checked| checked.summary.as_ref());
        if let (Some(backup), Some(summary)) = (&backup, summary)
            && let Some(check) = checks.iter_mut().find(|check| check.name == FILES)
        {
            compare_with_record(
                &backup.record.snapshot,
                &snapshot_record(summary, data_bytes, file.size_bytes()),
                check,
            );
        }
        Ok(Verification {
            path,
            data_bytes,
            trailer_optional: options.trailer_optional,
            checked,
            checks,
            file,
        })
    }

    fn summary(&self) -> Option<&Summary> {
        self.checked.as_ref()?.summary.as_ref()
    }

    async fn compare_with(&mut self, connection: &Connection, monitor: &dyn Monitor) {
        let start = Instant::now();
        let check = match self.summary() {
            None => Check::new(
                MEMBER,
                None,
                "skipped because the database pages are corrupt",
                start,
            ),
            Some(summary) => {
                let data = Part::first(&self.file, self.data_bytes);
                check_member(&data, summary, connection, monitor, start).await
            }
        };
        self.checks.push(check);
    }

    fn report(mut self) -> Report {
        // A member commits several times a second, so the mtime alone may miss the last commit.
        let data = Part::first(&self.file, self.data_bytes);
        let meta = Bolt::open(&data).ok().map(|bolt| *bolt.meta());
        let checked = self.checked.as_ref();
        let committed = checked.is_some_and(|checked| checked.meta != meta);
        if self.file.changed() || committed {
            for check in &mut self.checks {
                check.ok = Some(false);
            }
            if let Some(first) = self.checks.first_mut() {
                first.errors.push(
                    "the file changed while it was being read and may be in use by a running \
                     member. Verify a snapshot or a copy-on-write clone of the file instead"
                        .into(),
                );
            }
        }
        // Every check must have run, except the trailer check of a member's own database.
        let ok = self.checks.iter().all(|check| match check.ok {
            Some(ok) => ok,
            None => check.name == TRAILER && self.trailer_optional,
        });
        let summary = self.summary();
        Report {
            ok,
            hash: summary.map(|summary| format!("{:08x}", summary.status_hash)),
            revision: summary.map(|summary| summary.revision),
            total_keys: summary.map(|summary| summary.live_keys),
            size_bytes: checked.and_then(|checked| checked.logical_bytes),
            details: summary.map(details),
            checks: self.checks.clone(),
            file: self.path.clone(),
        }
    }
}

const FILES: &str = "files";
const STRUCTURE: &str = "structure";
const CONTENT: &str = "content";
const MEMBER: &str = "member";

fn details(summary: &Summary) -> Details {
    Details {
        current_revision: summary.current_revision,
        compact_revision: summary.compact_revision,
        records: summary.records,
        consistent_index: summary.consistent_index,
        storage_version: summary.storage_version.clone(),
        cluster_version: summary.cluster_version.clone(),
        members: summary.members,
    }
}

/// Returns the snapshot in a backup directory, or `path` itself if it is not a directory.
pub fn snapshot_in(path: &Path) -> Result<PathBuf, VerifyError> {
    const NAMED: usize = 5;
    if !path.is_dir() {
        return Ok(path.into());
    }
    let list_error = |source| VerifyError::List {
        path: path.into(),
        source,
    };
    let mut names = Vec::new();
    for entry in std::fs::read_dir(path).map_err(list_error)? {
        let name = entry.map_err(list_error)?.file_name();
        if let Some(name) = name.to_str()
            && name.starts_with("snapshot_")
            && name.ends_with(".db")
        {
            names.push(name.to_owned());
        }
        if names.len() > NAMED {
            break;
        }
    }
    names.sort();
    match names.as_slice() {
        [] => Err(VerifyError::NoSnapshot { path: path.into() }),
        [name] => Ok(path.join(name)),
        _ => Err(VerifyError::SeveralSnapshots {
            path: path.into(),
            names,
        }),
    }
}

/// Checks a backup's other files against the SHA-256 digests in its metadata. Directories written
/// by other tools get no such check.
fn check_files(dir: &Path, snapshot: &Path) -> (Option<Check>, Option<Backup>) {
    let start = Instant::now();
    if !dir.join(RECORD_FILE).exists() {
        // Only etcd-lifeboat writes block hashes.
        let has_hashes = dir.join(block_hashes::FILE).exists();
        let detail = format!(
            "{RECORD_FILE} is missing, so files other than the snapshot cannot be verified"
        );
        return (
            has_hashes.then(|| Check::new(FILES, None, detail, start)),
            None,
        );
    }
    let failed = |detail: String| (Some(Check::new(FILES, Some(false), detail, start)), None);
    let backup = match Backup::read(dir, &name_in(snapshot)) {
        Ok(backup) => backup,
        Err(problem) => return failed(problem.0),
    };
    let unchanged = match unchanged_files(&backup) {
        Ok(unchanged) => unchanged,
        Err(problem) => return failed(problem.0),
    };
    let detail = format!("{} intact", counted(unchanged, "additional file"));
    let mut check = Check::new(FILES, Some(true), detail, start);
    check.warnings = backup.record.omissions().map(String::from).collect();
    (Some(check), Some(backup))
}

/// Checks all files of a backup except the snapshot, which has its own checks, against the digests
/// in the metadata. Returns their number, or describes the first bad file.
pub fn unchanged_files(backup: &Backup) -> Result<usize, BackupFileError> {
    let mut unchanged = 0;
    let snapshot = backup.snapshot();
    for (name, expected) in &backup.record.sha256 {
        let path = backup.path(name);
        if path == snapshot {
            continue;
        }
        let opened = LocalFile::open(&path).map_err(io::Error::other);
        let found = opened.and_then(|mut file| {
            let mut hashed = Hashed::new(io::sink());
            io::copy(&mut file, &mut hashed)?;
            Ok(hashed.hex())
        });
        match found {
            Ok(found) if found == *expected => unchanged += 1,
            Ok(found) => {
                return Err(BackupFileError(format!(
                    "{name}: SHA-256 mismatch: found {found}, expected {expected}"
                )));
            }
            Err(error) => return Err(BackupFileError(format!("{name}: {error}"))),
        }
    }
    Ok(unchanged)
}

/// Fails `check` if the metadata disagrees with the snapshot's content.
fn compare_with_record(recorded: &SnapshotRecord, found: &SnapshotRecord, check: &mut Check) {
    let text = |id: Option<u64>| id.map_or("none".to_string(), |id| id.to_string());
    for (name, recorded, found) in [
        ("hash", recorded.hash.clone(), found.hash.clone()),
        (
            "revision",
            recorded.revision.to_string(),
            found.revision.to_string(),
        ),
        (
            "compact revision",
            recorded.compact_revision.to_string(),
            found.compact_revision.to_string(),
        ),
        (
            "consistent index",
            text(recorded.consistent_index),
            text(found.consistent_index),
        ),
        (
            "keys",
            recorded.total_keys.to_string(),
            found.total_keys.to_string(),
        ),
        (
            "records",
            recorded.records.to_string(),
            found.records.to_string(),
        ),
        (
            "size",
            recorded.size_bytes.to_string(),
            found.size_bytes.to_string(),
        ),
    ] {
        if recorded != found {
            check.ok = Some(false);
            check.errors.push(format!(
                "{name} mismatch: {recorded} in {RECORD_FILE}, {found} in the snapshot"
            ));
        }
    }
}

const NO_KEYS: &str = "the snapshot contains no keys. Data written through the legacy etcd v2 API \
    is not included in snapshots";

fn check_database(
    data: &Part<'_>,
    origin: Origin,
    options: &Options,
    monitor: &dyn Monitor,
    checks: &mut Vec<Check>,
) -> Option<Checked> {
    let start = Instant::now();
    let wants_content = options.level >= Level::Content;
    let total_bytes = etcd_file::ReadAt::size_bytes(data).unwrap_or_default();
    monitor.step(STRUCTURE, total_bytes);
    let checked = match etcd_file::check::check(data, origin, &scratch_file::create, &mut |bytes| {
        monitor.advance(bytes)
    }) {
        Ok(checked) => checked,
        Err(failure) => {
            checks.push(Check::failed(STRUCTURE, &failure, start));
            if wants_content {
                checks.push(Check::failed(CONTENT, &failure, Instant::now()));
            }
            return None;
        }
    };
    let sound = format!(
        "{} intact{}",
        counted(checked.tree_pages, "B+tree page"),
        match checked.meta {
            Some(meta) => format!(
                " (page size {} bytes, {} pages in the file, transaction {})",
                meta.page_size, meta.high_water_mark, meta.txid
            ),
            None => String::new(),
        }
    );
    checks.push(judged(STRUCTURE, &[&checked.structure], sound, start));
    if wants_content {
        let start = Instant::now();
        checks.push(match &checked.summary {
            None => Check::new(
                CONTENT,
                None,
                "skipped because the database pages are corrupt",
                start,
            ),
            Some(summary) => {
                let sound = format!(
                    "{} up to revision {}, {}",
                    counted(summary.records, "record"),
                    summary.revision,
                    counted(summary.live_keys, "key")
                );
                let mut check =
                    judged(CONTENT, &[&checked.content, &checked.missing], sound, start);
                if summary.live_keys == 0 {
                    check.warnings.push(NO_KEYS.into());
                }
                check
            }
        });
    }
    Some(checked)
}

fn judged(name: &'static str, findings: &[&Findings], sound: String, since: Instant) -> Check {
    let errors: u64 = findings.iter().map(|findings| findings.errors()).sum();
    let mut check = if errors == 0 {
        Check::new(name, Some(true), sound, since)
    } else {
        let detail = format!("{errors} error{}", if errors == 1 { "" } else { "s" });
        Check::new(name, Some(false), detail, since)
    };
    let texts = |severity| {
        let all = findings.iter().flat_map(|findings| findings.of(severity));
        all.map(Finding::to_string).collect::<Vec<_>>()
    };
    check.errors = texts(Severity::Error);
    check.warnings = texts(Severity::Warning);
    check
}

async fn check_member(
    data: &Part<'_>,
    summary: &Summary,
    connection: &Connection,
    monitor: &dyn Monitor,
    start: Instant,
) -> Check {
    let asked = async {
        let member = MemberClient::connect(connection)
            .await
            .map_err(|error| hash_comparison::NotComparable(error.to_string()))?;
        hash_comparison::ask(&member, summary).await
    };
    let theirs = match asked.await {
        Ok(theirs) => theirs,
        Err(reason) => {
            return Check::new(MEMBER, None, format!("cannot compare: {reason}"), start);
        }
    };
    let total_bytes = etcd_file::ReadAt::size_bytes(data).unwrap_or_default();
    monitor.step(MEMBER, total_bytes);
    let compared =
        hash_comparison::compare(data, summary, &theirs, &mut |bytes| monitor.advance(bytes));
    let compacted = match theirs.compact_revision {
        ..0 => "never compacted".into(),
        revision => format!("compact revision {revision}"),
    };
    let at = format!(
        "at revision {} ({compacted}, member {:x})",
        summary.current_revision, theirs.member_id
    );
    match compared {
        Comparison::Equal(ours) => Check::new(
            MEMBER,
            Some(true),
            format!("HashKV {ours:08x} matches {at}"),
            start,
        ),
        Comparison::Differs(ours) => {
            let detail = format!(
                "HashKV mismatch: found {ours:08x}, expected {:08x} {at}",
                theirs.hash
            );
            Check::new(MEMBER, Some(false), detail, start)
        }
        Comparison::Impossible(problem) => Check::new(MEMBER, None, problem, start),
    }
}

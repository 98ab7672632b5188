//! Verifies that a snapshot is intact and restorable, and reports what it contains.
//!
//! Levels are cumulative: `trailer` checks the SHA-256 at the end of the file, `structure` walks
//! all pages, `content` reads all records, and `member` compares HashKV with a live member.

use crate::directory::file_names::METADATA_FILE;
use crate::directory::{BackupFileError, StoredBackup, block_hashes};
use crate::verify::checksums::{
    HashingWriter, TRAILER, check_blocks, check_trailer, describe_corrupt_blocks, parse_backup_name,
};
use crate::verify::extract_snapshot::open_snapshot;
use crate::verify::hashkv_comparison::{self, HashKvComparison};
use crate::verify::read_back::ReadBackBlocks;
use crate::verify::report::{SnapshotDetails, VerifyCheck, VerifyReport, snapshot_metadata};
use disk::direct_read::UncachedFile;
use disk::progress::{ProgressMonitor, run_concurrently};
use disk::regular_file::{FileOpenError, RegularFile};
use disk::scratch_file;
use etcd_client::{ConnectionConfig, MemberClient};
use etcd_file::bolt::BoltFile;
use etcd_file::check::{CheckReport, DatabaseFileKind};
use etcd_file::finding::{Finding, Findings, Severity};
use etcd_file::mvcc::ContentSummary;
use etcd_file::snapshot_trailer::SnapshotTrailer;
use etcd_file::{LengthLimitedFile, ReadAt};
use policy::metadata::SnapshotMetadata;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Instant;
use text::escape::counted;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VerifyLevel {
    /// The SHA-256 at the end of the file.
    Trailer,
    /// Also every page of the database.
    Structure,
    /// Also every record.
    Content,
}

#[derive(Debug, Clone)]
pub struct VerifyOptions {
    /// The highest level to check. It includes all lower levels.
    pub level: VerifyLevel,
    /// Accept a file without a trailer, such as a member's own `db`.
    pub trailer_optional: bool,
}

/// An error that prevented verification from starting.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error(transparent)]
    Open(#[from] FileOpenError),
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
/// [`VerifyCheck`].
pub fn verify(
    path: &Path,
    options: &VerifyOptions,
    monitor: &dyn ProgressMonitor,
) -> Result<VerifyReport, VerifyError> {
    Ok(Verification::run(path, options, FileAge::Any, monitor)?.report())
}

/// Verifies a backup directory that was just written and synced. As in a backup run, checksums are
/// read from the disk, and pages and records from the page cache.
pub(crate) fn verify_new(
    dir: &Path,
    early: EarlyChecks,
    monitor: &dyn ProgressMonitor,
) -> Result<VerifyReport, VerifyError> {
    let options = VerifyOptions {
        level: VerifyLevel::Content,
        trailer_optional: false,
    };
    Ok(Verification::run(dir, &options, FileAge::New(Box::new(early)), monitor)?.report())
}

/// The checks that already ran while a snapshot was being received. Verification evaluates their
/// results and runs whatever is missing.
#[derive(Default)]
pub struct EarlyChecks {
    pub blocks: ReadBackBlocks,
    pub database: Option<DatabaseCheck>,
}

/// The result of checking a database's pages and records.
#[derive(Default)]
pub struct DatabaseCheck {
    checked: Option<CheckReport>,
    checks: Vec<VerifyCheck>,
}

impl DatabaseCheck {
    /// Checks a file up to `level`. Its trailer is not read, so it can be written later.
    pub fn run(
        file: &dyn ReadAt,
        file_bytes: u64,
        level: VerifyLevel,
        monitor: &dyn ProgressMonitor,
    ) -> Self {
        let (data_bytes, origin) = database_in(file_bytes);
        let data = LengthLimitedFile::new(file, data_bytes);
        let mut checks = Vec::new();
        let checked = check_database(&data, origin, level, monitor, &mut checks);
        DatabaseCheck { checked, checks }
    }
}

/// Returns the size and kind of the database in a file of this size.
fn database_in(file_bytes: u64) -> (u64, DatabaseFileKind) {
    match SnapshotTrailer::from_file_size(file_bytes) {
        SnapshotTrailer::Present { data_bytes } => (data_bytes, DatabaseFileKind::Snapshot),
        _ => (file_bytes, DatabaseFileKind::Database),
    }
}

enum FileAge {
    Any,
    /// The file is in the page cache. Evicting and rereading it would take longer than all checks.
    New(Box<EarlyChecks>),
}

/// Verifies a backup directory or a file, and compares it with a live member.
pub async fn verify_against_member(
    path: &Path,
    options: &VerifyOptions,
    connection: &ConnectionConfig,
    monitor: &dyn ProgressMonitor,
) -> Result<VerifyReport, VerifyError> {
    let mut verification = Verification::run(path, options, FileAge::Any, monitor)?;
    verification.compare_with(connection, monitor).await;
    Ok(verification.report())
}

/// A file under verification and the results so far.
struct Verification {
    path: PathBuf,
    file: RegularFile,
    data_bytes: u64,
    trailer_optional: bool,
    checked: Option<CheckReport>,
    checks: Vec<VerifyCheck>,
}

impl Verification {
    fn run(
        path: &Path,
        options: &VerifyOptions,
        age: FileAge,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Self, VerifyError> {
        let given_dir = path.is_dir();
        let path = find_snapshot_file(path)?;
        let file = match open_snapshot(&path) {
            Err(FileOpenError::Unusable { problem, .. }) => {
                let check = VerifyCheck::new(TRAILER, Some(false), problem, Instant::now());
                let file = RegularFile::open(&path)?;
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
        let evict = || os::storage::evict_from_cache(file.as_file());
        let (on_disk, EarlyChecks { blocks, database }) = match age {
            FileAge::New(early) => (Some(UncachedFile::open(&path)?), *early),
            FileAge::Any => (None, EarlyChecks::default()),
        };
        if given_dir && on_disk.is_none() {
            evict();
        }
        let trailer = SnapshotTrailer::from_file_size(file.size_bytes());
        let (data_bytes, _) = database_in(file.size_bytes());
        let dir = path.parent().filter(|_| given_dir);
        let check_bytes = |progress: &mut dyn FnMut(u64) -> ControlFlow<()>| {
            let on_disk = on_disk;
            let are_intact = |hashes: &block_hashes::BlockHashes<'_>| match &on_disk {
                Some(on_disk) => blocks.is_file_intact(on_disk, hashes, progress),
                None => matches!(
                    block_hashes::first_difference(&file, hashes, progress),
                    Ok(None)
                ),
            };
            let unchanged = dir.and_then(|dir| check_blocks(&file, dir, &path, are_intact));
            let bytes = on_disk.as_ref().map_or(&file as &dyn ReadAt, |file| file);
            unchanged.unwrap_or_else(|| {
                check_trailer(bytes, trailer, options.trailer_optional, progress)
            })
        };
        let (mut check, database) = if options.level >= VerifyLevel::Structure {
            let checking = |monitor: &dyn ProgressMonitor| {
                database.unwrap_or_else(|| {
                    DatabaseCheck::run(&file, file.size_bytes(), options.level, monitor)
                })
            };
            run_concurrently(monitor, check_bytes, checking)
        } else {
            monitor.step(TRAILER, data_bytes);
            let check = check_bytes(&mut |bytes| monitor.advance(bytes));
            (check, DatabaseCheck::default())
        };
        let checked = database.checked;
        let (mut files_check, mut backup) = (None, None);
        if let Some(dir) = dir {
            if check.ok == Some(false) {
                evict();
                check.errors.extend(describe_corrupt_blocks(&file, dir));
            }
            (files_check, backup) = check_files(dir, &path);
        }
        if let (Some(check), Some(backup), Some(checked)) = (&mut files_check, backup, &checked)
            && let Some(summary) = &checked.summary
        {
            let found = snapshot_metadata(summary, data_bytes, file.size_bytes());
            compare_with_metadata(&backup.record.snapshot, &found, check);
        }
        let mut checks = vec![check];
        checks.extend(files_check.into_iter().chain(database.checks));
        Ok(Verification {
            path,
            data_bytes,
            trailer_optional: options.trailer_optional,
            checked,
            checks,
            file,
        })
    }

    fn summary(&self) -> Option<&ContentSummary> {
        self.checked.as_ref()?.summary.as_ref()
    }

    async fn compare_with(&mut self, connection: &ConnectionConfig, monitor: &dyn ProgressMonitor) {
        let start = Instant::now();
        let check = match self.summary() {
            None => VerifyCheck::new(MEMBER, None, PAGES_CORRUPT, start),
            Some(summary) => {
                let data = LengthLimitedFile::new(&self.file, self.data_bytes);
                check_member(&data, summary, connection, monitor, start).await
            }
        };
        self.checks.push(check);
    }

    fn report(mut self) -> VerifyReport {
        // A member commits several times a second, so the mtime alone may miss the last commit.
        let data = LengthLimitedFile::new(&self.file, self.data_bytes);
        let meta = BoltFile::open(&data).ok().map(|bolt| *bolt.meta());
        let checked = self.checked.as_ref();
        let committed = checked.is_some_and(|checked| checked.meta != meta);
        if self.file.was_modified() || committed {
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
        VerifyReport {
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
const PAGES_CORRUPT: &str = "skipped because the database pages are corrupt";

fn details(summary: &ContentSummary) -> SnapshotDetails {
    SnapshotDetails {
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
pub fn find_snapshot_file(path: &Path) -> Result<PathBuf, VerifyError> {
    const MAX_LISTED: usize = 5;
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
        if names.len() > MAX_LISTED {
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
fn check_files(dir: &Path, snapshot: &Path) -> (Option<VerifyCheck>, Option<StoredBackup>) {
    let start = Instant::now();
    if !dir.join(METADATA_FILE).exists() {
        // Only etcd-lifeboat writes block hashes.
        let has_hashes = dir.join(block_hashes::FILE).exists();
        let detail = format!(
            "{METADATA_FILE} is missing, so files other than the snapshot cannot be verified"
        );
        let check = has_hashes.then(|| VerifyCheck::new(FILES, None, detail, start));
        return (check, None);
    }
    let verified = StoredBackup::read(dir, &parse_backup_name(snapshot))
        .and_then(|backup| Ok((verify_additional_files(&backup)?, backup)));
    let (unchanged, backup) = match verified {
        Ok(verified) => verified,
        Err(problem) => {
            let check = VerifyCheck::new(FILES, Some(false), problem.0, start);
            return (Some(check), None);
        }
    };
    let detail = format!("{} intact", counted(unchanged, "additional file"));
    let mut check = VerifyCheck::new(FILES, Some(true), detail, start);
    check.warnings = backup.record.omissions().map(String::from).collect();
    (Some(check), Some(backup))
}

/// Checks all files of a backup except the snapshot, which has its own checks, against the digests
/// in the metadata. Returns their number, or describes the first bad file.
pub fn verify_additional_files(backup: &StoredBackup) -> Result<usize, BackupFileError> {
    let mut unchanged = 0;
    let snapshot = backup.snapshot();
    for (name, expected) in &backup.record.sha256 {
        let path = backup.path(name);
        if path == snapshot {
            continue;
        }
        let opened = RegularFile::open(&path).map_err(io::Error::other);
        let found = opened.and_then(|mut file| {
            let mut hashed = HashingWriter::new(io::sink());
            io::copy(&mut file, &mut hashed)?;
            Ok(hashed.hex())
        });
        let found = found.map_err(BackupFileError::in_file(name))?;
        if found != *expected {
            return Err(BackupFileError(format!(
                "{name}: SHA-256 mismatch: found {found}, expected {expected}"
            )));
        }
        unchanged += 1;
    }
    Ok(unchanged)
}

/// Fails `check` if the metadata disagrees with the snapshot's content.
fn compare_with_metadata(
    recorded: &SnapshotMetadata,
    found: &SnapshotMetadata,
    check: &mut VerifyCheck,
) {
    let fields = |metadata: &SnapshotMetadata| {
        let index = metadata.consistent_index.map(|index| index.to_string());
        [
            ("hash", metadata.hash.clone()),
            ("revision", metadata.revision.to_string()),
            ("compact revision", metadata.compact_revision.to_string()),
            ("consistent index", index.unwrap_or("none".into())),
            ("keys", metadata.total_keys.to_string()),
            ("records", metadata.records.to_string()),
            ("size", metadata.size_bytes.to_string()),
        ]
    };
    for ((name, recorded), (_, found)) in fields(recorded).into_iter().zip(fields(found)) {
        if recorded != found {
            check.ok = Some(false);
            check.errors.push(format!(
                "{name} mismatch: {recorded} in {METADATA_FILE}, {found} in the snapshot"
            ));
        }
    }
}

const NO_KEYS: &str = "the snapshot contains no keys. Data written through the legacy etcd v2 API \
    is not included in snapshots";

fn check_database(
    data: &LengthLimitedFile<'_>,
    origin: DatabaseFileKind,
    level: VerifyLevel,
    monitor: &dyn ProgressMonitor,
    checks: &mut Vec<VerifyCheck>,
) -> Option<CheckReport> {
    let start = Instant::now();
    let wants_content = level >= VerifyLevel::Content;
    let total_bytes = etcd_file::ReadAt::size_bytes(data).unwrap_or_default();
    monitor.step(STRUCTURE, total_bytes);
    let checked = match etcd_file::check::check(data, origin, &scratch_file::create, &mut |bytes| {
        monitor.advance(bytes)
    }) {
        Ok(checked) => checked,
        Err(failure) => {
            checks.push(VerifyCheck::failed(STRUCTURE, &failure, start));
            if wants_content {
                checks.push(VerifyCheck::failed(CONTENT, &failure, Instant::now()));
            }
            return None;
        }
    };
    let ok_detail = format!(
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
    let findings = [&checked.structure];
    checks.push(check_from_findings(STRUCTURE, &findings, ok_detail, start));
    if wants_content {
        let start = Instant::now();
        checks.push(match &checked.summary {
            None => VerifyCheck::new(CONTENT, None, PAGES_CORRUPT, start),
            Some(summary) => {
                let ok_detail = format!(
                    "{} up to revision {}, {}",
                    counted(summary.records, "record"),
                    summary.revision,
                    counted(summary.live_keys, "key")
                );
                let findings = [&checked.content, &checked.missing];
                let mut check = check_from_findings(CONTENT, &findings, ok_detail, start);
                if summary.live_keys == 0 {
                    check.warnings.push(NO_KEYS.into());
                }
                check
            }
        });
    }
    Some(checked)
}

fn check_from_findings(
    name: &'static str,
    findings: &[&Findings],
    ok_detail: String,
    since: Instant,
) -> VerifyCheck {
    let errors: u64 = findings.iter().map(|findings| findings.errors()).sum();
    let detail = if errors == 0 {
        ok_detail
    } else {
        counted(errors, "error")
    };
    let mut check = VerifyCheck::new(name, Some(errors == 0), detail, since);
    let texts = |severity| {
        let all = findings
            .iter()
            .flat_map(|findings| findings.with_severity(severity));
        all.map(Finding::to_string).collect::<Vec<_>>()
    };
    check.errors = texts(Severity::Error);
    check.warnings = texts(Severity::Warning);
    check
}

async fn check_member(
    data: &LengthLimitedFile<'_>,
    summary: &ContentSummary,
    connection: &ConnectionConfig,
    monitor: &dyn ProgressMonitor,
    start: Instant,
) -> VerifyCheck {
    let request = async {
        let member = MemberClient::connect(connection)
            .await
            .map_err(|error| hashkv_comparison::MemberHashKvError(error.to_string()))?;
        hashkv_comparison::fetch_member_hash(&member, summary).await
    };
    let member_hash = match request.await {
        Ok(member_hash) => member_hash,
        Err(reason) => {
            return VerifyCheck::new(MEMBER, None, format!("cannot compare: {reason}"), start);
        }
    };
    let total_bytes = etcd_file::ReadAt::size_bytes(data).unwrap_or_default();
    monitor.step(MEMBER, total_bytes);
    let compared = hashkv_comparison::compare(data, summary, &member_hash, &mut |bytes| {
        monitor.advance(bytes)
    });
    let compacted = match member_hash.compact_revision {
        ..0 => "never compacted".into(),
        revision => format!("compact revision {revision}"),
    };
    let at = format!(
        "at revision {} ({compacted}, member {:x})",
        summary.current_revision, member_hash.member_id
    );
    let (ok, detail) = match compared {
        HashKvComparison::Equal(snapshot_hash) => (
            Some(true),
            format!("HashKV {snapshot_hash:08x} matches {at}"),
        ),
        HashKvComparison::Differs(snapshot_hash) => {
            let expected = member_hash.hash;
            let detail =
                format!("HashKV mismatch: found {snapshot_hash:08x}, expected {expected:08x} {at}");
            (Some(false), detail)
        }
        HashKvComparison::Impossible(problem) => (None, problem),
    };
    VerifyCheck::new(MEMBER, ok, detail, start)
}

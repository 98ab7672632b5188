//! Sends and receives a backup as a tar archive of its directory, metadata first.
//!
//! The receiver accepts only the files that the metadata lists. The backup gets its final name once
//! it is complete and verified again.

use super::error::TransferError;
use crate::directory::file_names::METADATA_FILE;
use crate::directory::parse_backup_time;
use crate::directory::{MAX_METADATA_BYTES, Repository, RepositoryEntry, StagingDir, StoredBackup};
use crate::directory::{UNKNOWN_REPOSITORY, describe_imported};
use crate::transfer::incoming::IncomingBackup;
use crate::verify::checksums::HashingWriter;
use disk::direct_read::UncachedFile;
use disk::durable_file;
use disk::progress::ProgressMonitor;
use disk::regular_file::read_small;
use os::path::escapes_dir;
use policy::metadata::BackupMetadata;
use std::io::{self, Read, Write};
use std::path::Path;

const FILE_MODE: u32 = 0o600;
const MAX_FILES: usize = 32;

/// Writes the named backup, or else the newest verified one, as a tar archive. The backup may
/// safely be removed during the transfer.
pub fn send_backup(
    repository: &Repository,
    name: Option<&str>,
    out: impl Write,
) -> Result<(), TransferError> {
    // Unlike `select_backup`, this also accepts the copies that make up a volume.
    let backup = choose(repository, name, |entry| entry.is_secondary)?;
    let send_error = |source| TransferError::Send {
        name: backup.name().into(),
        source,
    };
    let mut files = Vec::new();
    for file in backup.files() {
        files.push((file, UncachedFile::open(&backup.path(file))?));
    }
    let mut tar = tar::Builder::new(out);
    for (file, opened) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(opened.size_bytes);
        header.set_mode(FILE_MODE);
        header.set_mtime(u64::try_from(backup.record.finished_at.as_second()).unwrap_or_default());
        let path = format!("{}/{file}", backup.name());
        // Bypass the page cache, as a backup run does: etcd shares the disk, and its files must
        // stay cached.
        tar.append_data(&mut header, path, opened.into_reader())
            .map_err(send_error)?;
    }
    let mut out = tar.into_inner().map_err(send_error)?;
    out.flush().map_err(send_error)
}

/// Returns the named backup, or else the newest verified one that is not imported.
pub fn select_backup(
    repository: &Repository,
    name: Option<&str>,
) -> Result<StoredBackup, TransferError> {
    choose(repository, name, RepositoryEntry::is_imported)
}

fn choose(
    repository: &Repository,
    name: Option<&str>,
    is_skipped: fn(&RepositoryEntry) -> bool,
) -> Result<StoredBackup, TransferError> {
    let entries = repository.entries()?;
    let is_match = |entry: &&RepositoryEntry| match (name, entry.candidate()) {
        (Some(name), Some(candidate)) => candidate.name == name,
        (None, Some(candidate)) => candidate.verified && !is_skipped(entry),
        (_, None) => false,
    };
    let found = entries.iter().find(is_match);
    if let Some(backup) = found.and_then(RepositoryEntry::backup) {
        return Ok(backup.clone());
    }
    let root = repository.root().to_path_buf();
    let Some(name) = name else {
        // If the ID is unreadable, that is why the backups appear to be imported.
        repository.has_identity()?;
        return Err(match describe_imported(&entries) {
            Some(imported) => TransferError::OnlyImported { root, imported },
            None => TransferError::NoneVerified { root },
        });
    };
    let backups = entries.iter().filter(|entry| entry.metadata().is_some());
    let available: Vec<_> = backups.map(|entry| entry.name.as_str()).collect();
    Err(TransferError::NoBackup {
        root,
        name: name.into(),
        available: if available.is_empty() {
            "none".into()
        } else {
            available.join(", ")
        },
    })
}

/// Receives a backup into a staging directory under `dir`. Leaves nothing behind on failure.
pub fn receive_backup(
    input: impl Read,
    dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<IncomingBackup, TransferError> {
    let broken = |error: io::Error| TransferError::Broken(error.to_string());
    let mut tar = tar::Archive::new(input);
    // Raw entries: otherwise `tar` reads a long name into memory, whatever its claimed length.
    let mut entries = tar.entries().map_err(broken)?.raw(true);
    let first = entries.next().transpose().map_err(broken)?;
    let mut first = first.ok_or_else(|| TransferError::Truncated("no data was received".into()))?;
    let (name, file) = parse_entry_path(&first)?;
    if file != METADATA_FILE || parse_backup_time(&name).is_none() {
        return Err(TransferError::Broken(format!(
            "expected {METADATA_FILE} as the first file, found {name:?}/{file:?}"
        )));
    }
    if first.size() > MAX_METADATA_BYTES {
        return Err(TransferError::Broken(format!(
            "{METADATA_FILE} is too large: {} bytes (limit {MAX_METADATA_BYTES})",
            first.size()
        )));
    }
    let mut json = Vec::new();
    first.read_to_end(&mut json).map_err(broken)?;
    let record = BackupMetadata::from_json(&json)
        .map_err(|error| TransferError::Broken(format!("{METADATA_FILE}: {error}")))?;
    if record.sha256.len() > MAX_FILES {
        return Err(TransferError::Broken(format!(
            "{METADATA_FILE} lists too many files: {} (limit {MAX_FILES})",
            record.sha256.len()
        )));
    }
    let mut missing = record.sha256.clone();
    let mut incoming = IncomingBackup::begin(dir, &name, record)?;
    if incoming.record.repository_id.is_some() {
        incoming.write(METADATA_FILE, |path| durable_file::write(path, &json))?;
    } else {
        // Older versions wrote no repository ID. Without one, the backup could pass as local.
        incoming.record.repository_id = Some(UNKNOWN_REPOSITORY.into());
        incoming.write_metadata()?;
    }
    for entry in entries {
        let mut entry = entry.map_err(|error| match error.kind() {
            // The `tar` crate returns these for a truncated header.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::Other => {
                TransferError::Truncated(error.to_string())
            }
            _ => broken(error),
        })?;
        let (name, file) = parse_entry_path(&entry)?;
        let expected = missing.remove(&file).filter(|_| name == incoming.name());
        let Some(expected) = expected else {
            return Err(TransferError::Broken(format!(
                "{name}/{file} does not belong to backup {}",
                incoming.name()
            )));
        };
        incoming.ensure_space_for(&file, entry.size())?;
        monitor.step("copying", entry.size());
        let size_bytes = entry.size();
        let mut hashed = HashingWriter::new(io::sink());
        let bytes = incoming.copy(&file, &mut entry, &mut hashed, monitor)?;
        if bytes < size_bytes {
            return Err(TransferError::Truncated(format!(
                "{file} ended after {bytes} of {size_bytes} bytes"
            )));
        }
        let found = hashed.hex();
        if found != expected {
            return Err(TransferError::Broken(format!(
                "{file}: SHA-256 mismatch: found {found}, expected {expected}"
            )));
        }
    }
    match missing.keys().next() {
        Some(file) => Err(TransferError::Truncated(format!(
            "the stream ended before {file} was received"
        ))),
        None => Ok(incoming),
    }
}

/// Copies the backup that `staging` names from a local repository. The content is checked against
/// the metadata later, during verification.
pub(crate) fn copy_from_repository(
    repository: &Repository,
    staging: StagingDir,
    monitor: &dyn ProgressMonitor,
) -> Result<IncomingBackup, TransferError> {
    let backup = select_backup(repository, Some(staging.name()))?;
    // Open all files first, because the backup may be removed during the copy.
    let mut files = Vec::new();
    for file in backup.record.sha256.keys() {
        files.push((file, UncachedFile::open(&backup.path(file))?));
    }
    let broken = |error: String| TransferError::Broken(format!("{METADATA_FILE}: {error}"));
    let json = read_small(&backup.path(METADATA_FILE), MAX_METADATA_BYTES)
        .map_err(|error| broken(error.to_string()))?;
    let incoming = IncomingBackup {
        record: BackupMetadata::from_json(&json).map_err(|error| broken(error.to_string()))?,
        staging,
    };
    incoming.write(METADATA_FILE, |path| durable_file::write(path, &json))?;
    for (file, opened) in files {
        incoming.ensure_space_for(file, opened.size_bytes)?;
        monitor.step("copying", opened.size_bytes);
        // Do not let the kernel share the blocks: one disk error would corrupt both copies.
        incoming.copy(file, &mut opened.into_reader(), &mut io::sink(), monitor)?;
    }
    Ok(incoming)
}

/// Splits an entry's path into the backup name and the file name, and rejects any other path.
fn parse_entry_path(entry: &tar::Entry<'_, impl Read>) -> Result<(String, String), TransferError> {
    let bytes = entry.path_bytes();
    let path = String::from_utf8_lossy(&bytes).into_owned();
    match path.split_once('/') {
        Some((name, file))
            if entry.header().entry_type().is_file()
                && !name.starts_with('.')
                && !file.is_empty()
                && !file.starts_with('.')
                && !escapes_dir(file) =>
        {
            Ok((name.into(), file.into()))
        }
        _ => Err(TransferError::Broken(format!(
            "{path:?} is not a valid backup file"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use disk::progress::NoopMonitor;
    use ring::digest::{SHA256, digest};
    use serde_json::{Value, json};
    use text::display::hex;

    const NAME: &str = "2026-11-22_031500";
    const RECORD: &str = include_str!("../../../policy/tests/records/version-1.json");

    fn files() -> Vec<(String, Vec<u8>)> {
        vec![
            (format!("snapshot_{NAME}.db"), vec![7; 5000]),
            ("blocks".into(), b"hashes".to_vec()),
        ]
    }

    fn record(files: &[(String, Vec<u8>)]) -> Vec<u8> {
        let mut record: Value = serde_json::from_str(RECORD).unwrap();
        let digests = files
            .iter()
            .map(|(name, bytes)| (name.clone(), json!(hex(digest(&SHA256, bytes).as_ref()))));
        record["sha256"] = Value::Object(digests.collect());
        serde_json::to_vec(&record).unwrap()
    }

    fn archive(files: &[(String, Vec<u8>)]) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, bytes) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            // An invalid path can only be written directly into the header.
            let place = header.as_gnu_mut().unwrap();
            place.name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_cksum();
            tar.append(&header, bytes.as_slice()).unwrap();
        }
        tar.into_inner().unwrap()
    }

    fn sent(files: &[(String, Vec<u8>)]) -> Vec<(String, Vec<u8>)> {
        let record = (METADATA_FILE.to_string(), record(files));
        std::iter::once(record)
            .chain(files.iter().cloned())
            .map(|(file, bytes)| (format!("{NAME}/{file}"), bytes))
            .collect()
    }

    fn assert_rejected(bytes: &[u8], why: &str) {
        let dir = tempfile::tempdir().unwrap();
        let Err(error) = receive_backup(bytes, dir.path(), &NoopMonitor) else {
            panic!("it was taken, and should not be: {why}");
        };
        assert!(error.to_string().contains(why), "{error}: expected {why}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{why}");
    }

    #[test]
    fn receives_files_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let incoming =
            receive_backup(&*archive(&sent(&files())), dir.path(), &NoopMonitor).unwrap();
        assert_eq!(incoming.name(), NAME);
        for (file, bytes) in files() {
            assert_eq!(std::fs::read(incoming.staging.path(&file)).unwrap(), bytes);
        }
        // Dropping an unverified backup removes it.
        drop(incoming);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn rejects_stream_truncated_at_any_offset() {
        let whole = archive(&sent(&files()));
        // After the last file there are only zeros, so nothing is lost without them.
        let needed = whole.len() - 2 * 512;
        let last_padding = 512 - 6;
        for end in (0..needed - last_padding).step_by(61) {
            assert_rejected(&whole[..end], "the received backup is");
        }
    }

    #[test]
    fn truncation_is_not_reported_as_digest_mismatch() {
        let whole = archive(&sent(&files()));
        // Cut the stream in the middle of the snapshot, which follows the metadata.
        let head = whole.len() - archive(&sent(&files())[1..]).len() + 512;
        let dir = tempfile::tempdir().unwrap();
        let taken = receive_backup(&whole[..head + 1000], dir.path(), &NoopMonitor);
        let Err(TransferError::Truncated(problem)) = taken else {
            panic!("{:?}", taken.err());
        };
        let expected = format!("snapshot_{NAME}.db ended after 1000 of 5000 bytes");
        assert_eq!(problem, expected);
    }

    #[test]
    fn accepts_only_files_listed_in_metadata() {
        let mut more = sent(&files());
        more.push((format!("{NAME}/more"), Vec::new()));
        assert_rejected(&archive(&more), "more does not belong");
        let mut elsewhere = sent(&files());
        elsewhere[2].0 = "2026-11-22_031501/blocks".into();
        assert_rejected(&archive(&elsewhere), "does not belong");
        for path in [
            "../blocks",
            "/etc/passwd",
            "a/../b",
            "x",
            ".x/y",
            "x/.y",
            "x/",
        ] {
            let mut all = sent(&files());
            all[1].0 = path.into();
            assert_rejected(&archive(&all), "is not a valid backup file");
        }
        let mut twice = sent(&files());
        twice.push(twice[2].clone());
        assert_rejected(&archive(&twice), "does not belong");
        let mut without = sent(&files());
        without.pop();
        assert_rejected(&archive(&without), "the stream ended before blocks");
        let mut other = sent(&files());
        other[2].1[0] ^= 1;
        assert_rejected(&archive(&other), "SHA-256 mismatch");
        let first = sent(&files()).split_off(1);
        assert_rejected(&archive(&first), "expected backup.json as the first file");
        let mut named = sent(&files());
        named[0].0 = "somewhere/backup.json".into();
        assert_rejected(&archive(&named), "expected backup.json as the first file");
        let mut large = sent(&files());
        large[0].1 = vec![b' '; (MAX_METADATA_BYTES + 1) as usize];
        assert_rejected(&archive(&large), "backup.json is too large");
        assert_rejected(b"no archive at all", "the received backup is");
    }

    #[test]
    fn bit_flip_is_rejected_or_harmless() {
        let whole = archive(&sent(&files()));
        for at in (0..whole.len()).step_by(19) {
            let mut changed = whole.clone();
            changed[at] ^= 1 << (at % 8);
            let dir = tempfile::tempdir().unwrap();
            let Ok(incoming) = receive_backup(&*changed, dir.path(), &NoopMonitor) else {
                assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
                continue;
            };
            for (file, bytes) in files() {
                assert_eq!(std::fs::read(incoming.staging.path(&file)).unwrap(), bytes);
            }
        }
    }

    #[test]
    fn rejects_long_name_without_reading_it() {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::GNULongName);
        header.set_path("././@LongLink").unwrap();
        header.set_size(1 << 40);
        header.set_cksum();
        let name = header.as_bytes().chain(std::io::repeat(b'x'));
        let dir = tempfile::tempdir().unwrap();
        let Err(error) = receive_backup(name, dir.path(), &NoopMonitor) else {
            panic!("a name of a terabyte was taken");
        };
        assert!(
            error.to_string().contains("is not a valid backup file"),
            "{error}"
        );
    }

    #[test]
    fn does_not_overwrite_existing_backup() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(NAME)).unwrap();
        let taken = receive_backup(&*archive(&sent(&files())), dir.path(), &NoopMonitor);
        assert!(matches!(taken, Err(TransferError::AlreadyExists { .. })));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

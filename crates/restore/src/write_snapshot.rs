//! Writes a standalone snapshot with a bumped revision or at a recovery point, for other tools.

use super::error::RestoreError;
use super::plan::ensure_space;
use super::rewrite_database::{rewrite_pages, write_rewritten_pages};
use super::settings::ObservedRevisionSources;
use super::source::RestoreSource;
use crate::copy_database::clone_or_copy;
use crate::highest_seen_revision::choose_bump_target;
use crate::new_cluster::origin::PlannedOrigin;
use crate::new_cluster::revision_bump::{BumpedRevision, RevisionBump};
use crate::point_in_time::roll_database::move_to_recovery_point;
use crate::verify::{VerificationMethod, verify_against_source};
use disk::durable_file;
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use disk::scratch_file;
use etcd_file::LengthLimitedFile;
use etcd_file::new_cluster::NewClusterOptions;
use etcd_file::snapshot_trailer::sha256;
use jiff::Timestamp;
use repository::directory::Repository;
use serde::Serialize;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

#[derive(Debug, Clone, Serialize)]
pub struct StandaloneSnapshot {
    #[serde(serialize_with = "serialize_path_lossy")]
    pub snapshot: PathBuf,
    /// The initial revision of a cluster restored from this snapshot.
    pub revision: i64,
    /// How the source was verified.
    pub proof: VerificationMethod,
    pub size_bytes: u64,
}

/// Serializes a path lossily, because JSON strings must be UTF-8.
fn serialize_path_lossy<S: serde::Serializer>(path: &Path, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&path.display())
}

/// Writes a complete snapshot of `source` at its recovery point, optionally with a revision bump.
/// Any tool can restore it without extra flags, and a bump makes watching clients relist. If `out`
/// is a directory, the file is named after the revision.
pub fn write_standalone_snapshot(
    source: &RestoreSource,
    out: &Path,
    bump: RevisionBump,
    sources: &ObservedRevisionSources,
    skip_hash_check: bool,
    now: Timestamp,
    monitor: &dyn ProgressMonitor,
) -> Result<(StandaloneSnapshot, Option<BumpedRevision>), RestoreError> {
    if source.trailer.is_none() && !skip_hash_check {
        return Err(RestoreError::NoTrailer {
            path: source.path.clone(),
        });
    }
    let dir = match out.parent() {
        _ if out.is_dir() => out,
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    let entries = Repository::open(dir).and_then(|repository| repository.entries());
    if entries.is_ok_and(|entries| entries.iter().any(|entry| entry.backup().is_some())) {
        return Err(RestoreError::InRepository { path: dir.into() });
    }
    ensure_space(dir, source.file.size_bytes())?;
    let info = source.facts()?;
    let target = choose_bump_target(bump, &info, sources, now)?;
    let revision = target
        .as_ref()
        .map_or(info.current_revision, |target| target.revision);
    let out = if out.is_dir() {
        out.join(format!("snapshot-from-revision-{revision}.db"))
    } else {
        out.into()
    };
    if out.symlink_metadata().is_ok() {
        return Err(RestoreError::FileExists { path: out });
    }
    let mut name = out.as_os_str().to_owned();
    name.push(".partial");
    let partial = Path::new(&name);
    // A killed process may have left a partial file.
    let _ = durable_file::remove_file(partial);
    let created = || -> Result<_, RestoreError> {
        let copy = clone_or_copy(source, partial, monitor)?;
        let reader = copy.open_reader(source)?;
        let file = &copy.file;
        let verification = verify_against_source(source, &reader, skip_hash_check, dir, monitor)?;
        // Each member may create its own copy of the file, so the record is normally reproducible.
        // But a platform's script takes one file, and without a bump, nothing else would tell a
        // second attempt from the first.
        let mut seed = source.trailer.unwrap_or_default().to_vec();
        if source.replaces_parent && target.is_none() && sources.data_dir.is_none() {
            seed.extend(now.as_nanosecond().to_be_bytes());
        }
        let origin = PlannedOrigin {
            source: &info,
            first_backup: source.first_backup(),
            seed: &seed,
            cluster_id: None,
            start_revision: revision,
            replaces_parent: source.replaces_parent,
        };
        let changes = NewClusterOptions {
            origin: Some(origin.into_record()),
            members: None,
            revision: target.as_ref().map(|target| target.revision),
        };
        let moved = move_to_recovery_point(source, &copy, dir, monitor)?;
        let data = match &moved {
            Some((file, bytes)) => LengthLimitedFile::new(file, *bytes),
            None => LengthLimitedFile::new(&reader.file, source.data_bytes),
        };
        let rewritten = rewrite_pages(&source.path, &data, &info, &changes)?;
        write_rewritten_pages(file, partial, &rewritten)?;
        let failed = || RestoreError::io("write", partial);
        let written = RegularFile::open(partial)?;
        monitor.step("trailer", rewritten.new_bytes);
        let digest = sha256(&written, rewritten.new_bytes, &mut |bytes| {
            monitor.advance(bytes)
        })
        .map_err(|failure| RestoreError::from_failure(partial, failure))?;
        durable_file::write_at(file, &digest, rewritten.new_bytes).map_err(failed())?;
        durable_file::sync(file).map_err(failed())?;
        durable_file::rename(partial, &out)
            .and_then(|()| durable_file::sync_dir(dir))
            .map_err(RestoreError::io("publish", &out))?;
        Ok(StandaloneSnapshot {
            snapshot: out.clone(),
            revision,
            proof: verification,
            size_bytes: rewritten.new_bytes + digest.len() as u64,
        })
    };
    let created = created().inspect_err(|_| {
        let _ = durable_file::remove_file(partial);
    });
    Ok((created?, target))
}

/// A snapshot file that is removed on drop.
pub struct TemporarySnapshot {
    pub path: PathBuf,
    _dir: TempDir,
}

/// Writes a snapshot of `source` at its recovery point into a temporary directory.
pub fn temporary_snapshot(
    source: &RestoreSource,
    monitor: &dyn ProgressMonitor,
) -> Result<TemporarySnapshot, RestoreError> {
    let parent = scratch_file::dir();
    let dir = TempDir::with_prefix_in("etcd-lifeboat-", &parent);
    let dir = dir.map_err(RestoreError::io("create a directory in", &parent))?;
    let no_sources = ObservedRevisionSources::default();
    let now = Timestamp::UNIX_EPOCH;
    let (created, _) = write_standalone_snapshot(
        source,
        dir.path(),
        RevisionBump::None,
        &no_sources,
        false,
        now,
        monitor,
    )?;
    Ok(TemporarySnapshot {
        path: created.snapshot,
        _dir: dir,
    })
}

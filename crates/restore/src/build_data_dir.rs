//! Builds a data directory in `member.new` and publishes it with a single rename.

use super::error::RestoreError;
use super::plan::RestorePlan;
use super::rewrite_database::{rewrite_pages, write_rewritten_pages};
use super::settings::RestoreSettings;
use crate::copy_database::{CopyMethod, clone_or_copy};
use crate::metadata_and_cleanup::{
    CompletedRestore, MEMBER, MEMBER_NEW, RESTORE_METADATA_FILE, RestoreMetadata, check_empty,
    files_in, staged_segment_path,
};
use crate::point_in_time::roll_database::move_to_recovery_point;
use crate::verify::{VerificationMethod, verify_against_source};
use disk::durable_file;
use disk::progress::ProgressMonitor;
use etcd_file::LengthLimitedFile;
use etcd_file::new_cluster::NewClusterOptions;
use etcd_file::raft::{WalWriter, snapshot_file};
use jiff::Timestamp;
use serde::Serialize;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

/// The result of a successful restore.
#[derive(Debug, Clone, Serialize)]
pub struct RestoreOutcome {
    /// How the data was verified.
    pub proof: VerificationMethod,
    /// How the database was cloned or copied.
    pub placed: CopyMethod,
    /// Total size of the pages that were rewritten.
    pub rewritten_bytes: u64,
    /// A note on who owns the data directory and how to change that. `None` if none is needed.
    pub owner: Option<String>,
}

/// Creates the data directory that `plan` describes.
pub fn restore(
    plan: &RestorePlan,
    now: Timestamp,
    monitor: &dyn ProgressMonitor,
) -> Result<RestoreOutcome, RestoreError> {
    let settings = &plan.settings;
    let builder = DataDirBuilder::prepare(settings)?;
    let built = builder.build(plan, now, monitor);
    let published = built.and_then(|restored| builder.publish().map(|()| restored));
    published.inspect_err(|_| builder.discard())
}

/// A data directory under construction.
struct DataDirBuilder {
    data_dir: PathBuf,
    member_new: PathBuf,
    /// A separate WAL directory, which the same rename cannot publish. Its segment stays empty
    /// until the last step, and etcd does not start with an empty segment.
    wal_dir: Option<PathBuf>,
    /// Identifies this restore, so that its leftovers can be recognized after a crash.
    id: String,
    /// True if this restore created the data directory.
    is_created: bool,
    /// True if the separate WAL directory already existed, for example as the root of a volume.
    had_wal_dir: bool,
    /// Prevents two concurrent restores from building the same directory.
    _lock: File,
}

impl DataDirBuilder {
    /// Checks that the directory is empty, locks it, and removes the leftovers of a killed restore.
    fn prepare(settings: &RestoreSettings) -> Result<Self, RestoreError> {
        let wal_dir = settings.wal_dir.as_deref();
        check_empty(&settings.data_dir, wal_dir)?;
        let data_dir = settings.data_dir.clone();
        let is_created = data_dir.symlink_metadata().is_err();
        durable_file::create_parents(&data_dir)
            .and_then(|()| durable_file::create_dir_all(&data_dir))
            .map_err(RestoreError::io("create", &data_dir))?;
        let lock = File::open(&data_dir).map_err(RestoreError::io("open", &data_dir))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(RestoreError::Busy { path: data_dir }),
            Err(error) => return Err(RestoreError::io("lock", &data_dir)(error.into())),
        }
        // Another restore may have ended before the lock was taken.
        if let Some(leftover) = check_empty(&data_dir, wal_dir)? {
            leftover.remove()?;
        }
        Ok(DataDirBuilder {
            had_wal_dir: wal_dir.is_some_and(|dir| dir.symlink_metadata().is_ok()),
            member_new: data_dir.join(MEMBER_NEW),
            data_dir,
            wal_dir: settings.wal_dir.clone(),
            id: settings.id.clone(),
            is_created,
            _lock: lock,
        })
    }

    fn build(
        &self,
        plan: &RestorePlan,
        now: Timestamp,
        monitor: &dyn ProgressMonitor,
    ) -> Result<RestoreOutcome, RestoreError> {
        let settings = &plan.settings;
        let create_dir = |path: &Path| {
            durable_file::create_dir_all(path).map_err(RestoreError::io("create", path))
        };
        create_dir(&self.member_new)?;
        self.write_marker()?;
        let snap = self.member_new.join("snap");
        create_dir(&snap)?;
        let db = snap.join("db");
        let (source, staging) = (&plan.source, &self.member_new);
        let copy = clone_or_copy(source, &db, monitor)?;
        let reader = copy.open_reader(source)?;
        let skip_hash = settings.skip_hash_check;
        let verification = verify_against_source(source, &reader, skip_hash, staging, monitor)?;
        let changes = NewClusterOptions {
            members: Some(plan.members.clone()),
            origin: Some(plan.origin()),
            revision: plan.target.as_ref().map(|target| target.revision),
        };
        let moved = move_to_recovery_point(source, &copy, staging, monitor)?;
        let data = match &moved {
            Some((file, bytes)) => LengthLimitedFile::new(file, *bytes),
            None => LengthLimitedFile::new(&reader.file, source.data_bytes),
        };
        let rewritten = rewrite_pages(&source.path, &data, &plan.facts, &changes)?;
        let rewritten_bytes = (rewritten.pages.len() + rewritten.metas.len()) as u64;
        write_rewritten_pages(&copy.file, &db, &rewritten)?;
        let copy_method = copy.method;
        drop(reader);
        drop(copy);

        self.write_metadata(plan, now, copy_method)?;
        self.write_wal(plan)?;
        if plan.etcd_version.has_snapshot_file() {
            let (name, bytes) = snapshot_file(&plan.members);
            let path = snap.join(name);
            durable_file::write(&path, &bytes).map_err(RestoreError::io("write", &path))?;
        }
        durable_file::sync_dir(&snap).map_err(RestoreError::io("sync", &snap))?;
        self.inherit_owner(settings)?;
        let owner = match settings.revision_sources.data_dir {
            Some(_) => None,
            None => ownership_hint(&self.data_dir, settings.wal_dir.as_deref()),
        };
        Ok(RestoreOutcome {
            owner,
            proof: verification,
            placed: copy_method,
            rewritten_bytes,
        })
    }

    /// Writes preliminary metadata before anything else, to mark the directory as a restore's.
    fn write_marker(&self) -> Result<(), RestoreError> {
        let path = self.member_new.join(RESTORE_METADATA_FILE);
        let json = self.metadata_json(None);
        json.and_then(|json| durable_file::write(&path, &json))
            .and_then(|()| durable_file::sync_dir(&self.member_new))
            .map_err(RestoreError::io("write", &path))
    }

    fn metadata_json(&self, done: Option<CompletedRestore>) -> io::Result<Vec<u8>> {
        let record = RestoreMetadata {
            version: 1,
            id: self.id.clone(),
            wal_dir: self.wal_dir.clone(),
            had_wal_dir: self.had_wal_dir,
            done,
        };
        Ok(serde_json::to_vec_pretty(&record)?)
    }

    fn write_metadata(
        &self,
        plan: &RestorePlan,
        now: Timestamp,
        method: CopyMethod,
    ) -> Result<(), RestoreError> {
        let json = self.metadata_json(Some(CompletedRestore {
            restored_at: now,
            snapshot: plan.source.path.to_string_lossy().into_owned(),
            cluster_id: format!("{:x}", plan.cluster_id),
            member_id: format!("{:x}", plan.member_id),
            revision: plan.revision(),
            shares_blocks_with_snapshot: method == CopyMethod::Clone,
        }));
        let path = self.member_new.join(RESTORE_METADATA_FILE);
        json.and_then(|json| durable_file::replace(&path, &json))
            .map_err(RestoreError::io("write", &path))
    }

    fn write_wal(&self, plan: &RestorePlan) -> Result<(), RestoreError> {
        let bytes = WalWriter::new_cluster(&plan.members, plan.member_id, plan.cluster_id);
        let in_member = || self.member_new.join("wal");
        let dir = self.wal_dir.clone().unwrap_or_else(in_member);
        let file = match self.wal_dir {
            Some(_) => staged_segment_path(&dir, &self.id),
            None => dir.join(WalWriter::FILE_NAME),
        };
        durable_file::create_parents(&dir)
            .and_then(|()| durable_file::create_dir_all(&dir))
            .map_err(RestoreError::io("create", &dir))?;
        durable_file::write(&file, &bytes).map_err(RestoreError::io("write", &file))?;
        if self.wal_dir.is_some() {
            let empty = dir.join(WalWriter::FILE_NAME);
            durable_file::write(&empty, b"").map_err(RestoreError::io("write", &empty))?;
        }
        durable_file::sync_dir(&dir).map_err(RestoreError::io("sync", &dir))
    }

    /// Gives the new files to the owner of the existing or replaced directory, because etcd often
    /// runs as another user.
    fn inherit_owner(&self, settings: &RestoreSettings) -> Result<(), RestoreError> {
        let wal_dir = settings.wal_dir.as_deref();
        let existing = Some(self.data_dir.as_path()).filter(|_| !self.is_created);
        let existing = existing.or(settings.revision_sources.data_dir.as_deref());
        let Some(template) = existing.or(wal_dir.filter(|_| self.had_wal_dir)) else {
            return Ok(());
        };
        let owner = |path: &Path| {
            let owner = path.metadata().and_then(|file| os::fs::owner(&file));
            owner.map_err(RestoreError::io("read", path))
        };
        let (user, group) = owner(template)?;
        if (user, group) == owner(&self.member_new)? {
            return Ok(());
        }
        let mut created = vec![self.member_new.clone()];
        if let Some(dir) = wal_dir {
            created.extend(files_in(dir).map_err(RestoreError::io("list", dir))?);
        }
        for path in created {
            durable_file::set_owner_recursive(&path, user, group)
                .map_err(RestoreError::io("change the owner of", &path))?;
        }
        let dirs = [
            Some(self.data_dir.as_path()).filter(|_| self.is_created),
            wal_dir,
        ];
        for dir in dirs.into_iter().flatten() {
            durable_file::set_owner(dir, user, group)
                .map_err(RestoreError::io("change the owner of", dir))?;
        }
        Ok(())
    }

    fn publish(&self) -> Result<(), RestoreError> {
        let member = self.data_dir.join(MEMBER);
        // After the rename only a sync can fail. The data is then complete but may not survive a
        // power failure.
        let failed = |error| match self.member_new.symlink_metadata() {
            Ok(_) => RestoreError::io("publish", &member)(error),
            Err(_) => RestoreError::NotSynced {
                path: self.data_dir.clone(),
                source: error,
            },
        };
        durable_file::publish(&self.member_new, &member).map_err(failed)?;
        if let Some(dir) = &self.wal_dir {
            let segment = dir.join(WalWriter::FILE_NAME);
            let new = staged_segment_path(dir, &self.id);
            durable_file::rename(&new, &segment).map_err(RestoreError::io("publish", &segment))?;
            durable_file::sync_dir(dir).map_err(failed)?;
        }
        Ok(())
    }

    /// Removes the partial result on a best-effort basis. The next restore removes the rest.
    fn discard(&self) {
        if let Ok(Some(leftover)) = check_empty(&self.data_dir, self.wal_dir.as_deref()) {
            let _ = leftover.remove();
        }
        if self.is_created {
            // This succeeds only if the directory is empty.
            let _ = std::fs::remove_dir(&self.data_dir);
        }
    }
}

/// The maximum number of sibling directories to inspect.
const MAX_SIBLINGS: usize = 1000;

/// Returns a `chown` hint for a root-owned data directory, for use when etcd's user is unknown.
/// Returns `None` if another user owns the directory.
fn ownership_hint(data_dir: &Path, wal_dir: Option<&Path>) -> Option<String> {
    let (current_user, _) = os::fs::owner(&data_dir.symlink_metadata().ok()?).ok()?;
    if current_user != 0 {
        return None;
    }
    let dirs = [data_dir].into_iter().chain(wal_dir).map(Path::display);
    let chown = |owner: &str| ShellCommand::new("chown -R").arg(owner).args(dirs);
    Some(match find_non_root_neighbor(data_dir) {
        Some((other, (user, group))) => {
            format!(
                "root, but {} is owned by UID {user}. If etcd runs as that user, run `{}` before \
                 starting etcd",
                other.display(),
                chown(&format!("{user}:{group}"))
            )
        }
        None => format!(
            "root; if etcd runs as another user, run `{}` before starting etcd",
            chown("USER:")
        ),
    })
}

/// Finds a sibling data directory, or else the parent directory, that root does not own.
fn find_non_root_neighbor(data_dir: &Path) -> Option<(PathBuf, (u32, u32))> {
    let parent = data_dir.parent()?;
    let siblings = files_in(parent).unwrap_or_default().into_iter();
    let old = siblings
        .take(MAX_SIBLINGS)
        .filter(|path| path != data_dir && path.join(MEMBER).is_dir());
    old.chain([parent.to_path_buf()]).find_map(|path| {
        let (user, group) = os::fs::owner(&path.symlink_metadata().ok()?).ok()?;
        (user != 0).then_some((path, (user, group)))
    })
}

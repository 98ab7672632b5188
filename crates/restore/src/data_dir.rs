//! Builds a data directory in `member.new` and publishes it with a single rename.

use super::database::{changed, write};
use super::error::RestoreError;
use super::owner;
use super::plan::Plan;
use super::settings::RestoreSettings;
use crate::leftovers;
use crate::leftovers::{Done, MEMBER, MEMBER_NEW, RECORD, RestoreRecord, files_in, new_segment};
use crate::place_database::{Placing, place};
use crate::point_in_time::roll_forward::later;
use crate::verify::{Proof, prove};
use disk::durable_file;
use disk::progress::Monitor;
use etcd_file::Part;
use etcd_file::new_cluster::Changes;
use etcd_file::raft::{WalWriter, snapshot_file};
use jiff::Timestamp;
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use serde::Serialize;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The result of a successful restore.
#[derive(Debug, Clone, Serialize)]
pub struct Restored {
    /// How the data was verified.
    pub proof: Proof,
    /// How the database was cloned or copied.
    pub placed: Placing,
    /// Total size of the pages that were rewritten.
    pub rewritten_bytes: u64,
    /// A note on who owns the data directory and how to change that. `None` if none is needed.
    pub owner: Option<String>,
}

/// Creates the data directory that `plan` describes.
pub fn restore(
    plan: &Plan,
    now: Timestamp,
    monitor: &dyn Monitor,
) -> Result<Restored, RestoreError> {
    let settings = &plan.settings;
    let place = Place::prepare(settings)?;
    let built = place.build(plan, settings, now, monitor);
    match built.and_then(|restored| place.publish().map(|()| restored)) {
        Ok(restored) => Ok(restored),
        Err(error) => {
            place.discard(settings);
            Err(error)
        }
    }
}

/// A data directory under construction.
struct Place {
    data_dir: PathBuf,
    member_new: PathBuf,
    wal: Wal,
    /// Identifies this restore, so that its leftovers can be recognized after a crash.
    id: String,
    /// True if this restore created the data directory.
    is_created: bool,
    /// True if the separate WAL directory already existed, for example as the root of a volume.
    had_wal_dir: bool,
    /// Prevents two concurrent restores from building the same directory.
    _lock: File,
}

enum Wal {
    InMember,
    /// A separate directory, which the same rename cannot publish. Its segment stays empty until
    /// the last step, and etcd does not start with an empty segment.
    Apart(PathBuf),
}

impl Place {
    /// Checks that the directory is empty, locks it, and removes the leftovers of a killed restore.
    fn prepare(settings: &RestoreSettings) -> Result<Self, RestoreError> {
        leftovers::check(&settings.data_dir, settings.wal_dir.as_deref())?;
        let data_dir = settings.data_dir.clone();
        let is_created = data_dir.symlink_metadata().is_err();
        durable_file::create_parents(&data_dir)
            .and_then(|()| durable_file::create_dir_all(&data_dir))
            .map_err(RestoreError::io("create", &data_dir))?;
        let lock = File::open(&data_dir).map_err(RestoreError::io("open", &data_dir))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                return Err(RestoreError::Busy { path: data_dir });
            }
            Err(error) => return Err(RestoreError::io("lock", &data_dir)(error.into())),
        }
        // Another restore may have ended before the lock was taken.
        if let Some(left) = leftovers::check(&data_dir, settings.wal_dir.as_deref())? {
            left.remove()?;
        }
        let wal_dir = settings.wal_dir.as_deref();
        Ok(Place {
            had_wal_dir: wal_dir.is_some_and(|dir| dir.symlink_metadata().is_ok()),
            member_new: data_dir.join(MEMBER_NEW),
            data_dir,
            wal: match &settings.wal_dir {
                Some(dir) => Wal::Apart(dir.clone()),
                None => Wal::InMember,
            },
            id: settings.id.clone(),
            is_created,
            _lock: lock,
        })
    }

    fn build(
        &self,
        plan: &Plan,
        settings: &RestoreSettings,
        now: Timestamp,
        monitor: &dyn Monitor,
    ) -> Result<Restored, RestoreError> {
        let create_dir = |path: &Path| {
            durable_file::create_dir_all(path).map_err(RestoreError::io("create", path))
        };
        create_dir(&self.member_new)?;
        self.write_mark(settings)?;
        let snap = self.member_new.join("snap");
        create_dir(&snap)?;
        let db = snap.join("db");
        let placed = place(&plan.source, &db, monitor)?;
        let copied = placed.read(&plan.source, &db)?;
        let proof = prove(
            &plan.source,
            &copied,
            settings.skip_hash_check,
            &self.member_new,
            monitor,
        )?;
        let changes = Changes {
            members: Some(plan.members.clone()),
            revision: plan.target.as_ref().map(|target| target.revision),
        };
        let source = &plan.source;
        let file = (&placed.file, &*db);
        let later = later(source, &copied.file, file, &self.member_new, monitor)?;
        let data = match &later {
            Some(later) => later.data(),
            None => Part::first(&copied.file, source.data_bytes),
        };
        let rewritten = changed(&source.path, &data, &plan.facts, &changes)?;
        let rewritten_bytes = (rewritten.pages.len() + rewritten.metas.len()) as u64;
        write(&placed.file, &db, &rewritten)?;
        let placing = placed.placing;
        drop((copied, placed));

        self.write_record(plan, settings, now, placing)?;
        self.write_wal(plan)?;
        if plan.etcd_version.has_snapshot_file() {
            let (name, bytes) = snapshot_file(&plan.members);
            let path = snap.join(name);
            durable_file::write(&path, &bytes).map_err(RestoreError::io("write", &path))?;
        }
        durable_file::sync_dir(&snap).map_err(RestoreError::io("sync", &snap))?;
        self.give_to_owner(settings)?;
        let owner = match settings.witnesses.data_dir {
            Some(_) => None,
            None => owner::to_change(&self.data_dir, settings.wal_dir.as_deref()),
        };
        Ok(Restored {
            owner,
            proof,
            placed: placing,
            rewritten_bytes,
        })
    }

    /// Writes preliminary metadata before anything else, to mark the directory as a restore's.
    fn write_mark(&self, settings: &RestoreSettings) -> Result<(), RestoreError> {
        let mark = RestoreRecord {
            version: 1,
            id: self.id.clone(),
            wal_dir: settings.wal_dir.clone(),
            had_wal_dir: self.had_wal_dir,
            done: None,
        };
        let path = self.member_new.join(RECORD);
        let json = serde_json::to_vec_pretty(&mark).map_err(io::Error::from);
        json.and_then(|json| durable_file::write(&path, &json))
            .and_then(|()| durable_file::sync_dir(&self.member_new))
            .map_err(RestoreError::io("write", &path))
    }

    fn write_record(
        &self,
        plan: &Plan,
        settings: &RestoreSettings,
        now: Timestamp,
        placed: Placing,
    ) -> Result<(), RestoreError> {
        let record = RestoreRecord {
            version: 1,
            id: self.id.clone(),
            wal_dir: settings.wal_dir.clone(),
            had_wal_dir: self.had_wal_dir,
            done: Some(Done {
                restored_at: now,
                snapshot: plan.source.path.to_string_lossy().into_owned(),
                cluster_id: format!("{:x}", plan.cluster_id),
                member_id: format!("{:x}", plan.member_id),
                revision: plan.revision(),
                shares_blocks_with_snapshot: placed == Placing::Clone,
            }),
        };
        let path = self.member_new.join(RECORD);
        let json = serde_json::to_vec_pretty(&record).map_err(io::Error::from);
        json.and_then(|json| durable_file::replace(&path, &json))
            .map_err(RestoreError::io("write", &path))
    }

    fn write_wal(&self, plan: &Plan) -> Result<(), RestoreError> {
        let bytes = WalWriter::new_cluster(&plan.members, plan.member_id, plan.cluster_id);
        let (dir, file, is_apart) = match &self.wal {
            Wal::InMember => {
                let dir = self.member_new.join("wal");
                let file = dir.join(WalWriter::FILE);
                (dir, file, false)
            }
            Wal::Apart(dir) => (dir.clone(), new_segment(dir, &self.id), true),
        };
        durable_file::create_parents(&dir)
            .and_then(|()| durable_file::create_dir_all(&dir))
            .map_err(RestoreError::io("create", &dir))?;
        durable_file::write(&file, &bytes).map_err(RestoreError::io("write", &file))?;
        if is_apart {
            let empty = dir.join(WalWriter::FILE);
            durable_file::write(&empty, b"").map_err(RestoreError::io("write", &empty))?;
        }
        durable_file::sync_dir(&dir).map_err(RestoreError::io("sync", &dir))
    }

    /// Gives the new files to the owner of the existing or replaced directory, because etcd often
    /// runs as another user.
    fn give_to_owner(&self, settings: &RestoreSettings) -> Result<(), RestoreError> {
        let wal_dir = settings.wal_dir.as_deref();
        let existing = Some(self.data_dir.as_path()).filter(|_| !self.is_created);
        let existing = existing.or(settings.witnesses.data_dir.as_deref());
        let Some(like) = existing.or(wal_dir.filter(|_| self.had_wal_dir)) else {
            return Ok(());
        };
        let owner = std::fs::metadata(like).map_err(RestoreError::io("read", like))?;
        let own = std::fs::metadata(&self.member_new)
            .map_err(RestoreError::io("read", &self.member_new))?;
        let (user, group) = (owner.uid(), owner.gid());
        if (user, group) == (own.uid(), own.gid()) {
            return Ok(());
        }
        let mut made = vec![self.member_new.clone()];
        if let Some(dir) = wal_dir {
            made.extend(files_in(dir).map_err(RestoreError::io("list", dir))?);
        }
        for path in made {
            durable_file::give_to(&path, user, group)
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
        if let Wal::Apart(dir) = &self.wal {
            let segment = dir.join(WalWriter::FILE);
            let new = new_segment(dir, &self.id);
            durable_file::rename(&new, &segment).map_err(RestoreError::io("publish", &segment))?;
            durable_file::sync_dir(dir).map_err(failed)?;
        }
        Ok(())
    }

    /// Removes the partial result on a best-effort basis. The next restore removes the rest.
    fn discard(&self, settings: &RestoreSettings) {
        if let Ok(Some(left)) = leftovers::check(&self.data_dir, settings.wal_dir.as_deref()) {
            let _ = left.remove();
        }
        if self.is_created {
            // This succeeds only if the directory is empty.
            let _ = std::fs::remove_dir(&self.data_dir);
        }
    }
}

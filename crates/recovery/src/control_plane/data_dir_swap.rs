//! Swaps a member's directories. The old member is moved aside within the data directory, which is
//! often a mount point, and the new one takes its place.

use super::error::ControlPlaneError;
use crate::journal::WORK_DIR_PREFIX;
use disk::durable_file;
use restore::RESTORE_METADATA_FILE;
use std::io;
use std::path::{Path, PathBuf};

const MEMBER: &str = "member";
/// The name prefix of directories with abandoned members. They are never removed.
const ABANDONED_PREFIX: &str = "given-up";
/// The prefix used by earlier releases, which remove such a directory before creating another.
const LEGACY_ABANDONED_PREFIX: &str = "abandoned";

#[derive(Debug, Clone)]
pub(crate) struct MemberDirs {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    work_dir: PathBuf,
    /// The working directory for the WAL, if the WAL is outside the data directory.
    log_work_dir: Option<PathBuf>,
}

impl MemberDirs {
    /// `work_dir_name` names the operation's working directory inside the data directory.
    ///
    /// The WAL's working directory is a sibling of the WAL directory, because an empty member
    /// clears the latter when it creates its WAL (etcd-io/etcd: `server/storage/wal/wal.go`). It is
    /// inside only if the WAL directory is a mount point, where an empty member cannot start
    /// anyway.
    pub(crate) fn new(data_dir: &Path, wal_dir: Option<&Path>, work_dir_name: &str) -> Self {
        MemberDirs {
            data_dir: data_dir.into(),
            wal_dir: wal_dir.map(Path::to_path_buf),
            work_dir: data_dir.join(work_dir_name),
            log_work_dir: wal_dir.map(|wal_dir| wal_work_dir(wal_dir, work_dir_name)),
        }
    }

    pub(crate) fn old_data_dir(&self) -> PathBuf {
        self.work_dir.join("old")
    }

    /// Returns where the old member's WAL is moved to, if it has a separate directory.
    pub(crate) fn old_wal_dir(&self) -> Option<PathBuf> {
        Some(self.log_work_dir.as_ref()?.join("old"))
    }

    pub(crate) fn new_data_dir(&self) -> PathBuf {
        self.work_dir.join("new")
    }

    /// Returns where the new member's WAL is built, if it has a separate directory.
    pub(crate) fn new_wal_dir(&self) -> Option<PathBuf> {
        Some(self.log_work_dir.as_ref()?.join("new"))
    }

    /// Returns the scratch directory for replaying the old member's WAL.
    pub(crate) fn replay_dir(&self) -> PathBuf {
        self.work_dir.join("replay")
    }

    /// Returns the path of the saved copy of the node's etcd binary.
    pub(crate) fn saved_etcd_binary(&self) -> PathBuf {
        self.work_dir.join("etcd")
    }

    pub(crate) fn is_old_moved_aside(&self) -> bool {
        exists(&self.old_data_dir().join(MEMBER))
    }

    /// Returns whether the old member still exists, aside or in place. See
    /// [`MemberDirs::discard_new`] for `may_be_placed`.
    pub(crate) fn has_old_member(&self, may_be_placed: bool) -> bool {
        self.is_old_moved_aside() || self.has_member() && !(may_be_placed && self.is_new_placed())
    }

    /// Returns whether the new member is in place. A rollback removes the build directory before it
    /// moves the old member back, so the two cannot be confused.
    fn is_new_placed(&self) -> bool {
        let new_dir = self.new_data_dir();
        has_restore_metadata(&self.data_dir.join(MEMBER))
            && exists(&new_dir)
            && !exists(&new_dir.join(MEMBER))
    }

    pub(crate) fn has_member(&self) -> bool {
        exists(&self.data_dir.join(MEMBER))
    }

    /// Gives the new member the owner (etcd's user) and `SELinux` label of the data directory.
    pub(crate) fn apply_owner_and_label(&self) -> Result<(), ControlPlaneError> {
        let data_dirs = (self.data_dir.clone(), self.new_data_dir());
        // The WAL directory may have been lost with the data.
        let wal_dir = self.wal_dir.clone().filter(|wal_dir| exists(wal_dir));
        let wal_dirs =
            (self.new_wal_dir()).map(|new| (wal_dir.unwrap_or_else(|| self.data_dir.clone()), new));
        for (template, dir) in std::iter::once(data_dirs).chain(wal_dirs) {
            // A missing directory is created later, owned by root.
            if !exists(&template) {
                continue;
            }
            copy_owner(&template, &dir)?;
            durable_file::copy_selinux_label(&template, &dir)
                .map_err(ControlPlaneError::io("change the SELinux label of", &dir))?;
        }
        Ok(())
    }

    /// Moves the member aside, if there is one. Idempotent, and never overwrites.
    pub(crate) fn move_aside(&self) -> Result<(), ControlPlaneError> {
        let (member, aside) = (self.data_dir.join(MEMBER), self.old_data_dir().join(MEMBER));
        if exists(&member) && exists(&aside) {
            return Err(ControlPlaneError::destination_exists(&member, &aside));
        }
        if let (Some(wal_dir), Some(old)) = (&self.wal_dir, self.old_wal_dir()) {
            self.move_wal(wal_dir, &old)?;
        }
        if exists(&member) {
            create_dir(&self.old_data_dir())?;
            rename(&member, &aside)?;
        }
        Ok(())
    }

    /// Moves the new member into place. Idempotent, and never overwrites.
    pub(crate) fn move_new_into_place(&self) -> Result<(), ControlPlaneError> {
        let new = self.new_data_dir().join(MEMBER);
        let member = self.data_dir.join(MEMBER);
        match (exists(&new), exists(&member)) {
            (true, true) => return Err(ControlPlaneError::destination_exists(&new, &member)),
            (false, true) if has_restore_metadata(&member) => {}
            (false, _) => return Err(ControlPlaneError::Missing { path: new }),
            (true, false) => rename(&new, &member)?,
        }
        // Move the WAL last, or an old member could mistake the new WAL for its own.
        match (self.new_wal_dir(), &self.wal_dir) {
            (Some(new), Some(wal_dir)) => {
                self.move_wal(&new, wal_dir)?;
                // If the directory was missing, root has just created it.
                copy_owner(&new, wal_dir)
            }
            _ => Ok(()),
        }
    }

    /// Moves a member that was started and then abandoned next to the old one, because it may have
    /// data that exists nowhere else. Returns its new path, or `None` if there was no member.
    pub(crate) fn abandon(&self) -> Result<Option<PathBuf>, ControlPlaneError> {
        let member = self.data_dir.join(MEMBER);
        if !exists(&member) {
            return Ok(None);
        }
        let (mut name, mut number) = (String::from(ABANDONED_PREFIX), 1);
        while exists(&self.work_dir.join(&name).join(MEMBER)) {
            number += 1;
            name = format!("{ABANDONED_PREFIX}-{number}");
        }
        if let (Some(wal_dir), Some(log_work_dir)) = (&self.wal_dir, &self.log_work_dir) {
            self.move_wal(wal_dir, &log_work_dir.join(&name))?;
        }
        let destination = self.work_dir.join(name);
        create_dir(&destination)?;
        rename(&member, &destination.join(MEMBER))?;
        Ok(Some(destination))
    }

    /// Removes the new member. `may_be_placed` means that the old one was moved aside, so the
    /// member in place may be the new one.
    pub(crate) fn discard_new(&self, may_be_placed: bool) -> Result<(), ControlPlaneError> {
        let new_dir = self.new_data_dir();
        if may_be_placed && self.is_new_placed() {
            if let (Some(wal_dir), Some(new_wal)) = (&self.wal_dir, self.new_wal_dir()) {
                self.move_wal(wal_dir, &new_wal)?;
            }
            rename(&self.data_dir.join(MEMBER), &new_dir.join(MEMBER))?;
        }
        for new_dir in [self.new_wal_dir(), Some(new_dir)].into_iter().flatten() {
            remove(&new_dir)?;
        }
        self.discard_replay()
    }

    pub(crate) fn discard_replay(&self) -> Result<(), ControlPlaneError> {
        remove(&self.replay_dir())
    }

    /// Removes the new member and moves the old one back. See [`MemberDirs::discard_new`].
    pub(crate) fn undo(&self, may_be_placed: bool) -> Result<(), ControlPlaneError> {
        self.discard_new(may_be_placed)?;
        let member = self.data_dir.join(MEMBER);
        let old = self.old_data_dir().join(MEMBER);
        if let (Some(wal_dir), Some(old_wal)) = (&self.wal_dir, self.old_wal_dir()) {
            self.move_wal(&old_wal, wal_dir)?;
        }
        if exists(&old) {
            rename(&old, &member)?;
        }
        for work_dir in std::iter::once(&self.work_dir).chain(&self.log_work_dir) {
            remove_all_but_abandoned(work_dir)?;
        }
        Ok(())
    }

    /// Moves the files of a WAL, but not subdirectories such as `lost+found`.
    fn move_wal(&self, from: &Path, to: &Path) -> Result<(), ControlPlaneError> {
        let entries = match std::fs::read_dir(from) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(ControlPlaneError::io("list", from))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(ControlPlaneError::io("list", from))?;
            let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
            let name = entry.file_name();
            if is_file && !name.to_string_lossy().starts_with(WORK_DIR_PREFIX) {
                names.push(name);
            }
        }
        names.sort();
        if !names.is_empty() {
            create_dir(to)?;
        }
        for name in names {
            rename(&from.join(&name), &to.join(&name))?;
        }
        Ok(())
    }
}

/// Gives `dir` and its contents the owner of `template`, unless `dir` already has it.
fn copy_owner(template: &Path, dir: &Path) -> Result<(), ControlPlaneError> {
    let owner = |path: &Path| os::fs::owner(&path.metadata()?);
    let Ok((user, group)) = owner(template) else {
        return Ok(());
    };
    if owner(dir).map_err(ControlPlaneError::io("read", dir))? != (user, group) {
        durable_file::set_owner_recursive(dir, user, group)
            .map_err(ControlPlaneError::io("change the owner of", dir))?;
    }
    Ok(())
}

fn wal_work_dir(wal_dir: &Path, work_dir_name: &str) -> PathBuf {
    let device = |path: &Path| os::fs::device(path).ok();
    match wal_dir.parent() {
        Some(parent) if device(wal_dir).is_none_or(|id| Some(id) == device(parent)) => {
            parent.join(format!("{work_dir_name}-log"))
        }
        _ => wal_dir.join(work_dir_name),
    }
}

fn has_restore_metadata(member: &Path) -> bool {
    exists(&member.join(RESTORE_METADATA_FILE))
}

pub(super) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Removes a directory if it exists.
fn remove(path: &Path) -> Result<(), ControlPlaneError> {
    if exists(path) {
        durable_file::remove_recursive(path).map_err(ControlPlaneError::io("remove", path))
    } else {
        Ok(())
    }
}

/// Removes an operation's working directory, except for abandoned members.
fn remove_all_but_abandoned(work_dir: &Path) -> Result<(), ControlPlaneError> {
    let entries = match std::fs::read_dir(work_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(ControlPlaneError::io("list", work_dir))?,
    };
    let mut has_abandoned = false;
    for entry in entries {
        let entry = entry.map_err(ControlPlaneError::io("list", work_dir))?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with(ABANDONED_PREFIX) || name.starts_with(LEGACY_ABANDONED_PREFIX) {
            has_abandoned = true;
        } else {
            remove(&entry.path())?;
        }
    }
    if has_abandoned {
        Ok(())
    } else {
        remove(work_dir)
    }
}

fn create_dir(path: &Path) -> Result<(), ControlPlaneError> {
    durable_file::create_dir_all(path).map_err(ControlPlaneError::io("create", path))
}

fn rename(from: &Path, to: &Path) -> Result<(), ControlPlaneError> {
    if exists(to) {
        return Err(ControlPlaneError::destination_exists(from, to));
    }
    durable_file::move_to(from, to).map_err(ControlPlaneError::io("move", from))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn write(path: &Path, text: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn files(dir: &Path) -> BTreeMap<PathBuf, String> {
        let mut metadata = BTreeMap::new();
        let mut waiting = vec![dir.to_path_buf()];
        while let Some(dir) = waiting.pop() {
            for entry in std::fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    waiting.push(path)
                } else {
                    metadata.insert(path.clone(), std::fs::read_to_string(path).unwrap());
                }
            }
        }
        metadata
    }

    /// Creates a data directory and a WAL directory, each with unrelated files in it.
    fn node(dir: &Path) -> (MemberDirs, [PathBuf; 2]) {
        let (data, wal) = (dir.join("etcd"), dir.join("wal"));
        write(&data.join("member/snap/db"), "old");
        write(&data.join("revision.json"), "of others");
        write(&wal.join("0-0.wal"), "old log");
        write(&wal.join("lost+found/x"), "of others");
        let dirs = MemberDirs::new(&data, Some(&wal), "lifeboat-1");
        write(&dirs.new_data_dir().join("member/snap/db"), "new");
        write(
            &dirs
                .new_data_dir()
                .join("member")
                .join(RESTORE_METADATA_FILE),
            "of the restore",
        );
        write(&dirs.new_wal_dir().unwrap().join("0-0.wal"), "new log");
        (dirs, [data, wal])
    }

    #[test]
    fn swap_preserves_unrelated_files() {
        let dir = tempfile::TempDir::new().unwrap();
        let (dirs, [data, wal]) = node(dir.path());
        for _ in 0..2 {
            dirs.move_aside().unwrap();
        }
        for _ in 0..2 {
            dirs.move_new_into_place().unwrap();
        }
        let metadata = files(dir.path());
        assert_eq!(metadata[&data.join("member/snap/db")], "new");
        assert_eq!(metadata[&wal.join("0-0.wal")], "new log");
        assert_eq!(metadata[&dirs.old_data_dir().join("member/snap/db")], "old");
        assert_eq!(
            metadata[&dirs.old_wal_dir().unwrap().join("0-0.wal")],
            "old log"
        );
        assert_eq!(metadata[&wal.join("lost+found/x")], "of others");
        assert_eq!(metadata.len(), 7);
    }

    #[test]
    fn undo_works_after_each_step() {
        for steps in 0..4 {
            let dir = tempfile::TempDir::new().unwrap();
            let (dirs, [data, wal]) = node(dir.path());
            if steps == 0 {
                // The build was interrupted. The old member has metadata from an earlier restore.
                let new = dirs.new_data_dir();
                std::fs::rename(new.join("member"), new.join("member.new")).unwrap();
                write(&data.join("member").join(RESTORE_METADATA_FILE), "earlier");
            }
            if steps > 1 {
                dirs.move_aside().unwrap();
            }
            if steps > 2 {
                dirs.move_new_into_place().unwrap();
            }
            for _ in 0..2 {
                dirs.undo(steps > 1).unwrap();
                let mut metadata = files(dir.path());
                assert_eq!(metadata[&data.join("member/snap/db")], "old", "{steps}");
                assert_eq!(metadata[&wal.join("0-0.wal")], "old log", "{steps}");
                metadata.remove(&data.join("member").join(RESTORE_METADATA_FILE));
                assert_eq!(metadata.len(), 4, "{steps}: {metadata:?}");
            }
        }
    }

    /// An abandoned member may have served clients, so its data may exist nowhere else.
    #[test]
    fn undo_keeps_abandoned_members() {
        let dir = tempfile::TempDir::new().unwrap();
        let (dirs, [data, wal]) = node(dir.path());
        dirs.move_aside().unwrap();
        dirs.move_new_into_place().unwrap();
        assert!(dirs.abandon().unwrap().is_some() && dirs.abandon().unwrap().is_none());
        write(&data.join("member/snap/db"), "second");
        write(&wal.join("0-0.wal"), "second log");
        dirs.abandon().unwrap();
        let work_dir_name = data.join("lifeboat-1");
        write(
            &work_dir_name.join("abandoned/member/snap/db"),
            "of a released version",
        );
        dirs.undo(true).unwrap();
        let metadata = files(dir.path());
        let log_work_dir = dir.path().join("lifeboat-1-log");
        for (path, content) in [
            (data.join("member/snap/db"), "old"),
            (wal.join("0-0.wal"), "old log"),
            (work_dir_name.join("given-up/member/snap/db"), "new"),
            (log_work_dir.join("given-up/0-0.wal"), "new log"),
            (work_dir_name.join("given-up-2/member/snap/db"), "second"),
            (log_work_dir.join("given-up-2/0-0.wal"), "second log"),
            (
                work_dir_name.join("abandoned/member/snap/db"),
                "of a released version",
            ),
        ] {
            assert_eq!(metadata[&path], content, "{}", path.display());
        }
    }

    #[test]
    fn new_member_inherits_selinux_label() {
        const NAME: &str = "security.selinux";
        let dir = tempfile::TempDir::new().unwrap();
        let (dirs, [data, _]) = node(dir.path());
        // Without SELinux, the label is an ordinary attribute that root can set.
        let label = b"system_u:object_r:etcd_t:s0\0";
        let flags = rustix::fs::XattrFlags::empty();
        if let Err(error) = rustix::fs::lsetxattr(&data, NAME, label, flags) {
            test_support::requirement::skip(&format!("no label can be set: {error}: run as root"));
            return;
        }
        dirs.apply_owner_and_label().unwrap();
        let db = dirs.new_data_dir().join("member/snap/db");
        let mut metadata = [0; 100];
        let length = rustix::fs::lgetxattr(&db, NAME, &mut metadata).unwrap();
        assert_eq!(&metadata[..length], label);
    }

    #[test]
    fn unexpected_member_is_not_overwritten() {
        let dir = tempfile::TempDir::new().unwrap();
        let (dirs, [data, _]) = node(dir.path());
        dirs.move_aside().unwrap();
        write(&data.join("member/snap/db"), "started by somebody");
        for result in [dirs.move_aside(), dirs.move_new_into_place()] {
            let error = result.unwrap_err().to_string();
            assert!(error.contains("destination already exists"), "{error}");
        }
    }
}

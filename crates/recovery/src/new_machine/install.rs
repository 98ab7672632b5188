//! Writes a new machine's files, and removes them again. Existing files are never overwritten.

use crate::control_plane::programs::run;
use crate::control_plane::{ControlPlaneError, STATE_DIR, systemd_units};
use crate::error::{Result, bail, error_context, problem};
use crate::journal::Journal;
use crate::new_machine::machine_files::MachineFiles;
use disk::durable_file;
use host::archived_node::{ArchivedContent, ArchivedEntry};
use platform::control_plane::{ComponentLauncher, MANIFESTS_DIR};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use text::shell::ShellCommand;

/// Receives static pods other than the control plane. One such as kube-vip would take over the
/// original cluster's address, so only the administrator may start them.
pub(crate) const OTHER_MANIFESTS_DIR: &str = "/etc/kubernetes/other-manifests";

/// The entries to create, by destination.
pub(crate) struct Installation(BTreeMap<String, ArchivedEntry>);

impl Installation {
    pub(crate) fn new(machine: &MachineFiles) -> Result<Self> {
        let components = &machine.control_plane.components;
        let user = service_user(machine)?;
        let mut entries = BTreeMap::new();
        for (path, entry) in &machine.files.0 {
            let mut entry = entry.clone();
            // The service's user can have other IDs on this machine.
            let remap = |old, new| if old == 0 { 0 } else { new };
            if let Some((uid, gid)) = user {
                entry.owner = (remap(entry.owner.0, uid), remap(entry.owner.1, gid));
            }
            let is_component = components
                .iter()
                .any(|part| part.started_by.name() == *path);
            let destination = match path.strip_prefix(&format!("{MANIFESTS_DIR}/")) {
                // The kubelet would start an empty etcd.
                Some(file) if is_component => format!("/{STATE_DIR}/manifests/{file}"),
                Some(file) if !file.starts_with('.') => format!("{OTHER_MANIFESTS_DIR}/{file}"),
                _ => path.clone(),
            };
            entries.insert(destination, entry);
        }
        let member = &machine.control_plane.member;
        for dir in std::iter::once(&member.data_dir).chain(&member.wal_dir) {
            if let (Some((uid, gid)), Ok(found)) = (user, Path::new(dir).metadata())
                && !machine.record.created.contains(dir)
                && uid != 0
                && os::fs::owner(&found).is_ok_and(|(owner, _)| owner != uid)
            {
                let chown = ShellCommand::new("chown")
                    .arg(format!("{uid}:{gid}"))
                    .arg(dir);
                bail!("{dir} does not belong to the user of etcd.service. Run `{chown}`");
            }
            let entry = ArchivedEntry {
                content: ArchivedContent::Directory,
                mode: 0o700,
                owner: user.unwrap_or_default(),
            };
            entries.insert(dir.clone(), entry);
        }
        add_parents(&mut entries);
        Ok(Installation(entries))
    }

    /// Returns the paths that do not exist yet.
    pub(crate) fn missing(&self) -> Vec<String> {
        let paths = self
            .0
            .keys()
            .filter(|path| Path::new(path).symlink_metadata().is_err());
        paths.cloned().collect()
    }

    /// Returns the files that exist with other content.
    pub(crate) fn kept(&self) -> Vec<&str> {
        let differing = self.0.iter().filter(|(path, entry)| match &entry.content {
            ArchivedContent::File(bytes) if Path::new(path).exists() => {
                let own = disk::regular_file::read_small(Path::new(path), bytes.len() as u64);
                !own.is_ok_and(|own| own == *bytes)
            }
            _ => false,
        });
        differing.map(|(path, _)| path.as_str()).collect()
    }

    /// Creates `paths`. Idempotent.
    pub(crate) fn write(&self, paths: &[String]) -> Result<()> {
        for (path, entry) in self.0.iter().filter(|(path, _)| paths.contains(path)) {
            write_entry(Path::new(path), entry)
                .map_err(error_context(format!("cannot write {path}")))?;
        }
        Ok(())
    }
}

/// Makes every parent directory an entry, so that resuming sets the mode of one that a crash left
/// inaccessible. The journal's directory is the exception, because it must remain private.
fn add_parents(entries: &mut BTreeMap<String, ArchivedEntry>) {
    let ancestors = entries.keys().flat_map(|path| Path::new(path).ancestors());
    let ancestors = ancestors.filter(|path| !path.ends_with(STATE_DIR));
    for path in ancestors
        .map(|path| path.display().to_string())
        .collect::<Vec<_>>()
    {
        entries.entry(path).or_insert(ArchivedEntry {
            content: ArchivedContent::Directory,
            mode: 0o755,
            owner: (0, 0),
        });
    }
}

fn write_entry(path: &Path, entry: &ArchivedEntry) -> io::Result<()> {
    durable_file::create_parents(path)?;
    match &entry.content {
        ArchivedContent::Symlink(target) => return durable_file::replace_symlink(target, path),
        ArchivedContent::Directory => durable_file::create_dir_all(path)?,
        ArchivedContent::File(bytes) => durable_file::replace(path, bytes)?,
    }
    durable_file::set_mode(path, entry.mode)?;
    durable_file::set_owner(path, entry.owner.0, entry.owner.1)
}

/// Checks that etcd's service can run here. Returns the IDs of its user, if it names one.
fn service_user(machine: &MachineFiles) -> Result<Option<(u32, u32)>> {
    let mut components = machine.control_plane.components.iter();
    let Some(etcd) = components.find(|part| matches!(part.started_by, ComponentLauncher::Unit(_)))
    else {
        return Ok(None);
    };
    if let Some(program) = etcd.command.first()
        && program.starts_with('/')
        && !Path::new(program).exists()
    {
        bail!(
            "etcd.service runs {program}, which does not exist on this machine. Install it first"
        );
    }
    let units = machine
        .located
        .found_in
        .iter()
        .filter_map(|path| machine.files.text(path));
    let units = units.collect::<Vec<_>>().join("\n");
    let Some(user) = units
        .lines()
        .rev()
        .find_map(|line| line.trim().strip_prefix("User="))
    else {
        return Ok(None);
    };
    let id = |flag| run("id", &[flag, "--", user]).ok()?.trim().parse().ok();
    let ids = id("-u").zip(id("-g")).map(Some);
    ids.ok_or_else(|| {
        problem!(
            "etcd.service runs as user {user}, which does not exist on this machine. Create \
             the user first"
        )
    })
}

/// Makes the services start at boot.
pub(crate) fn enable_services(journal: &Journal) -> Result<(), ControlPlaneError> {
    units(journal)
        .try_for_each(|unit| run("systemctl", &["enable", &format!("{unit}.service")]).map(drop))
}

/// Removes what the restore created, except for directories that have other content. Idempotent.
pub(crate) fn uninstall(journal: &Journal) -> Result<()> {
    for path in journal
        .new_machine
        .iter()
        .flat_map(|machine| &machine.created)
        .rev()
    {
        let removed = match Path::new(path).symlink_metadata() {
            Ok(found) if found.is_dir() => std::fs::remove_dir(path),
            _ => durable_file::remove_replaced(Path::new(path)),
        };
        match removed {
            Err(error)
                if !matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty
                ) =>
            {
                return Err(error_context(format!("cannot remove {path}"))(error));
            }
            _ => {}
        }
    }
    Ok(units(journal).try_for_each(systemd_units::unblock)?)
}

fn units(journal: &Journal) -> impl Iterator<Item = &str> {
    journal
        .stopped
        .iter()
        .filter_map(|stopped| match &stopped.started_by {
            ComponentLauncher::Unit(unit) => Some(unit.as_str()),
            ComponentLauncher::Manifest(_) => None,
        })
}

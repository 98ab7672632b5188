//! Describes the local node: its control plane, its etcd member and any unfinished operation.

use super::platform_restore_advice::{
    is_openshift, platform_restore_advice, platform_without_etcd,
};
use crate::control_plane::{
    ComponentManager, ControlPlaneError, JournalFile, MemberDirs, STATE_DIR,
};
use crate::error::{RecoveryError, Result, error_context, problem};
use crate::journal::new_machine::NewMachineRecord;
use crate::journal::rollback_action::{RollbackAction, RollbackPreconditions};
use crate::journal::{Journal, OperationStep};
use crate::restore_request::ClusterRestoreOptions;
use disk::durable_file;
use etcd_client::{ConnectionConfig, EtcdCredentials};
use host::host_root::HostRoot;
use host::local_address::is_local_endpoint;
use platform::control_plane::{
    ComponentLauncher, ControlPlane, ControlPlaneComponent, InstalledComponent, MANIFESTS_DIR,
};
use platform::join_settings::{edit_manifest_to_join, edit_service_to_join};
use platform::{LocatedEtcd, NodeFiles, Platform, RestoreMethod};
use policy::metadata::RecordedClusterMember;
use repository::directory::Repository;
use std::io;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

/// A placeholder endpoint for a node on which etcd is gone.
const PLACEHOLDER_ENDPOINT: &str = "https://127.0.0.1:2379";
const MICROSHIFT_CONFIG_DIR: &str = "/etc/microshift";

/// A node whose control plane can be stopped and started.
pub struct LocalNode {
    pub(crate) located: LocatedEtcd,
    user: Option<EtcdCredentials>,
    /// Includes stopped components.
    pub(crate) control_plane: ControlPlane,
    /// The unfinished operation, if any.
    pub(crate) journal: Option<Journal>,
    /// What `--rollback` would have done when the node was loaded.
    loaded_rollback_action: Option<RollbackAction>,
    pub(crate) journal_file: JournalFile,
    pub(crate) manager: ComponentManager,
    pub backup_path: PathBuf,
}

/// Returns the directory that holds the manifests of stopped static pods.
fn stopped_dir() -> PathBuf {
    Path::new("/").join(STATE_DIR).join("manifests")
}

/// A view of the node's files in which stopped manifests still appear at their original paths.
struct FilesWithStoppedPods;

impl FilesWithStoppedPods {
    fn moved(path: &str) -> Option<String> {
        let name = path.strip_prefix(MANIFESTS_DIR)?;
        Some(format!("{}{name}", stopped_dir().display()))
    }

    fn root() -> HostRoot<'static> {
        HostRoot(Path::new("/"))
    }
}

impl NodeFiles for FilesWithStoppedPods {
    fn read(&self, path: &str) -> io::Result<Option<String>> {
        match (Self::root().read(path)?, Self::moved(path)) {
            (None, Some(moved)) => Self::root().read(&moved),
            (text, _) => Ok(text),
        }
    }

    fn exists(&self, path: &str) -> bool {
        Self::root().exists(path)
            || Self::moved(path).is_some_and(|moved| Self::root().exists(&moved))
    }

    fn resolve_file(&self, path: &str) -> Option<String> {
        Self::root().resolve_file(path)
    }

    fn list_dir(&self, path: &str) -> Vec<String> {
        let mut names = Self::root().list_dir(path);
        if let Some(moved) = Self::moved(path) {
            let moved = Self::root().list_dir(&moved);
            // Skip partially written files.
            names.extend(moved.into_iter().filter(|name| !name.ends_with(".new")));
            names.sort();
            names.dedup();
        }
        names
    }
}

fn build_connection(
    located: &LocatedEtcd,
    endpoint: &str,
    user: Option<EtcdCredentials>,
) -> ConnectionConfig {
    ConnectionConfig {
        endpoint: endpoint.into(),
        ca_file: located.cacert.clone().map(PathBuf::from),
        cert_file: located.cert.clone().map(PathBuf::from),
        key_file: located.key.clone().map(PathBuf::from),
        user,
    }
}

impl LocalNode {
    /// Loads the node from its files. `requested` is the requested restore, if any. `user`
    /// is needed if etcd requires authentication.
    pub async fn load(
        backup_path: &Path,
        requested: Option<&ClusterRestoreOptions>,
        user: Option<EtcdCredentials>,
    ) -> Result<Self> {
        let journal = JournalFile::for_node(Path::new("/")).read();
        if let Ok(Some(journal)) = &journal
            && journal
                .new_machine
                .as_ref()
                .is_some_and(|machine| !machine.is_installed)
        {
            return Err(RecoveryError::PartiallyInstalled(Box::new(journal.clone())));
        }
        let located = platform::locate_etcd(&FilesWithStoppedPods);
        let located = if Path::new(MICROSHIFT_CONFIG_DIR).exists() {
            located.map_err(|error| {
                problem!(
                    "{error}. If MicroShift's data was lost, first recreate the data directory \
                     with `install -d -m 0700 /var/lib/microshift/etcd`"
                )
            })
        } else {
            located.map_err(Into::into)
        };
        // A disaster may have left no trace of etcd.
        let mut located = match located {
            Err(_) if is_openshift() => {
                LocatedEtcd::from_endpoint(PLACEHOLDER_ENDPOINT.into(), Vec::new())
            }
            located => located?,
        };
        if located.platform == Platform::Plain
            && let Some(platform) = platform_without_etcd()
        {
            located.platform = platform;
        }
        let is_supported = match located.platform.restore_method() {
            Some(RestoreMethod::Components | RestoreMethod::OneService) => true,
            Some(RestoreMethod::PlatformTools) | None => false,
        };
        if !is_supported {
            let own_member = build_connection(&located, &located.endpoint, user);
            let tools =
                platform_restore_advice(&located, backup_path, requested, &own_member).await?;
            return Err(RecoveryError::PlatformManaged(tools));
        }
        // A package may have installed an unused etcd.service.
        let control_plane = ControlPlane::for_platform(located.platform, &FilesWithStoppedPods)?;
        let mut control_plane = control_plane.ok_or_else(|| {
            problem!(
                "cannot determine how etcd is started on this node: no etcd manifest in \
                 {MANIFESTS_DIR} and no etcd.service unit found"
            )
        })?;
        // MicroShift's peer URLs depend on its version, so take them from a backup, unless they
        // belong to another machine or an old address.
        if located.platform == Platform::MicroShift
            && let Some(recorded) = recorded_member(backup_path)
            && recorded.peer_urls.iter().all(|url| is_local_endpoint(url))
        {
            control_plane.member.peer_urls = recorded.peer_urls.join(",");
        }
        let mut node = LocalNode::new(located, control_plane, backup_path, user);
        node.journal = journal?;
        node.loaded_rollback_action = node.current_rollback_action();
        Ok(node)
    }

    /// Reads the node's files without contacting etcd. Returns `None` if it has no control plane.
    pub fn from_files() -> Option<Self> {
        let located = platform::locate_etcd(&FilesWithStoppedPods).ok()?;
        let control_plane =
            ControlPlane::for_platform(located.platform, &FilesWithStoppedPods).ok()??;
        Some(LocalNode::new(
            located,
            control_plane,
            Path::new(repository::directory::DEFAULT_ROOT),
            None,
        ))
    }

    /// Describes a node that has no unfinished operation.
    pub(crate) fn new(
        located: LocatedEtcd,
        control_plane: ControlPlane,
        backup_path: &Path,
        user: Option<EtcdCredentials>,
    ) -> Self {
        LocalNode {
            journal: None,
            loaded_rollback_action: None,
            located,
            user,
            control_plane,
            journal_file: JournalFile::for_node(Path::new("/")),
            manager: ComponentManager::new(Path::new(MANIFESTS_DIR), &stopped_dir()),
            backup_path: backup_path.into(),
        }
    }

    fn current_rollback_action(&self) -> Option<RollbackAction> {
        Some(self.rollback_action(self.journal.as_ref()?))
    }

    /// Locks out other processes. Fails if the node has changed since it was loaded, which can
    /// happen while a prompt waits for the user.
    pub(crate) fn lock(&mut self) -> Result<()> {
        self.journal_file.lock(self.journal.as_ref())?;
        // Another process may have started etcd and exited before updating the journal.
        if self.current_rollback_action() == self.loaded_rollback_action {
            Ok(())
        } else {
            Err(ControlPlaneError::Changed.into())
        }
    }

    /// Returns whether an unfinished restore gave this machine the name and address, where they are
    /// specified. The command that began it can then be repeated unchanged.
    pub fn was_installed_as(&self, name: Option<&str>, address: Option<std::net::IpAddr>) -> bool {
        let machine = self.new_machine();
        name.is_none_or(|name| machine.is_some_and(|machine| machine.name == name))
            && address
                .is_none_or(|address| machine.is_some_and(|machine| machine.address == address))
    }

    pub(crate) fn new_machine(&self) -> Option<&NewMachineRecord> {
        self.journal.as_ref()?.new_machine.as_ref()
    }

    pub fn name(&self) -> &str {
        &self.control_plane.member.name
    }

    /// Returns the member's peer URLs, sorted.
    pub(crate) fn peer_urls(&self) -> Vec<String> {
        let urls = self.control_plane.member.peer_urls.split(',');
        let mut urls: Vec<_> = urls.map(|url| url.trim().to_string()).collect();
        urls.sort();
        urls
    }

    /// Returns whether the on-disk member is restorable. MicroShift has no etcd binary to replay a
    /// WAL.
    pub(crate) fn can_restore_disk(&self) -> bool {
        self.located.platform.restore_method() != Some(RestoreMethod::OneService)
    }

    pub(crate) fn etcdctl(&self) -> ShellCommand {
        ShellCommand::new("etcdctl")
            .option("--endpoints", &self.located.endpoint)
            .options("--cacert", &self.located.cacert)
            .options("--cert", &self.located.cert)
            .options("--key", &self.located.key)
            .options("--user", self.user.as_ref().map(|user| &user.name))
    }

    pub(crate) fn local_connection(&self) -> ConnectionConfig {
        self.connection_to(&self.located.endpoint)
    }

    /// Returns a connection to `endpoint` that uses this node's certificates.
    pub(crate) fn connection_to(&self, endpoint: &str) -> ConnectionConfig {
        build_connection(&self.located, endpoint, self.user.clone())
    }

    pub(crate) fn api_server_connection(&self) -> Option<ConnectionConfig> {
        let server = self.control_plane.api_server.as_ref()?;
        let (cert, key) = server.client.clone().unzip();
        Some(ConnectionConfig {
            endpoint: server.url.clone(),
            ca_file: server.ca_file.clone().map(PathBuf::from),
            cert_file: cert.map(PathBuf::from),
            key_file: key.map(PathBuf::from),
            user: None,
        })
    }

    pub fn data_dir(&self) -> &Path {
        Path::new(&self.control_plane.member.data_dir)
    }

    pub(crate) fn wal_dir(&self) -> Option<&Path> {
        self.control_plane.member.wal_dir.as_deref().map(Path::new)
    }

    /// Returns the directories of the operation whose working directory is named `work_dir`.
    pub(crate) fn dirs(&self, work_dir: &str) -> MemberDirs {
        MemberDirs::new(self.data_dir(), self.wal_dir(), work_dir)
    }

    /// Returns the old member's data and WAL directories, whether in place or moved aside.
    pub(crate) fn old_data_dirs(&self) -> (PathBuf, Option<PathBuf>) {
        if let Some(journal) = &self.journal {
            let dirs = self.dirs(&journal.work_dir_name());
            if dirs.is_old_moved_aside() {
                return (dirs.old_data_dir(), dirs.old_wal_dir());
            }
        }
        (
            self.data_dir().into(),
            self.wal_dir().map(Path::to_path_buf),
        )
    }

    pub(crate) fn etcd_component(&self) -> Result<&InstalledComponent> {
        let etcd = self.control_plane.component(ControlPlaneComponent::Etcd);
        etcd.ok_or_else(|| problem!("this node does not run etcd"))
    }

    pub(crate) fn api_server_component(&self) -> Option<&InstalledComponent> {
        self.control_plane
            .component(ControlPlaneComponent::KubeApiserver)
    }

    /// Returns whether the node runs controllers that a restore can keep stopped.
    pub(crate) fn has_controllers(&self) -> bool {
        let manager = ControlPlaneComponent::KubeControllerManager;
        self.control_plane.component(manager).is_some()
    }

    pub(crate) fn etcd_processes(&self) -> Result<Vec<i32>> {
        let etcd = self.etcd_component()?;
        Ok(self.manager.processes(&etcd.started_by, &etcd.command)?)
    }

    pub(crate) fn etcd_can_start(&self) -> bool {
        let etcd = self.etcd_component();
        etcd.is_ok_and(|etcd| self.manager.can_start(&etcd.started_by))
    }

    pub(crate) fn rollback_action(&self, journal: &Journal) -> RollbackAction {
        let may_be_placed = journal.next >= OperationStep::Place;
        let dirs = self.dirs(&journal.work_dir_name());
        let on_node = RollbackPreconditions {
            etcd_can_start: self.etcd_can_start(),
            has_old_member: dirs.has_old_member(may_be_placed),
        };
        RollbackAction::for_journal(journal, on_node)
    }

    /// Rewrites etcd's manifest or service so that an empty member joins `initial_cluster` instead
    /// of starting a new cluster. `dry_run` makes this a dry run.
    pub(crate) fn configure_join(&self, initial_cluster: &str, dry_run: bool) -> Result<()> {
        let etcd = self.etcd_component()?;
        let ComponentLauncher::Manifest(file) = &etcd.started_by else {
            let joined = edit_service_to_join(&FilesWithStoppedPods, initial_cluster)?;
            if !dry_run {
                durable_file::replace_preserving_attributes(
                    Path::new(&joined.path),
                    joined.text.as_bytes(),
                )
                .map_err(error_context(format!("cannot write {}", joined.path)))?;
            }
            return Ok(());
        };
        let text = FilesWithStoppedPods.read(&format!("{MANIFESTS_DIR}/{file}"))?;
        let text = text.ok_or_else(|| problem!("{MANIFESTS_DIR}/{file} no longer exists"))?;
        let joined = edit_manifest_to_join(&text, initial_cluster)
            .map_err(|problem| problem!("cannot update the etcd manifest: {problem}"))?;
        if dry_run {
            Ok(())
        } else {
            Ok(self.manager.replace_stopped(file, &joined)?)
        }
    }
}

/// Returns this node's member as recorded in its newest backup.
fn recorded_member(backup_path: &Path) -> Option<RecordedClusterMember> {
    let entries = Repository::open(backup_path).and_then(|repository| repository.entries());
    let entries = entries.ok()?;
    let records = entries
        .iter()
        .filter_map(|entry| Some((entry.metadata()?, entry)));
    // Use an imported backup only if this node has taken none, as on a new machine.
    let (newest, _) = records
        .max_by_key(|(record, entry)| (!entry.is_secondary, record.sequence, &entry.name))?;
    let mut members = newest.members.iter();
    let local = members.find(|member| member.id == newest.member.id)?;
    Some(local.clone()).filter(|local| !local.name.is_empty() && !local.peer_urls.is_empty())
}

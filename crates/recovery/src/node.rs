//! Describes the local node: its control plane, its etcd member and any unfinished operation.

use super::platform_tools::{has_own_tools, is_openshift, platform_without_etcd};
use crate::control_plane::{JournalFile, Manifests, MemberDirs, NodeError, Parts, STATE_DIR};
use crate::error::{RecoveryError, Result, failed, problem};
use crate::journal::rollback_action::{OnNode, WayBack};
use crate::journal::{Journal, Step};
use crate::local_backups::recorded_member;
use disk::durable_file;
use etcd_client::{Connection, User};
use host::addresses::is_here;
use host::host_root::HostRoot;
use platform::control_plane::{Component, ControlPlane, MANIFESTS, Part, StartedBy};
use platform::join_settings::{manifest_that_joins, service_that_joins};
use platform::{FoundEtcd, NodeFiles, Platform, RestoredBy};
use restore::Wanted;
use std::io;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

/// A placeholder endpoint for a node on which etcd is gone.
const NO_ENDPOINT: &str = "https://127.0.0.1:2379";
const MICROSHIFT: &str = "/etc/microshift";

/// A node whose control plane can be stopped and started.
pub struct Node {
    found: FoundEtcd,
    user: Option<User>,
    /// Includes stopped components.
    pub(crate) control_plane: ControlPlane,
    /// The unfinished operation, if any.
    pub(crate) journal: Option<Journal>,
    /// What `--rollback` would have done when the node was loaded.
    way_back_seen: Option<WayBack>,
    pub(crate) journal_file: JournalFile,
    pub(crate) parts: Parts,
    pub backup_path: PathBuf,
}

/// Returns the directory that holds the manifests of stopped static pods.
fn stopped_dir() -> PathBuf {
    Path::new("/").join(STATE_DIR).join("manifests")
}

/// A view of the node's files in which stopped manifests still appear at their original paths.
struct WithStopped;

impl WithStopped {
    fn moved(path: &str) -> Option<String> {
        let name = path.strip_prefix(MANIFESTS)?;
        Some(format!("{}{name}", stopped_dir().display()))
    }

    fn root() -> HostRoot<'static> {
        HostRoot(Path::new("/"))
    }
}

impl NodeFiles for WithStopped {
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

    fn real_file(&self, path: &str) -> Option<String> {
        Self::root().real_file(path)
    }

    fn names(&self, path: &str) -> Vec<String> {
        let mut names = Self::root().names(path);
        if let Some(moved) = Self::moved(path) {
            let moved = Self::root().names(&moved);
            // Skip partially written files.
            names.extend(moved.into_iter().filter(|name| !name.ends_with(".new")));
            names.sort();
            names.dedup();
        }
        names
    }
}

fn connection_of(found: &FoundEtcd, endpoint: &str, user: Option<User>) -> Connection {
    Connection {
        endpoint: endpoint.into(),
        ca_file: found.cacert.clone().map(PathBuf::from),
        cert_file: found.cert.clone().map(PathBuf::from),
        key_file: found.key.clone().map(PathBuf::from),
        user,
    }
}

impl Node {
    /// Loads the node from its files. `wanted` is the requested backup and point in time. `user` is
    /// needed if etcd requires authentication.
    pub async fn read(
        backup_path: &Path,
        wanted: (Option<&str>, Option<Wanted>),
        user: Option<User>,
    ) -> Result<Self> {
        let found = platform::find(&WithStopped);
        let found = if Path::new(MICROSHIFT).exists() {
            found.map_err(|error| {
                problem!(
                    "{error}. If MicroShift's data was lost, first recreate the data directory \
                     with `install -d -m 0700 /var/lib/microshift/etcd`"
                )
            })
        } else {
            found.map_err(Into::into)
        };
        // A disaster may have left no trace of etcd.
        let mut found = match found {
            Err(_) if is_openshift() => FoundEtcd::at(NO_ENDPOINT.into(), Vec::new()),
            found => found?,
        };
        if found.platform == Platform::Plain
            && let Some(platform) = platform_without_etcd()
        {
            found.platform = platform;
        }
        let is_ours = match found.platform.restored_by() {
            Some(RestoredBy::Parts | RestoredBy::OneService) => true,
            Some(RestoredBy::ItsTools) | None => false,
        };
        if !is_ours {
            let own_member = connection_of(&found, &found.endpoint, user);
            let tools = has_own_tools(&found, backup_path, wanted, &own_member).await?;
            return Err(RecoveryError::HasOwnTools(tools));
        }
        // A package may have installed an unused etcd.service.
        let control_plane = ControlPlane::of(found.platform, &WithStopped)?;
        let mut control_plane = control_plane.ok_or_else(|| {
            problem!(
                "cannot determine how etcd is started on this node: no etcd manifest in \
                 {MANIFESTS} and no etcd.service unit found"
            )
        })?;
        // MicroShift's peer URLs depend on its version, so take them from a backup, unless they
        // belong to another machine or an old address.
        if found.platform == Platform::MicroShift
            && let Some(own) = recorded_member(backup_path)
            && own.peer_urls.iter().all(|url| is_here(url))
        {
            control_plane.member.peer_urls = own.peer_urls.join(",");
        }
        let journal_file = JournalFile::of_node(Path::new("/"));
        let manifests = Manifests::new(Path::new(MANIFESTS), &stopped_dir());
        let mut node = Node {
            journal: journal_file.read()?,
            way_back_seen: None,
            found,
            user,
            control_plane,
            journal_file,
            parts: Parts::new(manifests),
            backup_path: backup_path.into(),
        };
        node.way_back_seen = node.way_back_now();
        Ok(node)
    }

    fn way_back_now(&self) -> Option<WayBack> {
        Some(self.way_back(self.journal.as_ref()?))
    }

    /// Locks out other processes. Fails if the node has changed since it was loaded, which can
    /// happen while a prompt waits for the user.
    pub(crate) fn lock(&mut self) -> Result<()> {
        self.journal_file.lock(self.journal.as_ref())?;
        // Another process may have started etcd and exited before updating the journal.
        if self.way_back_now() == self.way_back_seen {
            Ok(())
        } else {
            Err(NodeError::Changed.into())
        }
    }

    /// Returns the name of the etcd member.
    #[must_use]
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

    pub(crate) fn found(&self) -> &FoundEtcd {
        &self.found
    }

    /// Returns whether the on-disk member is restorable. MicroShift has no etcd binary to replay a
    /// WAL.
    pub(crate) fn can_restore_disk(&self) -> bool {
        self.found.platform.restored_by() != Some(RestoredBy::OneService)
    }

    /// Returns an `etcdctl` command that connects to the local member.
    pub(crate) fn etcdctl(&self) -> ShellCommand {
        ShellCommand::new("etcdctl")
            .option("--endpoints", &self.found.endpoint)
            .options("--cacert", &self.found.cacert)
            .options("--cert", &self.found.cert)
            .options("--key", &self.found.key)
            .options("--user", self.user.as_ref().map(|user| &user.name))
    }

    pub(crate) fn own_member(&self) -> Connection {
        self.member_at(&self.found.endpoint)
    }

    /// Returns a connection to `endpoint` that uses this node's certificates.
    pub(crate) fn member_at(&self, endpoint: &str) -> Connection {
        connection_of(&self.found, endpoint, self.user.clone())
    }

    pub(crate) fn api_server(&self) -> Option<Connection> {
        let server = self.control_plane.api_server.as_ref()?;
        let (cert, key) = server.client.clone().unzip();
        Some(Connection {
            endpoint: server.url.clone(),
            ca_file: server.ca_file.clone().map(PathBuf::from),
            cert_file: cert.map(PathBuf::from),
            key_file: key.map(PathBuf::from),
            user: None,
        })
    }

    #[must_use]
    pub fn data_dir(&self) -> &Path {
        Path::new(&self.control_plane.member.data_dir)
    }

    pub(crate) fn wal_dir(&self) -> Option<&Path> {
        self.control_plane.member.wal_dir.as_deref().map(Path::new)
    }

    /// Returns the directories of the operation whose working directory is named `own`.
    pub(crate) fn dirs(&self, own: &str) -> MemberDirs {
        MemberDirs::new(self.data_dir(), self.wal_dir(), own)
    }

    /// Returns the old member's data and WAL directories, whether in place or moved aside.
    pub(crate) fn old_data(&self) -> (PathBuf, Option<PathBuf>) {
        if let Some(journal) = &self.journal {
            let dirs = self.dirs(&journal.own_dir());
            if dirs.has_old() {
                return (dirs.old_data_dir(), dirs.old_wal_dir());
            }
        }
        (
            self.data_dir().into(),
            self.wal_dir().map(Path::to_path_buf),
        )
    }

    pub(crate) fn etcd(&self) -> Result<&Part> {
        let etcd = self.control_plane.part(Component::Etcd);
        etcd.ok_or_else(|| problem!("this node does not run etcd"))
    }

    pub(crate) fn etcd_processes(&self) -> Result<Vec<i32>> {
        let etcd = self.etcd()?;
        Ok(self.parts.processes(&etcd.started_by, &etcd.command)?)
    }

    /// Returns whether the kubelet or systemd may start etcd.
    pub(crate) fn etcd_can_start(&self) -> bool {
        let etcd = self.etcd();
        etcd.is_ok_and(|etcd| self.parts.can_start(&etcd.started_by))
    }

    pub(crate) fn way_back(&self, journal: &Journal) -> WayBack {
        let may_be_placed = journal.next >= Step::Place;
        let dirs = self.dirs(&journal.own_dir());
        let on_node = OnNode {
            etcd_can_start: self.etcd_can_start(),
            has_old_member: dirs.has_old_member(may_be_placed),
        };
        WayBack::from(journal, on_node)
    }

    /// Rewrites etcd's manifest or service so that an empty member joins `initial_cluster` instead
    /// of starting a new cluster. `is_check` makes this a dry run.
    pub(crate) fn let_etcd_join(&self, initial_cluster: &str, is_check: bool) -> Result<()> {
        let etcd = self.etcd()?;
        let StartedBy::Manifest(file) = &etcd.started_by else {
            let joined = service_that_joins(&WithStopped, initial_cluster)?;
            if !is_check {
                durable_file::replace_like(Path::new(&joined.path), joined.text.as_bytes())
                    .map_err(failed(format!("cannot write {}", joined.path)))?;
            }
            return Ok(());
        };
        let text = WithStopped.read(&format!("{MANIFESTS}/{file}"))?;
        let text = text.ok_or_else(|| problem!("{MANIFESTS}/{file} no longer exists"))?;
        let joined = manifest_that_joins(&text, initial_cluster)
            .map_err(|problem| problem!("cannot update the etcd manifest: {problem}"))?;
        if is_check {
            Ok(())
        } else {
            Ok(self.parts.replace_stopped(file, &joined)?)
        }
    }
}

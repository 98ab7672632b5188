//! Runs the commands of `recover` on this node, holding its lock from first to last.

use crate::console::Console;
use crate::control_plane::{ControlPlaneError, JournalFile, JournalLock};
use crate::coordinator::protocol::{Command, ManagedNode, NodeIdentity, Reply, SourceQuery};
use crate::decision::JoinTarget;
use crate::error::{RecoveryError, Result, bail, problem};
use crate::inspect::node_facts;
use crate::local_node::LocalNode;
use crate::operations::fence::{abandon_unfinished, record_fence};
use crate::operations::join_and_resume::{
    JoinPolicy, check_join_settings, cluster_at, continue_operation, join, resume, run_operation,
};
use crate::operations::planned_restore;
use crate::preflight::checks::{check_node, check_root, without_reassurance};
use crate::restore_request::ClusterRestoreOptions;
use disk::durable_file;
use disk::regular_file::read_small;
use etcd_client::{EtcdCredentials, MemberClient};
use platform::Platform;
use repository::directory::Repository;
use restore::DB_FILE;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Names the administrator whose session has the lock, after the session's process ID.
const HOLDER_FILE: &str = "/run/etcd-lifeboat-recover";
const MAX_HOLDER_BYTES: u64 = 1024;

pub struct SessionSettings {
    pub backup_path: PathBuf,
    pub user: Option<EtcdCredentials>,
}

/// Tells other administrators who has the lock. It is only a courtesy, so errors are ignored.
#[derive(Clone, Default)]
pub struct LockHolder {
    is_announced: Arc<AtomicBool>,
}

impl LockHolder {
    fn announce(&self, administrator: &str) {
        let text = format!("{} {administrator}", std::process::id());
        let _ = durable_file::replace(Path::new(HOLDER_FILE), text.as_bytes());
        self.is_announced.store(true, Ordering::SeqCst);
    }

    /// Call this when the connection is lost. Others then wait for the lock instead of giving up.
    pub fn withdraw(&self) {
        if self.is_announced.swap(false, Ordering::SeqCst) {
            let _ = durable_file::remove_file(Path::new(HOLDER_FILE));
        }
    }

    fn read() -> Option<String> {
        let text = read_small(Path::new(HOLDER_FILE), MAX_HOLDER_BYTES).ok()?;
        let (pid, administrator) = std::str::from_utf8(&text).ok()?.split_once(' ')?;
        let is_alive = Path::new("/proc").join(pid).exists();
        is_alive.then(|| administrator.into())
    }
}

pub struct Session<'s> {
    settings: SessionSettings,
    console: &'s dyn Console,
    holder: LockHolder,
    lock: Option<JournalLock>,
}

impl<'s> Session<'s> {
    pub fn new(settings: SessionSettings, holder: LockHolder, console: &'s dyn Console) -> Self {
        Session {
            settings,
            console,
            holder,
            lock: None,
        }
    }

    pub async fn run(&mut self, command: Command) -> Reply {
        // Other nodes may have changed, so only the coordinator can reassure the user.
        let failed = |error| Reply::Failed(without_reassurance(&error));
        self.try_run(command).await.unwrap_or_else(failed)
    }

    async fn try_run(&mut self, command: Command) -> Result<Reply> {
        let console = self.console;
        match command {
            Command::Identify(query) => return self.identify(&query).await.map(Reply::Identity),
            Command::Lock(administrator) => return self.lock(&administrator),
            Command::Survey => {
                let facts = node_facts::gather(self.load().await?).await?;
                return Ok(Reply::Facts(Box::new(facts)));
            }
            Command::Validate(query) => {
                let options = node_facts::validate(self.load().await?, &query, console).await;
                return Ok(Reply::Options(options));
            }
            Command::CheckRestore(plan) => {
                let warnings = planned_restore::check(self.load().await?, &plan).await?;
                return Ok(Reply::Warnings(warnings));
            }
            Command::CheckJoin(endpoint) => {
                let node = self.load().await?;
                check_node(&node)?;
                if let Some(endpoint) = endpoint {
                    cluster_at(&node, &endpoint).await?;
                }
                return check_join_settings(&node).map(Reply::Warnings);
            }
            Command::ListContents => {
                let contents = node_facts::list_contents(&self.load().await?).await?;
                return Ok(Reply::Contents(contents));
            }
            Command::BackUp => self.back_up(&self.load_locked().await?)?,
            Command::Record(plan) => {
                abandon_unfinished(self.load_locked().await?, console).await?;
                record_fence(&mut self.load_locked().await?, Some(plan))?;
            }
            Command::Fence(plan) => {
                abandon_unfinished(self.load_locked().await?, console).await?;
                let mut node = self.load_locked().await?;
                let journal = record_fence(&mut node, plan)?;
                run_operation(&node, journal, console).await?;
            }
            Command::Restore(without) => {
                planned_restore::restore(self.load_locked().await?, without, console).await?;
            }
            Command::Resume(endpoint) => {
                resume(self.load_locked().await?, endpoint, console).await?
            }
            Command::Continue => {
                planned_restore::start_controllers(self.load_locked().await?, console)?;
            }
            Command::Join(target) => self.join(target).await?,
            Command::Finish => continue_operation(self.load_locked().await?, console)?,
        }
        Ok(Reply::Done)
    }

    async fn load(&self) -> Result<LocalNode> {
        let settings = &self.settings;
        LocalNode::load(&settings.backup_path, None, settings.user.clone()).await
    }

    async fn load_locked(&self) -> Result<LocalNode> {
        let lock = self.lock.clone();
        let lock = lock.ok_or_else(|| problem!("this session has not locked the node"))?;
        let mut node = self.load().await?;
        node.journal_file.adopt(lock);
        Ok(node)
    }

    async fn identify(&self, query: &SourceQuery) -> Result<NodeIdentity> {
        check_root()?;
        let requested = ClusterRestoreOptions {
            from: query.into(),
            without: Vec::new(),
            together: None,
            skip_hash_check: false,
            allow_corrupt_alarm: false,
            dry_run: true,
        };
        let (path, user) = (&self.settings.backup_path, self.settings.user.clone());
        match LocalNode::load(path, Some(&requested), user).await {
            Ok(node) => Ok(NodeIdentity::Member(node.name().into())),
            Err(RecoveryError::PlatformManaged(advice)) if advice.platform == Platform::Plain => {
                Ok(NodeIdentity::Blank)
            }
            Err(RecoveryError::PlatformManaged(advice)) => Ok(NodeIdentity::Managed(ManagedNode {
                is_member_lost: advice.is_member_lost,
                has_quorum: advice.has_quorum,
                revision: advice.revision,
                steps: advice.text,
            })),
            // Only a platform's steps resolve the data this early. Another node may have it.
            Err(error @ (RecoveryError::Resolve(_) | RecoveryError::Restore(_))) => {
                Ok(NodeIdentity::Managed(ManagedNode {
                    steps: error.to_string(),
                    ..ManagedNode::default()
                }))
            }
            Err(error) => Err(error),
        }
    }

    fn lock(&mut self, administrator: &str) -> Result<Reply> {
        match JournalFile::for_node(Path::new("/")).try_lock() {
            Ok(lock) => self.lock = Some(lock),
            Err(ControlPlaneError::Busy) => return Ok(Reply::Busy(LockHolder::read())),
            Err(error) => return Err(error.into()),
        }
        self.holder.announce(administrator);
        Ok(Reply::Done)
    }

    async fn join(&self, target: JoinTarget) -> Result<()> {
        let node = self.load_locked().await?;
        let cluster = cluster_at(&node, &target.endpoint).await?;
        // The join itself reports a different history.
        if cluster.history.matches(&target.history) {
            let client = MemberClient::connect(&node.connection_to(&target.endpoint)).await?;
            for id in target.stale_members {
                client.remove_member(id).await?;
            }
        }
        let policy = JoinPolicy::Only(target.history);
        join(node, Some(target.endpoint), &policy, self.console).await
    }

    /// Runs `backup` as a separate process, because it enters a sandbox. It is never allowed to
    /// make room, since that could remove the backup that is about to be restored.
    fn back_up(&self, node: &LocalNode) -> Result<()> {
        let path = &self.settings.backup_path;
        let db_bytes = node.data_dir().join(DB_FILE).metadata()?.len();
        let space = Repository::create(path)?.space()?;
        // The backup server may be writing a backup of its own.
        if !space.has_space_for(db_bytes.saturating_mul(2), None) {
            bail!("not enough free space in {}", path.display());
        }
        let mut backup = std::process::Command::new(std::env::current_exe()?);
        backup.args([
            "backup",
            "--min-free=1",
            "--lock-timeout=1m",
            "--backup-dir",
        ]);
        if let Some(user) = &self.settings.user {
            backup.env("ETCDCTL_USER", &user.name);
            backup.env("ETCDCTL_PASSWORD", &user.password);
        }
        let output = backup.arg(path).stdin(Stdio::null()).output()?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(())
    }
}

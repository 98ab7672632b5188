//! Holds the state that all requests share.

use super::health::ClusterHealth;
use super::indexer::Indexer;
use super::node::NodePool;
use super::restore_preview::{ProposedRestore, RestorePreview};
use super::target::{UiBackend, UiTarget};
use crate::error::Result;
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;
use tokio::sync::Mutex;

/// The overview refreshes itself at this interval.
const MAX_HEALTH_AGE: SignedDuration = SignedDuration::from_secs(30);

pub(crate) struct Source {
    pub(crate) target: UiTarget,
    pub(crate) indexer: Indexer,
    pool: NodePool,
    health: Mutex<Option<Arc<ClusterHealth>>>,
    /// A plan scans a node's database, so only one is computed at a time.
    planning: Mutex<()>,
}

impl Source {
    /// Starts indexing. Must be called within the runtime.
    pub(crate) fn start(target: UiTarget) -> Arc<Self> {
        let source = Arc::new(Source {
            pool: NodePool::new(target.backend.clone()),
            target,
            indexer: Indexer::default(),
            health: Mutex::default(),
            planning: Mutex::default(),
        });
        let shared = source.clone();
        std::thread::spawn(move || shared.indexer.run(&shared.pool));
        source
    }

    /// Uses the wall clock, because the monotonic clock stops while a laptop is suspended.
    pub(crate) fn recent_health(&self) -> Option<Arc<ClusterHealth>> {
        self.health
            .try_lock()
            .ok()?
            .clone()
            .filter(|health| Timestamp::now().duration_since(health.at).abs() < MAX_HEALTH_AGE)
    }

    pub(crate) fn check_health(&self, client: &kube::Client) -> Result<Arc<ClusterHealth>> {
        let mut cached = self.health.blocking_lock();
        let health = ClusterHealth::read(&self.pool, client).map(Arc::new);
        *cached = health.clone().ok();
        health
    }

    /// Returns `None` without a cluster, or if the user has left the page before the plan's turn. A
    /// plan is never interrupted, because its query would keep running on the node.
    pub(crate) fn preview(
        &self,
        restore: &ProposedRestore<'_>,
        is_abandoned: impl Fn() -> bool,
    ) -> Option<RestorePreview> {
        let UiBackend::Cluster { client, node } = self.target.backend.clone() else {
            return None;
        };
        let _turn = self.planning.blocking_lock();
        (!is_abandoned()).then(|| self.pool.runtime.block_on(restore.preview(client, node)))
    }
}

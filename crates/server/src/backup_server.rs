//! Starts the backup server: its main loop and the background tasks around it.

#[cfg(feature = "kubernetes")]
use crate::cluster::{backup_watch, node_backup};
use crate::http::listener;
#[cfg(feature = "kubernetes")]
use crate::http::secure::{self, SecureListenerConfig};
use crate::main_loop::MainLoop;
use crate::plan::BackupPlan;
use crate::state::{ServerState, StaticConfig};
use crate::supervisor;
use crate::tasks::upgrade_readiness::{self, UpgradeCheckFn};
#[cfg(feature = "offsite")]
use crate::upload::config::UploadConfig;
#[cfg(all(feature = "kubernetes", feature = "offsite"))]
use crate::upload::target_watch::TargetWatcher;
#[cfg(feature = "offsite")]
use crate::upload::uploader::Uploader;
use backup::node::NodeOptions;
use backup::stop::Stop;
use disk::DiskWatchdog;
use policy::schedule::defrag_window::DefragWindow;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

pub struct ServerOptions {
    pub node: NodeOptions,
    pub backup_path: PathBuf,
    /// The initial plan. It changes only with `follow_backup`.
    pub plan: BackupPlan,
    /// The daily window for automatic defragmentation.
    pub defragment_between: Option<DefragWindow>,
    /// The address for `/metrics`, `/healthz` and `/readyz`.
    pub listen: SocketAddr,
    pub check_upgrade: UpgradeCheckFn,
    /// Also serves `/metrics` over TLS.
    #[cfg(feature = "kubernetes")]
    pub secure_listener: Option<SecureListenerConfig>,
    /// The `Backup` resource to take the plan from, for a server in a static pod.
    #[cfg(feature = "kubernetes")]
    pub follow_backup: Option<String>,
    /// The initial upload configuration. It changes only with `follow_offsite_target`.
    #[cfg(feature = "offsite")]
    pub uploads: UploadConfig,
    /// Whether to take the upload configuration from the cluster's `OffsiteTarget`.
    #[cfg(all(feature = "kubernetes", feature = "offsite"))]
    pub follow_offsite_target: bool,
    /// The directory with the credentials for the `OffsiteTarget`.
    #[cfg(all(feature = "kubernetes", feature = "offsite"))]
    pub offsite_credentials: Option<PathBuf>,
}

/// Runs until `stop` is signaled. The background tasks end with the runtime.
pub async fn run(options: ServerOptions, stop: Stop) {
    let plan = watch::Sender::new(options.plan.clone());
    let requests = watch::Sender::new(0);
    let config = StaticConfig {
        repository: options.backup_path.clone(),
        reserve_bytes: options.node.reserve_bytes,
        host_root: options.node.host_root.clone(),
    };
    let state = Arc::new(ServerState::new(config, plan.subscribe()));
    let (watched, shown) = (state.clone(), state.clone());
    supervisor::spawn("backup directory scan", move || {
        watched.clone().watch_repository()
    });
    let checked = state.clone();
    supervisor::spawn("upgrade check", move || {
        upgrade_readiness::check_periodically(checked.clone(), options.check_upgrade)
    });
    supervisor::spawn("health and metrics endpoint", move || {
        listener::serve(options.listen, shown.clone())
    });
    #[cfg(feature = "kubernetes")]
    if let Some(listener) = options.secure_listener.clone() {
        match node_backup::in_cluster_client() {
            Some(client) => {
                let shown = state.clone();
                supervisor::spawn("TLS metrics endpoint", move || {
                    secure::serve(listener.clone(), client.clone(), shown.clone())
                });
            }
            None => tracing::error!(
                "cannot serve metrics over TLS: --secure-listen-address requires a \
                 Kubernetes service account to authorize requests. Continuing \
                 without the TLS endpoint"
            ),
        }
    }
    let writes = Arc::<tokio::sync::Mutex<()>>::default();
    #[cfg(feature = "offsite")]
    let uploads = watch::Sender::new(options.uploads.clone());
    #[cfg(feature = "offsite")]
    let uploader = Uploader {
        wanted: uploads.subscribe(),
        backup_path: options.backup_path.clone(),
        stop: stop.clone(),
        state: state.clone(),
        writes: writes.clone(),
    };
    #[cfg(feature = "offsite")]
    supervisor::spawn("off-site uploads", move || uploader.clone().run());
    let main_loop = MainLoop {
        node: options.node.clone(),
        backup_path: options.backup_path.clone(),
        is_in_pod: options.is_in_pod(),
        stop,
        requests: requests.subscribe(),
        disk: DiskWatchdog::default(),
        hung: Mutex::default(),
        state: state.clone(),
        writes,
        defragment_between: options.defragment_between,
    };
    let plans = plan.subscribe();
    #[cfg(all(feature = "kubernetes", feature = "offsite"))]
    let also = options.follow_target(uploads);
    #[cfg(all(feature = "kubernetes", not(feature = "offsite")))]
    let also = None;
    #[cfg(feature = "kubernetes")]
    backup_watch::start(
        options.follow_backup.as_deref(),
        &options.node.node_name(),
        &state,
        plan,
        requests,
        also,
    );
    main_loop.run(plans).await;
}

impl ServerOptions {
    fn is_in_pod(&self) -> bool {
        // The kubelet may start a static pod before it knows the API server's Service.
        #[cfg(feature = "kubernetes")]
        if self.follow_backup.is_some() {
            return true;
        }
        std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
    }

    /// Starts watching the `OffsiteTarget`. A static pod has no client yet, so there it returns a
    /// callback that starts the watch later.
    #[cfg(all(feature = "kubernetes", feature = "offsite"))]
    fn follow_target(
        &self,
        wanted: watch::Sender<UploadConfig>,
    ) -> Option<backup_watch::ClientTaskSpawner> {
        if !self.follow_offsite_target {
            return None;
        }
        let node = self.node.node_name();
        let credentials = self.offsite_credentials.clone();
        let target = TargetWatcher {
            node,
            credentials,
            wanted,
        };
        let start = move |client: kube::Client| {
            let target = target.clone();
            supervisor::spawn("OffsiteTarget/default", move || {
                target.clone().follow(client.clone())
            })
        };
        if self.follow_backup.is_some() {
            return Some(Box::new(start));
        }
        if let Some(client) = node_backup::in_cluster_client() {
            start(client);
        }
        None
    }
}

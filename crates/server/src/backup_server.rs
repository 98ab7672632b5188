//! Starts the backup server: its main loop and the background tasks around it.

use crate::backup_plan::BackupPlan;
#[cfg(feature = "kubernetes")]
use crate::cluster::{backup_watch, node_backup_status};
use crate::http::listener;
#[cfg(feature = "kubernetes")]
use crate::http::secure::{self, MetricsTlsConfig};
use crate::main_loop::MainLoop;
use crate::state::drill::DrillMode;
use crate::state::{ServerState, StaticConfig};
use crate::supervisor;
use crate::tasks::drill::DrillTask;
use crate::tasks::upgrade_readiness::{self, UpgradeCheckFn};
use crate::tasks::{log_verification, recovery_point, unscheduled_backups};
#[cfg(feature = "offsite")]
use crate::upload::config::UploadMode;
#[cfg(all(feature = "kubernetes", feature = "offsite"))]
use crate::upload::target_watch::TargetWatcher;
#[cfg(feature = "offsite")]
use crate::upload::{changes, heartbeat, uploader::Uploader};
use backup::node_discovery::NodeDiscoveryOptions;
use backup::stop_signal::StopSignal;
use disk::DiskWatchdog;
use policy::schedule::defrag_window::DefragWindow;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
#[cfg(feature = "offsite")]
use tokio::sync::watch;

pub struct BackupServerOptions {
    pub node: NodeDiscoveryOptions,
    pub backup_path: PathBuf,
    /// The initial plan. It changes only with `follow_backup`.
    pub plan: BackupPlan,
    /// The daily window for automatic defragmentation.
    pub defragment_between: Option<DefragWindow>,
    /// The address for `/metrics`, `/healthz` and `/readyz`.
    pub listen: SocketAddr,
    pub drills: DrillMode,
    pub check_upgrade: UpgradeCheckFn,
    /// Also serves `/metrics` over TLS.
    #[cfg(feature = "kubernetes")]
    pub secure_listener: Option<MetricsTlsConfig>,
    /// The `Backup` resource to take the plan from, for a server in a static pod.
    #[cfg(feature = "kubernetes")]
    pub follow_backup: Option<String>,
    /// The initial upload configuration. It changes only with `follow_offsite_target`.
    #[cfg(feature = "offsite")]
    pub uploads: UploadMode,
    /// Whether to take the upload configuration from the cluster's `OffsiteTarget`.
    #[cfg(all(feature = "kubernetes", feature = "offsite"))]
    pub follow_offsite_target: bool,
    /// The directory with the credentials for the `OffsiteTarget`, and the heartbeat URL.
    #[cfg(feature = "offsite")]
    pub offsite_credentials: Option<PathBuf>,
}

/// Runs until `stop` is signaled. The background tasks end with the runtime.
pub async fn run(options: BackupServerOptions, stop: StopSignal) {
    let config = StaticConfig {
        repository: options.backup_path.clone(),
        reserve_bytes: options.node.reserve_bytes,
        host_root: options.node.host_root.clone(),
    };
    let state = Arc::new(ServerState::new(config, options.plan.clone()));
    let (scan_state, http_state) = (state.clone(), state.clone());
    supervisor::spawn("backup directory scan", move || {
        scan_state.clone().watch_repository()
    });
    state.update_drills(|drills| drills.off_by_flag = options.drills == DrillMode::Off);
    let drills = DrillTask {
        node: options.node.clone(),
        state: state.clone(),
        mode: options.drills,
    };
    supervisor::spawn("restore drills", move || drills.clone().run());
    let measured = state.clone();
    supervisor::spawn("recovery point", move || {
        recovery_point::measure(measured.clone())
    });
    let verified = state.clone();
    supervisor::spawn("change log verification", move || {
        log_verification::run(verified.clone())
    });
    let (node, watched) = (options.node.clone(), state.clone());
    supervisor::spawn("unscheduled backups", move || {
        unscheduled_backups::run(node.clone(), watched.clone())
    });
    let check_state = state.clone();
    supervisor::spawn("upgrade check", move || {
        upgrade_readiness::check_periodically(check_state.clone(), options.check_upgrade)
    });
    supervisor::spawn("health and metrics endpoint", move || {
        listener::serve(options.listen, http_state.clone())
    });
    #[cfg(feature = "kubernetes")]
    if let Some(listener) = options.secure_listener.clone() {
        match node_backup_status::in_cluster_client() {
            Some(client) => {
                let http_state = state.clone();
                supervisor::spawn("TLS metrics endpoint", move || {
                    secure::serve(listener.clone(), client.clone(), http_state.clone())
                });
            }
            None => tracing::error!(
                "cannot serve metrics over TLS: --secure-listen-address requires a \
                 Kubernetes service account to authorize requests. Continuing \
                 without the TLS endpoint"
            ),
        }
    }
    #[cfg(feature = "offsite")]
    let uploads = watch::Sender::new(options.uploads.clone());
    #[cfg(feature = "offsite")]
    options.spawn_uploads(&uploads, &state, &stop);
    let main_loop = MainLoop {
        node: options.node.clone(),
        is_in_pod: options.is_in_pod(),
        stop,
        requests: state.requests.subscribe(),
        disk: DiskWatchdog::default(),
        hung: Mutex::default(),
        state: state.clone(),
        defragment_between: options.defragment_between,
    };
    #[cfg(all(feature = "kubernetes", feature = "offsite"))]
    let spawn_extra = options.follow_target(uploads);
    #[cfg(all(feature = "kubernetes", not(feature = "offsite")))]
    let spawn_extra = None;
    #[cfg(feature = "kubernetes")]
    backup_watch::start(
        options.follow_backup.as_deref(),
        &options.node.node_name(),
        &state,
        spawn_extra,
    );
    main_loop.run().await;
    // After an uninstallation, no server would remove the copy of the database.
    let was_active = state.is_active();
    state.set_standby(true);
    if was_active {
        let removing = supervisor::run_at_low_priority(move || {
            drill::nightly::remove_scratch(state.repository())
        });
        let _ = tokio::time::timeout(std::time::Duration::from_secs(1), removing).await;
    }
}

impl BackupServerOptions {
    #[cfg(feature = "offsite")]
    fn spawn_uploads(
        &self,
        uploads: &watch::Sender<UploadMode>,
        state: &Arc<ServerState>,
        stop: &StopSignal,
    ) {
        let uploader = Uploader {
            config: uploads.subscribe(),
            stop: stop.clone(),
            state: state.clone(),
        };
        supervisor::spawn("off-site uploads", move || uploader.clone().run());
        let (config, shared) = (uploads.subscribe(), state.clone());
        supervisor::spawn("change uploads", move || {
            changes::run(config.clone(), shared.clone())
        });
        let (dir, config, shared) = (
            self.offsite_credentials.clone(),
            uploads.subscribe(),
            state.clone(),
        );
        supervisor::spawn("heartbeat", move || {
            heartbeat::run(dir.clone(), config.clone(), shared.clone())
        });
    }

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
        uploads: watch::Sender<UploadMode>,
    ) -> Option<backup_watch::ClientTaskSpawner> {
        if !self.follow_offsite_target {
            return None;
        }
        uploads.send_replace(UploadMode::NotSelected);
        let target = TargetWatcher {
            node: self.node.node_name(),
            credentials: self.offsite_credentials.clone(),
            config: uploads,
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
        if let Some(client) = node_backup_status::in_cluster_client() {
            start(client);
        }
        None
    }
}

//! Runs the operator: waits for the cluster and the lease, then runs the controllers.

use crate::cache::Cache;
use crate::context::Context;
use crate::controllers::{
    crd_problems, default_backup, drill, etcd_backup, etcd_backup_cleanup, freshness,
    openshift_settings_sync, periodic_backup, saved_backup_settings, volume_provisioning,
};
use crate::install::crds;
use crate::metrics_state::SharedMetricsState;
use crate::options::{self, OperatorOptions};
use cluster_api::api_group::ApiGroup;
use cluster_client::cluster_info::{self, ClusterInfo};
use cluster_client::leader_election::LeaderLease;
use cluster_client::{api_error_message, operator_namespace};
use kube::Client;
use platform::Platform;
use std::future::{Future, pending};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    /// Another replica may hold the lease, so this one must not write.
    #[error("lost the lease: {0}")]
    LeaseLost(String),
    #[error("the operator must restart because a feature gate or CRD has changed")]
    ClusterChanged,
}

/// Delay before the first retry of a request. It doubles with each retry.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// How often a standby installation checks whether the active one is still installed.
const OTHER_OPERATOR_INTERVAL: Duration = Duration::from_secs(15);

/// Retries an essential request until it succeeds. Exiting during an API server outage would make
/// the kubelet delay the restart by minutes.
async fn retry_until_success<T, F>(action: &str, attempt: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, kube::Error>>,
{
    let mut delay = INITIAL_RETRY_DELAY;
    let mut reported = String::new();
    loop {
        let problem = match attempt().await {
            Ok(value) => return value,
            Err(error) => api_error_message(&error),
        };
        if problem != reported {
            tracing::warn!("cannot {action}: {problem}; retrying");
            reported = problem;
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(MAX_RETRY_DELAY);
    }
}

/// Waits until a task panics, ignoring tasks that finish normally.
async fn wait_for_panic(tasks: &mut JoinSet<()>) {
    loop {
        match tasks.join_next().await {
            Some(Ok(())) => {}
            Some(Err(_)) => return,
            None => return pending().await,
        }
    }
}

/// Runs until `stop` completes, the lease is lost, a feature gate or CRD changes, or a controller
/// stops. The caller must then exit. After `stop`, another replica can take the lease immediately.
pub async fn run(
    client: Client,
    options: OperatorOptions,
    state: Arc<SharedMetricsState>,
    stop: impl Future<Output = ()>,
) -> Result<(), OperatorError> {
    let mut stop = pin!(stop);
    let (cluster, lease) = tokio::select! {
        ready = wait_for_lease(&client, &options) => ready?,
        () = &mut stop => return Ok(()),
    };
    tracing::info!("acquired the lease; this replica is now active");
    state.update(|state| state.leader = true);
    let context = Arc::new(Context::new(client, options, cluster, lease.clone(), state));
    tokio::select! {
        reason = lease.renew_until_lost() => Err(OperatorError::LeaseLost(reason)),
        () = cluster_info::wait_for_change(&context.client, &context.cluster) => Err(OperatorError::ClusterChanged),
        result = run_controllers(context.clone()) => result,
        () = &mut stop => {
            lease.release().await;
            Ok(())
        }
    }
}

async fn read_cluster(client: &Client) -> ClusterInfo {
    let read = || cluster_info::read_cluster_info(client);
    retry_until_success("read the cluster configuration", read).await
}

/// Reads the cluster's properties, first waiting until any operator that is active in another
/// namespace has been uninstalled.
async fn wait_until_active_installation(client: &Client) -> ClusterInfo {
    let mut is_reported = false;
    loop {
        let cluster = read_cluster(client).await;
        // In a pod, this is the pod's namespace.
        let own = client.default_namespace();
        if cluster.platform != Platform::OpenShift
            || !operator_namespace::must_wait(own, &cluster.namespace)
        {
            return cluster;
        }
        if !is_reported {
            tracing::warn!(
                "{}",
                operator_namespace::second_operator_message(&cluster.namespace, own)
            );
            is_reported = true;
        }
        tokio::time::sleep(OTHER_OPERATOR_INTERVAL).await;
    }
}

async fn wait_for_lease(
    client: &Client,
    options: &OperatorOptions,
) -> Result<(ClusterInfo, Arc<LeaderLease>), OperatorError> {
    let cluster = wait_until_active_installation(client).await;
    tracing::info!(
        namespace = cluster.namespace,
        platform = cluster.platform.name(),
        "started as {}",
        options.identity
    );
    let namespace = || crds::create_namespace(client, &cluster.namespace);
    retry_until_success("create the namespace", namespace).await;
    if cluster.external {
        tracing::warn!("{}", cluster_info::EXTERNAL_CONTROL_PLANE_MESSAGE);
        return pending().await;
    }
    let lease =
        LeaderLease::acquire(client, &cluster.namespace, &options.identity, cluster.group).await;
    // Acquiring the lease may have taken days, and stale information must not decide which CRDs are
    // created.
    if read_cluster(client).await == cluster {
        Ok((cluster, Arc::new(lease)))
    } else {
        Err(OperatorError::ClusterChanged)
    }
}

async fn run_controllers(context: Arc<Context>) -> Result<(), OperatorError> {
    let apply = || context.write(crds::apply_crds(&context.client, &context.cluster));
    retry_until_success("create the CRDs", apply).await;
    let restore = || saved_backup_settings::restore(&context);
    retry_until_success("recreate Backups from their saved settings", restore).await;
    let is_own_group = context.cluster.group == ApiGroup::Lifeboat;
    if is_own_group {
        let mark = || context.write(crds::mark_own_group(&context.client));
        retry_until_success("mark the API group as in use", mark).await;
    }
    let enabled = context.options.controllers.clone();
    let evaluates = enabled.contains(options::FRESHNESS);
    context.state.update(|state| state.evaluates = evaluates);
    // Aborted with the lease, like the controllers.
    let mut watches = JoinSet::new();
    let cache = Cache::start(
        &context.client,
        &context.cluster.namespace,
        context.cluster.group,
        &context.state,
        &mut watches,
    );
    let mut tasks = JoinSet::new();
    tasks.spawn(crd_problems::run(context.clone(), cache.clone()));
    tasks.spawn(crd_problems::report_wrong_group(context.clone()));
    tasks.spawn(saved_backup_settings::run(context.clone(), cache.clone()));
    if is_own_group && context.cluster.platform == Platform::OpenShift {
        tasks.spawn(openshift_settings_sync::run(context.clone(), cache.clone()));
    }
    if enabled.contains(options::DEFAULT_BACKUP) {
        tasks.spawn(default_backup::run(context.clone(), cache.clone()));
    }
    if enabled.contains(options::PERIODIC_BACKUP) {
        tasks.spawn(periodic_backup::run(context.clone(), cache.clone()));
    }
    let supports_requests = context.cluster.etcd_backup_problem.is_none();
    if supports_requests && enabled.contains(options::ETCD_BACKUP) {
        tasks.spawn(etcd_backup::run(context.clone(), cache.clone()));
    }
    if supports_requests && enabled.contains(options::BACKUP_REMOVAL) {
        tasks.spawn(etcd_backup_cleanup::run(context.clone(), cache.clone()));
    }
    if enabled.contains(options::VOLUMES) {
        tasks.spawn(volume_provisioning::run(context.clone(), cache.clone()));
    }
    if let Some(image) = context.options.active_drill_image() {
        tasks.spawn(drill::run(context.clone(), cache.clone(), image.clone()));
    }
    if evaluates {
        tasks.spawn(freshness::run(context.clone(), cache));
    }
    // Controllers never finish normally, and a panicked watch would leave them with a stale cache.
    tokio::select! {
        _ = tasks.join_next() => {}
        () = wait_for_panic(&mut watches) => {}
    }
    Ok(())
}

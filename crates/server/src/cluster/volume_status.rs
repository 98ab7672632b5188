//! Reports the status of a node's volume in its `NodeBackup`.

use cluster_api::resources::{NodeBackup, VolumeStatus};
use cluster_client::error::{api_error_message, with_timeout};
use cluster_client::object_names::VOLUME_MANAGER;
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, Resource};
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How often an unchanged status is rewritten to show that the server is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(120);

/// Writes each status change until the process exits.
pub(crate) async fn report_status(
    client: Client,
    node: String,
    mut report: watch::Receiver<VolumeStatus>,
) {
    let api: Api<NodeBackup> = Api::all(client);
    let mut written: Option<(VolumeStatus, Instant)> = None;
    while report.changed().await.is_ok() {
        let status = report.borrow_and_update().clone();
        let is_unchanged = written.as_ref().is_some_and(|(before, at)| {
            let same = VolumeStatus {
                checked_at: before.checked_at.clone(),
                ..status.clone()
            };
            same == *before && at.elapsed() < HEARTBEAT_INTERVAL
        });
        if is_unchanged {
            continue;
        }
        let patch = Patch::Apply(json!({
            "apiVersion": NodeBackup::api_version(&()),
            "kind": NodeBackup::kind(&()),
            "metadata": {"name": node},
            "status": {"volume": status},
        }));
        let params = PatchParams::apply(VOLUME_MANAGER).force();
        let writing = api.patch_status(&node, &params, &patch);
        let problem = match with_timeout(REQUEST_TIMEOUT, writing).await {
            Ok(_) => {
                written = Some((status, Instant::now()));
                continue;
            }
            // The node's backup server creates the `NodeBackup`.
            Err(kube::Error::Api(response)) if response.code == 404 => continue,
            Err(error) => api_error_message(&error),
        };
        tracing::warn!(
            "cannot report the volume status to NodeBackup/{node}: {problem}; this does not \
             affect the backups themselves"
        );
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

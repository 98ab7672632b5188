//! Connects to the API server of this node with the administrator's credentials.
//!
//! `admin.conf` names the cluster's shared address. kube-vip holds that address with a Lease and
//! releases it when it cannot renew the Lease, so the address disappears when etcd is full
//! (kube-vip/kube-vip: `pkg/cluster/clusterLeaderElection.go`).

use crate::cli::flags::cluster::ClusterArgs;
use crate::cli::output;
use anyhow::{Context, anyhow};
use host::host_root::HostRoot;
use kube::Client;
use platform::Platform;
use platform::control_plane::OwnApiServer;
use std::path::Path;
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Returns a client and a description of its cluster. An explicit `kubeconfig` is used as it is.
pub(super) async fn connect(
    kubeconfig: Option<&Path>,
    platform: Platform,
    root: &HostRoot<'_>,
) -> anyhow::Result<(Client, String)> {
    let admin = || platform.admin_kubeconfig().map(|path| root.target(path));
    let file = kubeconfig.map(Path::to_path_buf).or_else(admin);
    let file = file.context(
        "no kubeconfig found in the usual locations on this node: specify one with \
         --kubeconfig FILE",
    )?;
    let cluster = ClusterArgs::of_file(file);
    let client = cluster.client().await?;
    if kubeconfig.is_none()
        && let Some(local) = OwnApiServer::from_manifest(root)
    {
        let url = output::one_line(&local.url);
        match connect_at(&cluster, &local.url).await {
            Ok(client) => {
                return Ok((
                    client,
                    format!("Target cluster: {url} (this node's API server)"),
                ));
            }
            Err(problem) => output::note(&format!(
                "cannot use this node's API server at {url}: {}; falling back to the \
                 address in the kubeconfig",
                output::with_causes(&problem)
            )),
        }
    }
    Ok((client, cluster.described().await))
}

async fn connect_at(cluster: &ClusterArgs, url: &str) -> anyhow::Result<Client> {
    let client = cluster.client_at(url).await?;
    tokio::time::timeout(ANSWER_WITHIN, client.apiserver_version())
        .await
        .context("request timed out")?
        .map_err(|error| anyhow!(cluster_client::api_error_message(&error)))?;
    Ok(client)
}

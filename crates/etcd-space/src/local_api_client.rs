//! Connects to the API server of this node with the administrator's credentials.
//!
//! `admin.conf` names the cluster's shared address. kube-vip holds that address with a Lease and
//! releases it when it cannot renew the Lease, so the address disappears when etcd is full
//! (kube-vip/kube-vip: `pkg/cluster/clusterLeaderElection.go`).

use cluster_client::{api_error_message, with_request_timeout};
use host::host_root::HostRoot;
use kube::Client;
use kubeconfig::{ConnectionSettings, KubeClientFactory, KubeconfigOverrides};
use platform::Platform;
use platform::control_plane::LocalApiServerConfig;
use std::path::Path;
use std::time::Duration;
use text::display::with_causes;
use text::escape::one_line;
use tokio::time::error::Elapsed;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum ApiServerConnectError {
    #[error(
        "no kubeconfig found in the usual locations on this node: specify one with \
         --kubeconfig FILE"
    )]
    NoKubeconfig,
    #[error(transparent)]
    Kubeconfig(#[from] kubeconfig::Error),
    #[error(transparent)]
    Url(#[from] http::uri::InvalidUri),
    #[error("request timed out")]
    Timeout(#[from] Elapsed),
    #[error("{}", api_error_message(.0))]
    Api(Box<kube::Error>),
}

/// A warning that the shared address is used instead of this node's API server.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot use this node's API server at {url}: {}; falling back to the address in the kubeconfig",
    with_causes(error)
)]
pub struct ApiServerFallbackWarning {
    url: String,
    error: ApiServerConnectError,
}

/// Returns a client and a description of its cluster. An explicit `kubeconfig` is used unchanged.
pub async fn connect(
    kubeconfig: Option<&Path>,
    platform: Platform,
    root: &HostRoot<'_>,
    warn: &dyn Fn(ApiServerFallbackWarning),
) -> Result<(Client, String), ApiServerConnectError> {
    let admin = || platform.admin_kubeconfig().map(|path| root.resolve(path));
    let file = kubeconfig.map(Path::to_path_buf).or_else(admin);
    let overrides = KubeconfigOverrides {
        kubeconfig: Some(file.ok_or(ApiServerConnectError::NoKubeconfig)?),
        ..KubeconfigOverrides::default()
    };
    let connection = KubeClientFactory::new(ConnectionSettings::load(&overrides)?)?;
    let client = with_request_timeout(connection.client().await?, None);
    if kubeconfig.is_none()
        && let Some(local) = LocalApiServerConfig::from_manifest(root)
    {
        let url = one_line(&local.url);
        match connect_at(&connection, &local.url).await {
            Ok(client) => return Ok((client, format!("{url} (this node's API server)"))),
            Err(error) => warn(ApiServerFallbackWarning { url, error }),
        }
    }
    let settings = connection.settings();
    let context = settings.context.as_ref();
    let context = context.map_or_else(String::new, |context| format!(" (context {context})"));
    let address = &settings.config.cluster_url;
    Ok((client, one_line(&format!("{address}{context}"))))
}

async fn connect_at(
    connection: &KubeClientFactory,
    url: &str,
) -> Result<Client, ApiServerConnectError> {
    let connection = connection.direct_to(url.parse()?);
    let client = with_request_timeout(connection.client().await?, None);
    tokio::time::timeout(PROBE_TIMEOUT, client.apiserver_version())
        .await?
        .map_err(|error| ApiServerConnectError::Api(Box::new(error)))?;
    Ok(client)
}

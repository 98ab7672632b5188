//! Defines the errors of queries that run in backup server pods.

use cluster_client::pods::exec::ExecError;
use text::error_chain::with_causes;

/// An error that prevented every node from answering a query.
#[derive(Debug, thiserror::Error)]
pub enum RemoteQueryError {
    #[error("the API server is not responding")]
    ApiServerTimeout(#[source] tokio::time::error::Elapsed),
    #[error("{0}")]
    ListNodes(cluster_client::ApiError),
    #[error("no backups found on any node; run `kubectl lifeboat status` for details")]
    NoBackups,
    #[error("{}", Vec::from_iter(.0.iter().map(ToString::to_string)).join("\n"))]
    AllNodesFailed(Vec<FailedNodeQuery>),
    #[error("the node returned no space usage data")]
    NoUsageData,
    #[error("no node returned an upgrade check result")]
    NoUpgradeData,
}

#[derive(Debug, thiserror::Error)]
#[error("{node}: {}", with_causes(.error))]
pub struct FailedNodeQuery {
    pub node: String,
    pub error: NodeQueryError,
}

#[derive(Debug, thiserror::Error)]
pub enum NodeQueryError {
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("the API server did not open a {0} stream")]
    NoStream(&'static str),
    #[error("connection lost")]
    Read(#[source] std::io::Error),
    #[error("the node is not responding")]
    Timeout,
    #[error(
        "cannot parse the backup server's response (it may be running an incompatible version of \
         etcd-lifeboat; try upgrading it)"
    )]
    Parse(#[source] serde_json::Error),
    #[error(
        "invalid response from the backup server: line too long. Check the pod's logs, and \
         upgrade the server if it is older than this plugin"
    )]
    LineTooLong,
    #[error("the backup server is too old to support this command; upgrade it")]
    UnsupportedCommand,
    /// The server is too old for one of the flags. Contains its message.
    #[error("{0}")]
    UnsupportedArgument(String),
    #[error("{0}")]
    Failed(String),
}

//! Defines the queries, the interface that answers them, and the warnings that they report.

use crate::result_line::{ResultLine, StorageUsageReport, earlier_state_warning};
use jiff::Timestamp;
use kubernetes_objects::LabelSelector;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use text::escape::one_line;
use text::shell::ShellCommand;
use upgrade_check::{KubernetesVersion, UpgradeReport};

pub use repository::timeline::{BEFORE_DELETION, PointInTime};

/// Receives results one at a time. `Break` asks the query to stop.
pub type ResultLineSink<'s> = &'s mut dyn FnMut(ResultLine) -> ControlFlow<()>;

/// A source of a cluster's history. All methods block.
pub trait ClusterHistory {
    type Error: std::error::Error + Send + Sync + 'static;

    /// Sends a [`ResultLine::AsOf`], and then the objects at that point in time.
    fn get(&self, query: &GetQuery, sink: ResultLineSink<'_>) -> Result<(), Self::Error>;

    /// Sends changes and gaps, the newest first, and then a [`ResultLine::Reach`].
    fn log(&self, query: &LogQuery, sink: ResultLineSink<'_>) -> Result<(), Self::Error>;

    /// Sends gaps, the net change to each object in key order, and then a [`ResultLine::Reach`].
    fn diff(&self, query: &DiffQuery, sink: ResultLineSink<'_>) -> Result<(), Self::Error>;

    /// Returns the space usage and writes by resource and namespace, the largest first.
    fn top(&self) -> Result<StorageUsageReport, Self::Error>;

    /// Finds what would break an upgrade to `to`, or to the next minor release.
    fn upgrade_check(&self, to: Option<KubernetesVersion>) -> Result<UpgradeReport, Self::Error>;
}

/// Selects objects as the arguments of `kubectl get` do.
#[derive(Debug, Clone)]
pub struct ObjectSelector {
    /// Resource types and names, such as `configmap web`, `configmap/web` or `all`.
    pub resources: Vec<String>,
    /// `None` selects all namespaces.
    pub namespace: Option<String>,
    pub selector: Option<LabelSelector>,
}

#[derive(Debug, Clone)]
pub struct GetQuery {
    pub objects: ObjectSelector,
    pub at: PointInTime,
}

#[derive(Debug, Clone)]
pub struct LogQuery {
    pub objects: ObjectSelector,
    pub since: Option<Timestamp>,
    pub limit: u16,
    pub status: bool,
    /// Whether to answer as for a [`DiffQuery`], ignoring `limit` and `status`.
    pub sum: bool,
    /// Used only with `sum`.
    pub until: Option<Timestamp>,
}

#[derive(Debug, Clone)]
pub struct DiffQuery {
    pub objects: ObjectSelector,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
}

pub type WarningHandler = Arc<dyn Fn(QueryWarning) + Send + Sync>;

/// A message for the user that is not part of the result.
#[derive(Debug, thiserror::Error)]
pub enum QueryWarning {
    /// The API server uses an unusual key prefix.
    #[error("auto-detected {}", ShellCommand::fragment().option("--etcd-prefix", .0))]
    DetectedPrefix(String),
    /// The change log lacks the newest changes. The text is that of `outdated` in `AsOf`.
    #[error("{0}")]
    Outdated(String),
    #[error(
        "cannot read the encryption keys from the control-plane archive of {}: {error}",
        .backup.display()
    )]
    UnreadableArchive {
        backup: PathBuf,
        error: Box<restore::RestoreError>,
    },
    /// The backup's metadata gives this reason why it must not be restored.
    #[error(
        "warning: this backup is not suitable for a full restore, and data read from it may be \
         incorrect: {}",
        one_line(.0)
    )]
    NotRestorable(String),
    /// The requested state was not recorded, for this reason.
    #[error("{}", earlier_state_warning(.0))]
    EarlierState(String),
    /// The data is from this earlier incarnation of the cluster.
    #[error("warning: this data is from before etcd was reset or restored ({0})")]
    EarlierIncarnation(String),
    #[error("{0}")]
    Caveat(restore::Caveat),
    /// The change log excludes these prefixes.
    #[error("keys under {} may be missing or outdated because the change log excludes them", .0.join(", "))]
    UnloggedKeys(Vec<String>),
    /// Raw keys were read near a gap in the change log.
    #[error(
        "keys may be missing or outdated because the change log has a gap near {state}; use --from \
         to read from a complete backup instead"
    )]
    UncertainKeys { state: String },
    /// A backup server is still waiting or working.
    #[error("{node}: {message}")]
    Progress { node: String, message: String },
    /// A node is missing from a merged history.
    #[error("{node}: {reason}. Changes recorded only on that node are not shown")]
    NodeSkipped { node: String, reason: String },
}

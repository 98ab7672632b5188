//! Defines the warnings and progress messages that queries report while they run.

use crate::result_line::earlier_state_warning;
use std::path::PathBuf;
use std::sync::Arc;
use text::escape::one_line;
use text::shell::ShellCommand;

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

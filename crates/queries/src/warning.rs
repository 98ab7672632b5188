//! Defines the warnings and progress messages that queries report while they run.

use crate::result_line::earlier_state_warning;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use text::escape::one_line;
use text::shell::ShellCommand;

pub type WarningHandler = Arc<dyn Fn(QueryWarning) + Send + Sync>;

/// A message for the user that is not part of the result.
#[derive(Debug)]
pub enum QueryWarning {
    /// The API server uses an unusual key prefix.
    DetectedPrefix(String),
    /// The change log lacks the newest changes. The text is that of `outdated` in `AsOf`.
    Outdated(String),
    UnreadableArchive {
        backup: PathBuf,
        error: Box<restore::RestoreError>,
    },
    /// The backup's metadata gives this reason why it must not be restored.
    NotRestorable(String),
    /// The requested state was not recorded, for this reason.
    EarlierState(String),
    /// The data is from this earlier incarnation of the cluster.
    EarlierIncarnation(String),
    /// Raw keys were read near a gap in the change log.
    UncertainKeys { state: String },
    /// A backup server is still waiting or working.
    Progress { node: String, message: String },
    /// A node is missing from a merged history.
    NodeSkipped { node: String, reason: String },
}

impl fmt::Display for QueryWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            QueryWarning::DetectedPrefix(prefix) => {
                let flag = ShellCommand::fragment().option("--etcd-prefix", prefix);
                write!(f, "auto-detected {flag}")
            }
            QueryWarning::Outdated(text) => f.write_str(text),
            QueryWarning::UnreadableArchive { backup, error } => write!(
                f,
                "cannot read the encryption keys from the control-plane archive of {}: {error}",
                backup.display()
            ),
            QueryWarning::NotRestorable(reason) => write!(
                f,
                "warning: this backup is not suitable for a full restore, and data read from it \
                 may be incorrect: {}",
                one_line(reason)
            ),
            QueryWarning::EarlierState(why) => f.write_str(&earlier_state_warning(why)),
            QueryWarning::EarlierIncarnation(incarnation) => write!(
                f,
                "warning: this data is from before etcd was reset or restored ({incarnation})"
            ),
            QueryWarning::UncertainKeys { state } => write!(
                f,
                "keys may be missing or outdated because the change log has a gap near {state}; \
                 use --from to read from a complete backup instead"
            ),
            QueryWarning::Progress { node, message } => write!(f, "{node}: {message}"),
            QueryWarning::NodeSkipped { node, reason } => write!(
                f,
                "{node}: {reason}. Changes recorded only on that node are not shown"
            ),
        }
    }
}

//! Classifies the error of a failed backup run.

use backup::BackupRunError;
use etcd_client::MemberError;
use policy::failure_reason::FailureReason;

pub(super) struct RunFailure {
    /// The label value in the metrics.
    pub(super) reason: FailureReason,
    /// The message shown to the user.
    pub(super) problem: String,
    /// Whether to wait for the next scheduled run, because a retry would only add load to the
    /// member.
    pub(super) skip_retry: bool,
}

impl From<BackupRunError> for RunFailure {
    fn from(error: BackupRunError) -> Self {
        RunFailure {
            reason: error.reason(),
            problem: error.to_string(),
            skip_retry: error.should_skip_retry(),
        }
    }
}

/// Classifies `error`. `guessed` means that no configuration file specifies an endpoint. The node
/// is considered to have no etcd only if the default endpoint also refuses the connection.
pub(super) fn classify(error: BackupRunError, guessed: bool) -> RunFailure {
    let (reason, problem) = match error {
        BackupRunError::Member(MemberError::Dial {
            refused: true,
            endpoint,
            ..
        }) if guessed => (
            FailureReason::NoEtcd,
            format!(
                "no etcd found on this node: there is no etcd configuration, and nothing is \
                 listening on {endpoint}"
            ),
        ),
        BackupRunError::Member(problem) if guessed => (
            FailureReason::Node,
            format!(
                "cannot locate etcd: no configuration file on this node specifies an \
                 endpoint, and connecting to the default endpoint failed: {problem}"
            ),
        ),
        other => return other.into(),
    };
    RunFailure {
        reason,
        problem,
        skip_retry: false,
    }
}

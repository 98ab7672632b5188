//! Classifies the error of a failed backup run.

use backup::RunError;
use etcd_client::MemberError;
use policy::failure_reason::Reason;

/// Why a run made no backup.
pub(super) struct RunFailure {
    /// The label value in the metrics.
    pub(super) reason: Reason,
    /// The message for people.
    pub(super) problem: String,
    /// Whether to wait for the next due time, because another try would only put load on the member.
    pub(super) waits_for_the_next_run: bool,
}

impl From<RunError> for RunFailure {
    fn from(error: RunError) -> Self {
        RunFailure {
            reason: error.reason(),
            problem: error.to_string(),
            waits_for_the_next_run: error.waits_for_the_next_run(),
        }
    }
}

/// A node has no etcd only if no file names one and nothing listens on the default endpoint. Otherwise it is unknown.
pub(super) fn classify(error: RunError, guessed: bool) -> RunFailure {
    let (reason, problem) = match error {
        RunError::Member(MemberError::Dial {
            refused: true,
            endpoint,
            ..
        }) if guessed => (
            Reason::NoEtcd,
            format!(
                "no etcd found on this node: there is no etcd configuration, and nothing is \
                 listening on {endpoint}"
            ),
        ),
        RunError::Member(problem) if guessed => (
            Reason::Node,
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
        waits_for_the_next_run: false,
    }
}

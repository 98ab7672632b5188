//! Converts between the outcome of an `EtcdBackup` and its conditions.

use crate::status::conditions::{self, ConditionUpdate};
use cluster_api::conditions::{ConditionType, StatusReason};
use cluster_api::resources::EtcdBackup;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// The outcome of an `EtcdBackup`. The names match upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestOutcome {
    /// The request is waiting or running.
    Pending,
    Completed,
    Failed,
    /// Another request ran instead.
    Skipped,
}

impl RequestOutcome {
    /// Returns the value used as the condition type, condition reason and event reason.
    #[must_use]
    pub fn reason(self) -> StatusReason {
        match self {
            RequestOutcome::Pending => StatusReason::BackupPending,
            RequestOutcome::Completed => StatusReason::BackupCompleted,
            RequestOutcome::Failed => StatusReason::BackupFailed,
            RequestOutcome::Skipped => StatusReason::BackupSkipped,
        }
    }

    pub const ALL: [RequestOutcome; 4] = [
        RequestOutcome::Pending,
        RequestOutcome::Completed,
        RequestOutcome::Failed,
        RequestOutcome::Skipped,
    ];
}

#[must_use]
pub fn current_outcome(request: &EtcdBackup) -> Option<(RequestOutcome, Condition)> {
    let conditions = &request.status.as_ref()?.conditions;
    let holds = conditions
        .iter()
        .find(|condition| condition.status == "True")?;
    let outcome = RequestOutcome::ALL
        .into_iter()
        .find(|outcome| outcome.reason().name() == holds.type_)?;
    Some((outcome, holds.clone()))
}

/// Returns the conditions for a new outcome. Its condition is true, and all others become false.
pub fn conditions_for_outcome(
    before: &[Condition],
    outcome: RequestOutcome,
    message: &str,
    generation: Option<i64>,
) -> Vec<Condition> {
    let now = Timestamp::now();
    let type_ = outcome.reason().name();
    let newest = ConditionUpdate {
        type_: ConditionType::Outcome(outcome.reason()),
        is_true: true,
        reason: outcome.reason(),
        message: message.into(),
    };
    let old = before.iter().filter(|condition| condition.type_ != type_);
    let mut all: Vec<_> = old
        .map(|condition| {
            let over = Condition {
                status: "False".into(),
                ..condition.clone()
            };
            if condition.status == "False" {
                return over;
            }
            Condition {
                last_transition_time: Time(now),
                ..over
            }
        })
        .collect();
    let same = conditions::find_condition(before, type_);
    all.push(newest.to_condition(same, generation, now));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_condition_is_true() {
        let pending = conditions_for_outcome(&[], RequestOutcome::Pending, "waits", Some(1));
        let done = conditions_for_outcome(&pending, RequestOutcome::Completed, "made", Some(1));
        let held: Vec<_> = done
            .iter()
            .map(|condition| (condition.type_.as_str(), condition.status.as_str()))
            .collect();
        assert_eq!(
            held,
            [("BackupPending", "False"), ("BackupCompleted", "True")]
        );
    }
}

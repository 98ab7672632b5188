//! Converts between the outcome of an `EtcdBackup` and its conditions.

use crate::status::conditions::{self, ConditionUpdate};
use cluster_api::conditions::{ConditionType, StatusReason};
use cluster_api::resources::EtcdBackup;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// The outcome of an `EtcdBackup`. The names match upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The request is waiting or running.
    Pending,
    Completed,
    Failed,
    /// Another request ran instead.
    Skipped,
}

impl Outcome {
    /// Returns the value used as the condition type, condition reason and event reason.
    #[must_use]
    pub fn reason(self) -> StatusReason {
        match self {
            Outcome::Pending => StatusReason::BackupPending,
            Outcome::Completed => StatusReason::BackupCompleted,
            Outcome::Failed => StatusReason::BackupFailed,
            Outcome::Skipped => StatusReason::BackupSkipped,
        }
    }

    pub const ALL: [Outcome; 4] = [
        Outcome::Pending,
        Outcome::Completed,
        Outcome::Failed,
        Outcome::Skipped,
    ];
}

#[must_use]
pub fn outcome(request: &EtcdBackup) -> Option<(Outcome, Condition)> {
    let conditions = &request.status.as_ref()?.conditions;
    let holds = conditions
        .iter()
        .find(|condition| condition.status == "True")?;
    let outcome = Outcome::ALL
        .into_iter()
        .find(|outcome| outcome.reason().name() == holds.type_)?;
    Some((outcome, holds.clone()))
}

/// Returns the conditions for a new outcome. Its condition is true, and all others become false.
pub fn conditions(
    before: &[Condition],
    outcome: Outcome,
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
    fn one_condition_holds_at_a_time() {
        let pending = conditions(&[], Outcome::Pending, "waits", Some(1));
        let done = conditions(&pending, Outcome::Completed, "made", Some(1));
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

//! Converts between the outcome of an `EtcdBackup` and its conditions.

use crate::status::conditions::{self, ConditionUpdate};
use cluster_api::conditions::{ConditionType, StatusReason};
use cluster_api::resources::EtcdBackup;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// The outcome of an `EtcdBackup`. The names match upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EtcdBackupOutcome {
    /// The request is waiting or running.
    Pending,
    Completed,
    Failed,
    /// Another request ran instead.
    Skipped,
}

impl EtcdBackupOutcome {
    /// Returns the value used as the condition type, condition reason and event reason.
    #[must_use]
    pub fn reason(self) -> StatusReason {
        match self {
            EtcdBackupOutcome::Pending => StatusReason::BackupPending,
            EtcdBackupOutcome::Completed => StatusReason::BackupCompleted,
            EtcdBackupOutcome::Failed => StatusReason::BackupFailed,
            EtcdBackupOutcome::Skipped => StatusReason::BackupSkipped,
        }
    }

    pub const ALL: [EtcdBackupOutcome; 4] = [
        EtcdBackupOutcome::Pending,
        EtcdBackupOutcome::Completed,
        EtcdBackupOutcome::Failed,
        EtcdBackupOutcome::Skipped,
    ];
}

#[must_use]
pub fn current_outcome(request: &EtcdBackup) -> Option<(EtcdBackupOutcome, Condition)> {
    let conditions = &request.status.as_ref()?.conditions;
    let current = conditions
        .iter()
        .find(|condition| condition.status == "True")?;
    let outcome = EtcdBackupOutcome::ALL
        .into_iter()
        .find(|outcome| outcome.reason().name() == current.type_)?;
    Some((outcome, current.clone()))
}

/// Returns the conditions for a new outcome. Its condition is true, and all others become false.
pub fn conditions_for_outcome(
    before: &[Condition],
    outcome: EtcdBackupOutcome,
    message: &str,
    generation: Option<i64>,
) -> Vec<Condition> {
    let now = Timestamp::now();
    let reason = outcome.reason();
    let type_ = reason.name();
    let newest = ConditionUpdate::new(ConditionType::Outcome(reason), true, reason, message.into());
    let mut updated = before.to_vec();
    updated.retain(|condition| condition.type_ != type_);
    for condition in &mut updated {
        if condition.status != "False" {
            condition.status = "False".into();
            condition.last_transition_time = Time(now);
        }
    }
    let previous = conditions::find_condition(before, type_);
    updated.push(newest.to_condition(previous, generation, now));
    updated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_condition_is_true() {
        let pending = conditions_for_outcome(&[], EtcdBackupOutcome::Pending, "waits", Some(1));
        let done = conditions_for_outcome(&pending, EtcdBackupOutcome::Completed, "made", Some(1));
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

//! Builds conditions and detects whether they have changed.

use cluster_api::conditions::{ConditionType, StatusReason};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionUpdate {
    pub type_: ConditionType,
    pub is_true: bool,
    pub reason: StatusReason,
    pub message: String,
}

pub fn find_condition<'c>(
    conditions: impl IntoIterator<Item = &'c Condition>,
    type_: &str,
) -> Option<&'c Condition> {
    let mut conditions = conditions.into_iter();
    conditions.find(|condition| condition.type_ == type_)
}

impl ConditionUpdate {
    pub fn new(type_: ConditionType, is_true: bool, reason: StatusReason, message: String) -> Self {
        ConditionUpdate {
            type_,
            is_true,
            reason,
            message,
        }
    }

    /// Builds the condition, keeping the transition time if the status is unchanged.
    pub fn to_condition(
        &self,
        before: Option<&Condition>,
        generation: Option<i64>,
        now: Timestamp,
    ) -> Condition {
        let status = if self.is_true { "True" } else { "False" };
        let unchanged = before.filter(|before| before.status == status);
        Condition {
            type_: self.type_.name().into(),
            status: status.into(),
            reason: self.reason.name().into(),
            message: self.message.clone(),
            observed_generation: generation,
            last_transition_time: unchanged
                .map_or(Time(now), |before| before.last_transition_time.clone()),
        }
    }

    /// Returns whether `before` already has this value. Rewriting it would only wake all watchers.
    pub fn is_unchanged(&self, before: Option<&Condition>, generation: Option<i64>) -> bool {
        before.is_some_and(|before| {
            before.status == if self.is_true { "True" } else { "False" }
                && before.reason == self.reason.name()
                && before.message == self.message
                && before.observed_generation == generation
        })
    }
}

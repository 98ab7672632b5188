//! Defines the logbook's record of a restore drill.

use serde::{Deserialize, Serialize};
use std::fmt;
use text::escape::{counted, one_line};

/// Keeps the event small enough for a daily summary to retain it.
const MAX_PROBLEM_JSON_BYTES: usize = 260;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillOutcome {
    Passed,
    Failed,
    #[default]
    Skipped,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DrillEvent {
    pub outcome: DrillOutcome,
    pub backup: String,
    /// The revision to which the backup was rolled forward.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point_in_time: Option<i64>,
    /// The time taken to restore the data and, with `etcd_started`, to start etcd.
    pub restore_ms: u64,
    pub etcd_started: bool,
    pub objects: u64,
    pub unreadable: u64,
    pub not_checked: u64,
    /// Why the drill failed or was skipped, or a caveat if it passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl DrillEvent {
    pub fn skipped(reason: &str) -> Self {
        DrillEvent::default().with_problem(reason)
    }

    #[must_use]
    pub fn with_problem(self, problem: &str) -> Self {
        let (mut short, mut bytes) = (String::new(), 0);
        for char in one_line(problem).chars() {
            bytes += char.len_utf8() + usize::from(matches!(char, '"' | '\\'));
            if bytes > MAX_PROBLEM_JSON_BYTES {
                short.push('…');
                break;
            }
            short.push(char);
        }
        DrillEvent {
            problem: Some(short),
            ..self
        }
    }
}

impl fmt::Display for DrillEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let problem = self.problem.as_deref().unwrap_or_default();
        let seconds = self.restore_ms.div_ceil(100).max(1) as f64 / 10.0;
        match self.outcome {
            DrillOutcome::Skipped => return write!(f, "skipped: {problem}"),
            DrillOutcome::Failed => return write!(f, "failed at step {problem}"),
            DrillOutcome::Passed if self.etcd_started => {
                write!(f, "restored and started in {seconds} s")?
            }
            DrillOutcome::Passed => write!(f, "restored in {seconds} s (etcd was not started)")?,
        }
        match (self.objects, self.not_checked) {
            (0, _) => write!(f, "; no Kubernetes objects"),
            (all, 0) => write!(f, "; {}, none unreadable", counted(all, "object")),
            (all, some) => write!(
                f,
                "; {}, none unreadable, {some} not checked",
                counted(all, "object")
            ),
        }?;
        self.problem
            .iter()
            .try_for_each(|caveat| write!(f, "; {caveat}"))
    }
}

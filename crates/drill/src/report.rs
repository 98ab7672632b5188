//! Defines the result of a drill. Scripts depend on its JSON.

use jiff::Timestamp;
use repository::logbook::drill_event::{DrillEvent, DrillOutcome};
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::time::Instant;
use text::display::with_causes;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepName {
    Download,
    Restore,
    Database,
    Objects,
    Start,
    Compare,
    Write,
    Restart,
    ApiServer,
}

impl StepName {
    /// The steps of every drill, in order.
    const REQUIRED: [StepName; 8] = [
        Self::Restore,
        Self::Database,
        Self::Objects,
        Self::Start,
        Self::Compare,
        Self::Write,
        Self::Restart,
        Self::ApiServer,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Download => "download",
            Self::Restore => "restore",
            Self::Database => "database",
            Self::Objects => "objects",
            Self::Start => "start",
            Self::Compare => "compare",
            Self::Write => "write",
            Self::Restart => "restart",
            Self::ApiServer => "api-server",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepResult {
    Passed,
    Failed,
    NotChecked,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DrillStep {
    pub name: StepName,
    pub result: StepResult,
    pub took_ms: u64,
    pub detail: String,
}

/// Why a step did not pass.
#[derive(Debug, Serialize, Deserialize)]
pub enum StepError {
    Failed(String),
    NotChecked(String),
}

impl<E: Error + 'static> From<E> for StepError {
    fn from(error: E) -> Self {
        StepError::Failed(with_causes(&error))
    }
}

/// What a step has produced, and a description of what it has checked.
pub type StepOutput<T = ()> = Result<(T, String), StepError>;

#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct ObjectCounts {
    /// Includes the unreadable objects and those that were not checked.
    pub total: u64,
    pub decrypted: u64,
    pub unreadable: u64,
    pub not_checked: u64,
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct DrillReport {
    pub ok: bool,
    pub backup: String,
    /// The SHA-256 of the snapshot, according to the backup's metadata.
    pub sha256: Option<String>,
    pub revision: Option<i64>,
    /// The version of the etcd that was backed up.
    pub etcd_version: Option<String>,
    /// Control-plane files that the backup lacks.
    pub archive_missing: Vec<String>,
    pub point_in_time: bool,
    pub started_at: Timestamp,
    pub objects: Option<ObjectCounts>,
    pub steps: Vec<DrillStep>,
}

impl DrillReport {
    pub fn new(backup: &str) -> Self {
        DrillReport {
            ok: true,
            backup: backup.into(),
            started_at: Timestamp::now(),
            ..DrillReport::default()
        }
    }

    /// Runs and times a step. Returns its product if it has passed.
    pub fn step<T>(&mut self, name: StepName, run: impl FnOnce() -> StepOutput<T>) -> Option<T> {
        let started = Instant::now();
        let (product, result, detail) = match run() {
            Ok((product, detail)) => (Some(product), StepResult::Passed, detail),
            Err(StepError::Failed(detail)) => (None, StepResult::Failed, detail),
            Err(StepError::NotChecked(detail)) => (None, StepResult::NotChecked, detail),
        };
        let took_ms = started.elapsed().as_millis() as u64;
        self.push(DrillStep {
            name,
            result,
            took_ms,
            detail,
        });
        product
    }

    pub(crate) fn push(&mut self, step: DrillStep) {
        self.ok &= step.result != StepResult::Failed;
        self.steps.push(step);
    }

    /// Lists the steps that have not run as not checked.
    pub fn skip_remaining(&mut self, reason: &str) {
        for name in StepName::REQUIRED {
            if self.steps.iter().all(|step| step.name != name) {
                self.step::<()>(name, || Err(StepError::NotChecked(reason.into())));
            }
        }
    }

    /// Summarizes the drill for the logbook and the status.
    pub fn to_event(&self) -> DrillEvent {
        let passed = |name| {
            self.steps
                .iter()
                .find(|step| step.name == name && step.result == StepResult::Passed)
        };
        let recovery = [StepName::Download, StepName::Restore, StepName::Start]
            .into_iter()
            .filter_map(passed);
        let objects = self.objects.unwrap_or_default();
        let event = DrillEvent {
            outcome: if self.ok {
                DrillOutcome::Passed
            } else {
                DrillOutcome::Failed
            },
            backup: self.backup.clone(),
            point_in_time: self.revision.filter(|_| self.point_in_time),
            restore_ms: recovery
                .map(|step| step.took_ms)
                .fold(0, u64::saturating_add),
            etcd_started: passed(StepName::Start).is_some(),
            objects: objects.total,
            unreadable: objects.unreadable,
            not_checked: objects.not_checked,
            problem: None,
        };
        match self
            .steps
            .iter()
            .find(|step| step.result == StepResult::Failed)
        {
            Some(step) => event.with_problem(&format!("{}: {}", step.name.as_str(), step.detail)),
            None => match self.caveat(event.etcd_started) {
                Some(caveat) => event.with_problem(&caveat),
                None => event,
            },
        }
    }

    /// Returns what the summary of a passed drill would otherwise conceal.
    fn caveat(&self, etcd_started: bool) -> Option<String> {
        let after_start = [StepName::Compare, StepName::Write, StepName::Restart];
        let unchecked = self.steps.iter().filter(|step| {
            etcd_started
                && step.result == StepResult::NotChecked
                && after_start.contains(&step.name)
        });
        let mut parts: Vec<_> = unchecked
            .map(|step| format!("{} not checked", step.name.as_str()))
            .collect();
        parts.extend(
            (!self.archive_missing.is_empty())
                .then(|| "the control-plane archive is incomplete".into()),
        );
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

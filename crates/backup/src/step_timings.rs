//! Measures the duration of each step of a backup run.

use std::collections::BTreeMap;
use std::time::Instant;

#[derive(Clone)]
pub(super) struct StepTimings {
    since: Instant,
    pub(super) took_ms: BTreeMap<String, u64>,
}

impl Default for StepTimings {
    fn default() -> Self {
        StepTimings {
            since: Instant::now(),
            took_ms: BTreeMap::new(),
        }
    }
}

impl StepTimings {
    pub(super) fn end(&mut self, step: &str) {
        let took_ms = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.took_ms.insert(step.into(), took_ms);
        self.since = Instant::now();
    }
}

//! Holds the defragmentation window and the result of the last attempt.

use crate::http::openmetrics::{MetricsWriter, flag, seconds};
use crate::supervisor::locked;
use jiff::Timestamp;
use policy::schedule::defrag_window::DefragWindow;
use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A member that fills up again within a day needs less data, not repeated pauses.
const COOLDOWN: Duration = Duration::from_secs(20 * 3600);

/// The outcome of the last defragmentation. Empty if there has been none since startup.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastDefragmentation {
    pub(crate) ended_at: Option<Timestamp>,
    pub(crate) problem: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct DefragmentState {
    /// The window set by the annotation on the `Backup`.
    window: Mutex<Option<DefragWindow>>,
    last: Mutex<LastDefragmentation>,
    /// When defragmentation was last attempted, whether or not it succeeded.
    tried: Mutex<Option<Instant>>,
}

impl DefragmentState {
    pub(crate) fn window(&self) -> Option<DefragWindow> {
        *locked(&self.window)
    }

    #[cfg(feature = "kubernetes")]
    pub(crate) fn set_window(&self, window: Option<DefragWindow>) {
        *locked(&self.window) = window;
    }

    pub(crate) fn last(&self) -> LastDefragmentation {
        locked(&self.last).clone()
    }

    pub(crate) fn record_success(&self) {
        *locked(&self.last) = LastDefragmentation {
            ended_at: Some(Timestamp::now()),
            problem: None,
        };
        self.start_cooldown();
    }

    /// Postpones the next attempt by `COOLDOWN`.
    pub(crate) fn start_cooldown(&self) {
        *locked(&self.tried) = Some(Instant::now());
    }

    pub(crate) fn is_cooling_down(&self) -> bool {
        locked(&self.tried).is_some_and(|tried| tried.elapsed() < COOLDOWN)
    }

    pub(crate) fn clear_problem(&self) {
        locked(&self.last).problem = None;
    }

    pub(crate) fn record_failure(&self, problem: String) {
        locked(&self.last).problem = Some(problem);
    }
}

impl LastDefragmentation {
    pub(crate) fn encode(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        out.gauge(
            "last_defragmentation_timestamp_seconds",
            "Time when the backup server last defragmented the etcd member on this node, or 0 if \
             it has not done so since startup",
            Some(self.ended_at.map_or(0.0, seconds)),
        )?;
        out.gauge(
            "defragmentation_failing",
            "Whether a required defragmentation of the etcd member on this node has failed or is \
             blocked",
            flag(self.problem.is_some()),
        )
    }
}

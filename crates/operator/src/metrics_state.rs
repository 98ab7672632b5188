//! Tracks the operator's state for its metrics.

use jiff::Timestamp;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BackupMetricsState {
    /// Whether the operator could apply the `Backup`'s spec.
    pub reconciled: bool,
    /// Whether its backups are up to date, or `None` before the first evaluation.
    pub fresh: Option<bool>,
}

/// The state of a control-plane node at the last evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMetricsState {
    /// Whether the node has an etcd member to back up.
    pub applicable: bool,
    /// Whether the newest verified backup is up to date.
    pub fresh: bool,
    /// When the operator first saw the newest verified backup, by the operator's clock.
    pub advanced_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Default)]
pub struct OperatorMetricsState {
    /// Whether this replica is the active one.
    pub leader: bool,
    /// Whether a user deleted `Backup/default`.
    pub opted_out: bool,
    pub backups: BTreeMap<String, BackupMetricsState>,
    /// Control-plane nodes by name, at the last evaluation. Empty if no node needs backups.
    pub nodes: BTreeMap<String, NodeMetricsState>,
    /// Number of `EtcdBackup`s by condition.
    pub requests: BTreeMap<&'static str, u64>,
    /// Whether each node's backups are being copied to its volume. Empty if volumes are disabled.
    pub volumes: BTreeMap<String, bool>,
    /// Number of foreign CRDs that lack fields that the operator writes.
    pub api_problems: usize,
    /// Whether this replica runs the `freshness` controller.
    pub evaluates: bool,
    /// Time of the last evaluation.
    pub evaluated_at: Option<Timestamp>,
    /// Why each unreadable object cannot be read, by kind and name.
    pub unreadable: BTreeMap<String, String>,
    /// Number of failed API requests by controller.
    pub errors: BTreeMap<&'static str, u64>,
}

/// The state that controllers write and metrics read.
#[derive(Debug, Default)]
pub struct SharedMetricsState(Mutex<OperatorMetricsState>);

impl SharedMetricsState {
    fn lock(&self) -> MutexGuard<'_, OperatorMetricsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn snapshot(&self) -> OperatorMetricsState {
        self.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut OperatorMetricsState)) {
        change(&mut self.lock());
    }

    /// Records whether an object is readable, and logs each new problem once.
    pub(crate) fn set_readable(&self, kind: &str, name: &str, problem: Option<(String, String)>) {
        let key = format!("{kind}/{name}");
        self.update(|state| match problem {
            Some((_, problem)) => {
                let before = state.unreadable.insert(key.clone(), problem.clone());
                if before.as_ref() != Some(&problem) {
                    tracing::error!(
                        "ignoring unreadable object {key}: {problem}; inspect it with \
                         kubectl get -o yaml"
                    );
                }
            }
            None => drop(state.unreadable.remove(&key)),
        });
    }

    pub(crate) fn count_error(&self, controller: &'static str) {
        self.update(|state| *state.errors.entry(controller).or_default() += 1);
    }
}

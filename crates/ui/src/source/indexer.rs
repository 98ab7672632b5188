//! Fills the index in the background, newest changes first, and refreshes it while the UI is in use.

use super::node::{Node, NodePool, no_response};
use super::target::UiBackend;
use crate::error::{Result, UiError};
use crate::index::coverage::gaps;
use crate::index::history::HistoryIndex;
use jiff::Timestamp;
use queries::browse::{BrowseRequest, LogSpan, NodeSummary, SyncResult};
use queries::remote::BackupServerClient;
use std::cmp::Reverse;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

/// Each refresh makes the server write a segment, as often as continuous backup does by default.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Refreshing stops this long after the last request for history.
const IDLE_AFTER: Duration = Duration::from_secs(120);
/// How long a page waits for a refresh before it shows what the index has.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// Long enough for a waiting command in the pod, which polls every 100 ms, to take its turn.
const YIELD_TIME: Duration = Duration::from_millis(120);
/// Another node has to cover this much more time to be worth indexing from scratch.
const MIN_ADVANTAGE_S: i64 = 3600;

/// The index of one node's change log.
pub(crate) struct NodeHistory {
    pub(crate) node: Node,
    index: RwLock<HistoryIndex>,
}

impl NodeHistory {
    pub(crate) fn index(&self) -> RwLockReadGuard<'_, HistoryIndex> {
        self.index.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut HistoryIndex)) {
        change(&mut self.index.write().unwrap_or_else(PoisonError::into_inner));
    }

    fn add_span(&self, span: LogSpan) -> Result<()> {
        let mut request = BrowseRequest::Changes {
            span,
            first_key: String::new(),
            noise: None,
        };
        let (mut replies, mut paused_at) = (Vec::new(), Instant::now());
        loop {
            if !self.node.name.is_empty() && paused_at.elapsed() > Duration::from_secs(1) {
                std::thread::sleep(YIELD_TIME);
                paused_at = Instant::now();
            }
            match self.node.read_slice(&mut request, &mut replies) {
                Ok(true) => continue,
                Ok(false) => self.update(|index| index.add_span(span, replies)),
                Err(UiError::Query(problem)) => self.update(|index| index.skip_span(span, problem)),
                Err(error) => return Err(error),
            }
            return Ok(());
        }
    }
}

#[derive(Default)]
struct State {
    history: Option<Arc<NodeHistory>>,
    error: Option<UiError>,
    /// After a failover, the node that had the most complete log.
    preferred: Option<String>,
    used_at: Option<Instant>,
    /// When a page last asked for an immediate refresh.
    wanted_at: Option<Instant>,
    /// When the last finished refresh began.
    refreshed_at: Option<Instant>,
}

impl State {
    fn is_due(&self) -> bool {
        let is_used = self.used_at.is_some_and(|at| at.elapsed() < IDLE_AFTER);
        self.wanted_at > self.refreshed_at
            || self
                .refreshed_at
                .is_none_or(|at| is_used && at.elapsed() > REFRESH_INTERVAL)
    }
}

#[derive(Default)]
pub(crate) struct Indexer {
    state: Mutex<State>,
    changed: Condvar,
}

impl Indexer {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the history, or `None` while the objects are being listed. Refreshes it first if it is
    /// outdated.
    pub(crate) fn history(&self, must_refresh: bool) -> Result<Option<Arc<NodeHistory>>> {
        let (mut state, now) = (self.state(), Some(Instant::now()));
        let was_idle = state.used_at.is_none_or(|at| at.elapsed() >= IDLE_AFTER);
        state.used_at = now;
        if state.refreshed_at.is_some() && (must_refresh || was_idle && state.is_due()) {
            state.wanted_at = now;
            self.changed.notify_all();
            state = self
                .changed
                .wait_timeout_while(state, MAX_WAIT, |state| state.refreshed_at < now)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
        match (&state.history, &state.error) {
            (None, Some(error)) => Err(error.clone()),
            (history, _) => Ok(history.clone()),
        }
    }

    pub(crate) fn run(&self, pool: &NodePool) -> ! {
        // Refreshing alternates with the backlog, so that slow refreshes cannot starve it.
        let mut has_just_refreshed = false;
        loop {
            let state = self.state();
            let history = state.history.clone();
            let backlog = history
                .as_ref()
                .filter(|_| state.error.is_none())
                .and_then(|history| {
                    let index = history.index();
                    Some((
                        history,
                        index
                            .missing(&index.summary.spans)
                            .filter(|_| !index.is_full())?,
                    ))
                });
            let result = if state.is_due() && (backlog.is_none() || !has_just_refreshed) {
                drop(state);
                let started = Instant::now();
                let result = self.refresh(pool, history.as_deref());
                self.state().refreshed_at = Some(started);
                has_just_refreshed = true;
                if let Some(history) = &history {
                    history.update(|index| index.refreshed_at = Timestamp::now());
                }
                result
            } else if let Some((history, span)) = backlog {
                drop(state);
                has_just_refreshed = false;
                history.add_span(span)
            } else {
                drop(self.changed.wait_timeout(state, Duration::from_secs(1)));
                continue;
            };
            if let (Some(history), Err(error)) = (&history, &result) {
                history.update(|index| index.sync = Some(SyncResult::Failed(error.to_string())));
            }
            self.state().error = result.err();
            self.changed.notify_all();
        }
    }

    fn refresh(&self, pool: &NodePool, history: Option<&NodeHistory>) -> Result<()> {
        let (node, sync, summary) =
            match history.map(|history| (&history.node, history.node.probe())) {
                Some((node, Ok((sync @ SyncResult::Current(_), summary))))
                    if self
                        .state()
                        .preferred
                        .as_ref()
                        .is_none_or(|name| *name == node.name) =>
                {
                    (node.clone(), sync, summary)
                }
                _ => choose_node(pool, history.map(|history| &*history.node.name))?,
            };
        if let Some(old) = history.filter(|old| {
            effective_start_s(&old.index().summary).saturating_add(MIN_ADVANTAGE_S)
                < effective_start_s(&summary)
        }) {
            self.state().preferred = Some(old.node.name.clone());
        }
        let Some(history) = history.filter(|history| {
            history.node.name == node.name && history.index().is_continued_by(&summary.spans)
        }) else {
            let mut index = HistoryIndex::new(summary, node.ask(BrowseRequest::Names)?);
            (index.sync, index.refreshed_at) = (Some(sync), Timestamp::now());
            self.state().history = Some(Arc::new(NodeHistory {
                node,
                index: RwLock::new(index),
            }));
            return Ok(());
        };
        // The index must have the new changes before it claims to cover their period.
        let end = history
            .index()
            .summary
            .spans
            .last()
            .map(|last| (last.incarnation, last.to));
        let next = || {
            history
                .index()
                .missing(&summary.spans)
                .filter(|span| Some((span.incarnation, span.to)) > end)
        };
        while let Some(span) = next() {
            history.add_span(span)?;
        }
        history.update(|index| (index.summary, index.sync) = (summary, Some(sync)));
        Ok(())
    }
}

/// Returns when a log would start if it covered the same amount of time without gaps.
fn effective_start_s(summary: &NodeSummary) -> i64 {
    let start = summary
        .spans
        .first()
        .map_or(i64::MAX, |first| first.since.as_second());
    gaps(&summary.spans)
        .map(|gap| gap.to.duration_since(gap.from).as_secs())
        .fold(start, i64::saturating_add)
}

/// Chooses the node whose change log is up to date and covers the most time.
fn choose_node(pool: &NodePool, current: Option<&str>) -> Result<(Node, SyncResult, NodeSummary)> {
    let names = match pool.backend.clone() {
        UiBackend::Cluster { client, node } => {
            let servers = BackupServerClient {
                client,
                node,
                warn: Arc::new(drop),
            };
            pool.runtime
                .block_on(servers.nodes())
                .map_err(|error| UiError::Unreachable(error.to_string()))?
        }
        _ => vec![String::new()],
    };
    let probes = names.iter().zip(pool.probe_all(&names));
    let best = probes.max_by_key(|(name, probe)| {
        let (sync, summary) = probe.as_ref().ok()?;
        let bonus_s = if current == Some(name.as_str()) {
            MIN_ADVANTAGE_S
        } else {
            0
        };
        Some((
            matches!(sync, SyncResult::Current(_)),
            Reverse(effective_start_s(summary) - bonus_s),
        ))
    });
    let (name, probe) = best.ok_or_else(no_response)?;
    probe.map(|(sync, summary)| (pool.node(name), sync, summary))
}

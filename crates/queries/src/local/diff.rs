//! Computes the net change to each object between two points in time.

use super::source::LocalHistory;
use super::versions::{State, Versions, event};
use crate::error::Result;
use crate::line::{Event, Line};
use crate::query::{DiffQuery, Sink};
use history::state_view::Change;
use jiff::Timestamp;
use kubernetes_objects::Object;
use kubernetes_objects::stored::Stored;
use std::ops::ControlFlow;

/// The accumulated changes to one object during the period.
struct Between {
    object: Object,
    key: Vec<u8>,
    /// The initial state. `None` if the object did not exist or its state is unknown.
    first: Option<Stored>,
    /// Whether the first change in the period created the object.
    is_new: bool,
    /// The creation event, if that was the first change.
    begin: Option<Event>,
    last: Option<Last>,
}

struct Last {
    revision: i64,
    is_deletion: bool,
    at: Option<Timestamp>,
    is_exact: bool,
    state: Option<State>,
}

impl Between {
    /// Returns the net difference as a single event.
    fn event(self, log: &Versions<'_>) -> Option<Line> {
        let last = self.last?;
        let is_never_seen = last.is_deletion && self.first.is_none();
        let change = Change {
            key: &self.key,
            life: 0,
            is_before: false,
            revision: last.revision,
            value: None,
            at: last.at,
            is_exact: last.is_exact,
            version: i64::from(self.is_new),
            lease: 0,
            is_deletion: last.is_deletion,
        };
        let state = last.state.as_ref();
        let states = [
            state.and_then(|state| state.as_ref().ok()),
            self.first.as_ref(),
        ];
        (!is_never_seen && log.selects(states)).then_some(())?;
        let mut event = event(&self.object, &change, self.first.as_ref(), state, false)?;
        // Attribute a creation to its creator, not to the last writer.
        if let Some(begin) = self
            .begin
            .filter(|begin| begin.what == event.what && self.is_new)
        {
            (event.by, event.at, event.is_exact) = (begin.by, begin.at, begin.is_exact);
        }
        Some(Line::Event(event))
    }
}

/// Sends the net change to each object, in key order.
pub(super) fn read(source: &LocalHistory, query: &DiffQuery, sink: Sink<'_>) -> Result<()> {
    let since = query.since.unwrap_or(Timestamp::MIN);
    let until = query.until.unwrap_or(Timestamp::MAX);
    let log = Versions::open(source, &query.objects)?.of_life_at(until);
    let (gaps, mut reach) = log.known(since);
    if gaps.into_iter().try_for_each(&mut *sink).is_break() {
        return Ok(());
    }
    let mut current: Option<Between> = None;
    let flow = log.each((since, until), &mut |object, change, state| {
        if current
            .as_ref()
            .is_none_or(|current| current.key != change.key)
        {
            let before = current.take().and_then(|before| before.event(&log));
            if before.is_some_and(|line| sink(line).is_break()) {
                return Ok(ControlFlow::Break(()));
            }
        }
        let between = current.get_or_insert_with(|| Between {
            object: object.clone(),
            key: change.key.to_vec(),
            first: None,
            is_new: false,
            begin: None,
            last: None,
        });
        if change.is_before {
            between.first = state.and_then(Result::ok);
            return Ok(ControlFlow::Continue(()));
        }
        if between.last.is_none() && change.version == 1 {
            between.begin = event(object, change, None, state.as_ref(), false);
        }
        between.is_new |= between.last.is_none() && between.first.is_none() && change.version == 1;
        between.last = Some(Last {
            revision: change.revision,
            is_deletion: change.is_deletion,
            at: change.at,
            is_exact: change.is_exact,
            state,
        });
        Ok(ControlFlow::Continue(()))
    })?;
    if flow.is_break() {
        return Ok(());
    }
    let last = current.and_then(|last| last.event(&log));
    if let Line::Reach { until: known, .. } = &mut reach {
        *known = until.min(*known);
    }
    let _ = last.into_iter().chain([reach]).try_for_each(sink);
    Ok(())
}

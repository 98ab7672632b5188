//! Computes the net change to each object between two points in time.

use super::history_source::LocalHistory;
use super::object_versions::{DecodedVersion, VersionReader, describe_change};
use crate::error::Result;
use crate::query::{DiffQuery, ResultLineSink};
use crate::result_line::{ObjectChangeEvent, ResultLine};
use jiff::Timestamp;
use kubernetes_objects::ObjectIdentity;
use kubernetes_objects::stored::DecodedObject;
use state_view::KeyChange;
use std::ops::ControlFlow;

struct ObjectDiff {
    object: ObjectIdentity,
    key: Vec<u8>,
    /// The initial state. `None` if the object did not exist or its state is unknown.
    first: Option<DecodedObject>,
    /// Whether the first change in the period created the object.
    is_new: bool,
    /// The creation event, if that was the first change.
    creation: Option<ObjectChangeEvent>,
    /// The last change, without its key and value, and the state after it.
    last: Option<(KeyChange<'static>, Option<DecodedVersion>)>,
}

impl ObjectDiff {
    /// Returns the net difference as a single event.
    fn into_line(self, log: &VersionReader<'_>) -> Option<ResultLine> {
        let (mut change, state) = self.last?;
        change.version = i64::from(self.is_new);
        let is_never_seen = change.is_deletion && self.first.is_none();
        let state = state.as_ref();
        let states = [
            state.and_then(|state| state.as_ref().ok()),
            self.first.as_ref(),
        ];
        (!is_never_seen && log.selects(states)).then_some(())?;
        let mut event = describe_change(&self.object, &change, self.first.as_ref(), state, false)?;
        // Attribute a creation to its creator, not to the last writer.
        if let Some(creation) = self
            .creation
            .filter(|creation| creation.what == event.what && self.is_new)
        {
            (event.by, event.at, event.is_exact) = (creation.by, creation.at, creation.is_exact);
        }
        Some(ResultLine::Event(event))
    }
}

/// Sends the net change to each object, in key order.
pub(super) fn read(
    source: &LocalHistory,
    query: &DiffQuery,
    sink: ResultLineSink<'_>,
) -> Result<()> {
    let since = query.since.unwrap_or(Timestamp::MIN);
    let until = query.until.unwrap_or(Timestamp::MAX);
    let log = VersionReader::open(source, &query.objects)?.for_incarnation_at(until);
    let (gaps, mut coverage) = log.coverage(since, until);
    if gaps.into_iter().try_for_each(&mut *sink).is_break() {
        return Ok(());
    }
    let mut current: Option<ObjectDiff> = None;
    let flow = log.each((since, until), &mut |object, change, state| {
        let finished = current.take_if(|diff| diff.key != change.key);
        let line = finished.and_then(|diff| diff.into_line(&log));
        if line.is_some_and(|line| sink(line).is_break()) {
            return Ok(ControlFlow::Break(()));
        }
        let diff = current.get_or_insert_with(|| ObjectDiff {
            object: object.clone(),
            key: change.key.to_vec(),
            first: None,
            is_new: false,
            creation: None,
            last: None,
        });
        if change.is_before {
            diff.first = state.and_then(Result::ok);
            return Ok(ControlFlow::Continue(()));
        }
        if diff.last.is_none() && change.version == 1 {
            diff.creation = describe_change(object, change, None, state.as_ref(), false);
        }
        diff.is_new |= diff.last.is_none() && diff.first.is_none() && change.version == 1;
        let change = KeyChange {
            key: &[],
            value: None,
            ..*change
        };
        diff.last = Some((change, state));
        Ok(ControlFlow::Continue(()))
    })?;
    if flow.is_break() {
        return Ok(());
    }
    let last = current.and_then(|last| last.into_line(&log));
    if let ResultLine::Reach { until: known, .. } = &mut coverage {
        *known = until.min(*known);
    }
    let _ = last.into_iter().chain([coverage]).try_for_each(sink);
    Ok(())
}

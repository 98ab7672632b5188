//! Lists the newest changes to the selected objects.

use super::history_source::LocalHistory;
use super::object_versions::{VersionReader, describe_change};
use crate::error::{QueryError, Result};
use crate::query::{LogQuery, ResultLineSink};
use crate::result_line::{ObjectChangeEvent, ResultLine};
use disk::scratch_file::ScratchDir;
use etcd_file::external_sort::{ExternalSorter, SortedRecords, descending};
use jiff::Timestamp;
use kubernetes_objects::stored::DecodedObject;
use serde_json::Value;
use std::io;
use std::ops::ControlFlow;

/// Sends the most recent changes and the gaps between them, newest first.
pub(super) fn read(
    source: &LocalHistory,
    query: &LogQuery,
    sink: ResultLineSink<'_>,
) -> Result<()> {
    let since = query.since.unwrap_or(Timestamp::MIN);
    let log = VersionReader::open(source, &query.objects)?;
    let mut newest = NewestEvents::new(query.limit, log.scratch());
    let mut before: Option<(usize, Vec<u8>, Option<DecodedObject>)> = None;
    let _ = log.each((since, Timestamp::MAX), &mut |object, change, current| {
        let is_same =
            |incarnation, key: &[u8]| incarnation == change.incarnation && key == change.key;
        let last = before
            .take()
            .filter(|(incarnation, key, _)| is_same(*incarnation, key));
        let last = last.and_then(|(_, _, last)| last);
        let decoded = current.as_ref().and_then(|current| current.as_ref().ok());
        let last = last.as_ref();
        if !change.is_before
            && log.selects([decoded, last])
            && let Some(event) =
                describe_change(object, change, last, current.as_ref(), query.status)
        {
            newest
                .add(change.incarnation, event)
                .map_err(QueryError::Sort)?;
        }
        before = Some((
            change.incarnation,
            change.key.to_vec(),
            current.and_then(Result::ok),
        ));
        Ok(ControlFlow::Continue(()))
    })?;
    let (gaps, mut coverage) = log.coverage(since, Timestamp::MAX);
    if let ResultLine::Reach { left_out, .. } = &mut coverage {
        *left_out = newest.omitted_count();
    }
    let mut lines = newest.finish(gaps).map_err(QueryError::Sort)?;
    while let Some(line) = lines.next().map_err(QueryError::Sort)? {
        if sink(line).is_break() {
            return Ok(());
        }
    }
    let _ = sink(coverage);
    Ok(())
}

/// Selects the newest events. Up to 65,535 can be asked for, each with old and new values, so they
/// are kept in a sorter, which spills to temporary files.
struct NewestEvents<'s> {
    scratch: &'s ScratchDir,
    limit: u64,
    /// Sorted by incarnation and revision, newest first. Holds fewer than twice the limit.
    kept: ExternalSorter<'s>,
    kept_count: u64,
    /// An event needs a sort key below this one to be among the newest.
    cutoff: Option<Vec<u8>>,
    seen_count: u64,
}

impl<'s> NewestEvents<'s> {
    fn new(limit: u16, scratch: &'s ScratchDir) -> Self {
        NewestEvents {
            scratch,
            limit: limit.into(),
            kept: ExternalSorter::keep_all(scratch),
            kept_count: 0,
            cutoff: None,
            seen_count: 0,
        }
    }

    fn add(&mut self, incarnation: usize, event: ObjectChangeEvent) -> io::Result<()> {
        self.seen_count += 1;
        let key = [incarnation as i64, event.revision]
            .map(descending)
            .concat();
        if self.cutoff.as_ref().is_some_and(|cutoff| key >= *cutoff) {
            return Ok(());
        }
        self.kept.push(&key, &encode(ResultLine::Event(event))?)?;
        self.kept_count += 1;
        if self.kept_count >= 2 * self.limit {
            let sorted = std::mem::replace(&mut self.kept, ExternalSorter::keep_all(self.scratch));
            let mut sorted = sorted.finish()?;
            for _ in 0..self.limit {
                if let Some((key, line)) = sorted.next()? {
                    self.kept.push(key, line)?;
                    self.cutoff = Some(key.to_vec());
                }
            }
            self.kept_count = self.limit;
        }
        Ok(())
    }

    /// Returns the number of events dropped because of the limit.
    fn omitted_count(&self) -> u64 {
        self.seen_count.saturating_sub(self.limit)
    }

    /// Returns the kept events and the gaps in time order, newest first.
    fn finish(self, gaps: Vec<ResultLine>) -> io::Result<SortedLines> {
        let mut by_time = ExternalSorter::keep_all(self.scratch);
        let mut push = |line: ResultLine| {
            let (at, revision) = line.sort_key().map_or((i64::MIN, 0), |(at, revision)| {
                (at.as_microsecond(), revision)
            });
            let key = [at, revision].map(descending).concat();
            by_time.push(&key, &encode(line)?)
        };
        gaps.into_iter().try_for_each(&mut push)?;
        let mut by_revision = SortedLines(self.kept.finish()?);
        let mut next = Timestamp::MAX;
        for _ in 0..self.limit {
            let Some(ResultLine::Event(mut event)) = by_revision.next()? else {
                break;
            };
            // A change was made before all that follow it, so a later exact time bounds an
            // estimated one.
            match &mut event.at {
                Some(at) if event.is_exact => next = next.min(*at),
                Some(at) => *at = next.min(*at),
                None => {}
            }
            push(ResultLine::Event(event))?;
        }
        Ok(SortedLines(by_time.finish()?))
    }
}

struct SortedLines(SortedRecords);

impl SortedLines {
    fn next(&mut self) -> io::Result<Option<ResultLine>> {
        let next = self.0.next()?.map(|(_, line)| decode(line));
        Ok(next.transpose()?)
    }
}

fn field_values(line: &mut ResultLine) -> impl Iterator<Item = &mut Option<Value>> {
    let fields = match line {
        ResultLine::Event(event) => event.fields.as_mut_slice(),
        _ => &mut [],
    };
    fields
        .iter_mut()
        .flat_map(|change| [&mut change.from, &mut change.to])
}

/// Values are encoded as strings. Otherwise `null` would be read back as a missing value, and a
/// deeply nested one would exceed the parser's recursion limit.
fn encode(mut line: ResultLine) -> serde_json::Result<Vec<u8>> {
    for value in field_values(&mut line).flatten() {
        *value = value.to_string().into();
    }
    serde_json::to_vec(&line)
}

fn decode(bytes: &[u8]) -> serde_json::Result<ResultLine> {
    let mut line = serde_json::from_slice(bytes)?;
    for value in field_values(&mut line).flatten() {
        *value = serde_json::from_str(value.as_str().unwrap_or_default())?;
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubernetes_objects::FieldChange;

    #[test]
    fn keeps_newest_events_with_exact_values() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = ScratchDir::new(dir.path());
        let nested = (0..126).fold(Value::Null, |inner, _| vec![inner].into());
        let fields = vec![FieldChange {
            field: "spec".into(),
            from: Some(Value::Null),
            to: Some(nested),
        }];
        let mut newest = NewestEvents::new(7, &scratch);
        for revision in (0..100).map(|number| number * 37 % 100) {
            let event = ObjectChangeEvent {
                name: "web".into(),
                revision,
                at: Timestamp::from_second(revision).ok(),
                is_exact: true,
                by: None,
                what: "changed".into(),
                reason: None,
                fields: fields.clone(),
            };
            newest.add(0, event).unwrap();
        }
        assert_eq!(newest.omitted_count(), 93);
        let mut lines = newest.finish(Vec::new()).unwrap();
        let mut revisions = Vec::new();
        while let Some(ResultLine::Event(event)) = lines.next().unwrap() {
            assert_eq!(event.fields, fields);
            revisions.push(event.revision);
        }
        assert_eq!(revisions, [99, 98, 97, 96, 95, 94, 93]);
    }
}

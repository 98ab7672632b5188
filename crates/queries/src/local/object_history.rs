//! Lists the newest changes to the selected objects.

use super::history_source::LocalHistory;
use super::object_versions::{VersionReader, describe_change};
use crate::error::{QueryError, Result};
use crate::local::newest_events::NewestEvents;
use crate::query::{LogQuery, ResultLineSink};
use crate::result_line::ResultLine;
use jiff::Timestamp;
use kubernetes_objects::stored::DecodedObject;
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
        if !change.is_before
            && log.selects([
                current.as_ref().and_then(|current| current.as_ref().ok()),
                last.as_ref(),
            ])
            && let Some(event) = describe_change(
                object,
                change,
                last.as_ref(),
                current.as_ref(),
                query.status,
            )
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
    let (gaps, mut coverage) = log.coverage(since);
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

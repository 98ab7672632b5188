//! Lists the newest changes to the selected objects.

use super::source::LocalHistory;
use super::versions::{VersionReader, describe_change};
use crate::error::{QueryError, Result};
use crate::local::newest_events::NewestEvents;
use crate::query::{LineSink, LogQuery};
use crate::result_line::ResultLine;
use jiff::Timestamp;
use kubernetes_objects::stored::DecodedObject;
use std::ops::ControlFlow;

/// Sends the most recent changes and the gaps between them, newest first.
pub(super) fn read(source: &LocalHistory, query: &LogQuery, sink: LineSink<'_>) -> Result<()> {
    let since = query.since.unwrap_or(Timestamp::MIN);
    let log = VersionReader::open(source, &query.objects)?;
    let mut newest = NewestEvents::new(query.limit, log.scratch());
    let mut before: Option<(usize, Vec<u8>, Option<DecodedObject>)> = None;
    let _ = log.each((since, Timestamp::MAX), &mut |object, change, now| {
        let is_same = |life, key: &[u8]| life == change.life && key == change.key;
        let last = before.take().filter(|(life, key, _)| is_same(*life, key));
        let last = last.and_then(|(_, _, last)| last);
        if !change.is_before
            && log.selects([
                now.as_ref().and_then(|now| now.as_ref().ok()),
                last.as_ref(),
            ])
            && let Some(event) =
                describe_change(object, change, last.as_ref(), now.as_ref(), query.status)
        {
            newest.add(change.life, event).map_err(QueryError::Sort)?;
        }
        before = Some((change.life, change.key.to_vec(), now.and_then(Result::ok)));
        Ok(ControlFlow::Continue(()))
    })?;
    let (gaps, mut reach) = log.coverage(since);
    if let ResultLine::Reach { left_out, .. } = &mut reach {
        *left_out = newest.omitted_count();
    }
    let mut lines = newest.finish(gaps).map_err(QueryError::Sort)?;
    while let Some(line) = lines.next().map_err(QueryError::Sort)? {
        if sink(line).is_break() {
            return Ok(());
        }
    }
    let _ = sink(reach);
    Ok(())
}

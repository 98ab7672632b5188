//! Keeps change log segments open between requests, because their headers are slow to parse.

use crate::error::{QueryError, Result};
use change_log::{LogHistory, SegmentName};
use repository::change_log::ChangeLog;
use state_view::StateViewError;

pub(super) struct OpenSegments {
    log: Option<ChangeLog>,
    listed: Vec<SegmentName>,
    open: Vec<LogHistory<'static>>,
}

impl OpenSegments {
    pub(super) fn new(log: Option<ChangeLog>) -> Self {
        OpenSegments {
            log,
            listed: Vec::new(),
            open: Vec::new(),
        }
    }

    pub(super) fn listed(&self) -> &[SegmentName] {
        &self.listed
    }

    /// Lists the log, and closes merged and expired segments to release their disk space. Returns
    /// whether the log has changed.
    pub(super) fn refresh(&mut self) -> Result<bool> {
        let Some(log) = &self.log else {
            return Ok(false);
        };
        let listed = log.list_segments().map_err(StateViewError::from)?;
        let listed: Vec<_> = listed.iter().map(|segment| segment.name).collect();
        self.open
            .retain(|history| history.segments().iter().all(|name| listed.contains(name)));
        Ok(std::mem::replace(&mut self.listed, listed) != self.listed)
    }

    /// Returns the segments with the revisions after `after`, up to and including `to`.
    pub(super) fn covering(
        &mut self,
        incarnation: u64,
        after: i64,
        to: i64,
    ) -> Result<&LogHistory<'static>> {
        loop {
            let overlaps = |name: &SegmentName| {
                name.incarnation.number == incarnation
                    && name.to.main() > after
                    && name.after.last_complete_revision() < to
            };
            let names: Vec<_> = self.listed.iter().copied().filter(overlaps).collect();
            if let Some(index) = self
                .open
                .iter()
                .position(|history| history.segments() == names)
            {
                return self.open.get(index).ok_or(QueryError::Expired);
            }
            let log = self
                .log
                .as_ref()
                .filter(|_| !names.is_empty())
                .ok_or(QueryError::Expired)?;
            let (history, mut problems) = log.history_from_segments(names.iter());
            let Some(problem) = problems.pop() else {
                self.open.push(history);
                return self.open.last().ok_or(QueryError::Expired);
            };
            // A merge may have replaced the segment since it was listed.
            if !self.refresh()? {
                return Err(StateViewError::from(problem).into());
            }
        }
    }
}

//! Remembers the segments that disagreed with a backup, for as long as they may exist off-site.
//!
//! A node cannot delete what it has uploaded, so its signed manifests carry this list instead.

use super::error::ChangeLogError;
use super::segment_files::ChangeLog;
use change_log::SegmentName;
use disk::durable_file;
use disk::regular_file::read_small;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::io;

const FILE: &str = "withdrawn.json";
const MAX_ENTRIES: usize = 1000;
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Revisions whose recorded changes were found to be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithdrawnChanges {
    /// Increases with each withdrawal.
    pub number: i64,
    /// Exclusive.
    pub after: i64,
    pub to: i64,
    /// The period for which the log cannot be trusted to date revisions.
    pub since: Timestamp,
    pub found_at: Timestamp,
}

impl WithdrawnChanges {
    /// Returns whether this applies to a segment that was read after the withdrawal `last_known`.
    /// The same revisions can be recorded again, correctly.
    pub fn applies_to(&self, segment: &SegmentName, last_known: Option<i64>) -> bool {
        last_known < Some(self.number)
            && segment.after.last_complete_revision() < self.to
            && self.after < segment.to.main()
    }
}

impl ChangeLog {
    /// Returns the withdrawals, oldest first. An unreadable list must not stop uploads.
    pub fn withdrawn_changes(&self) -> Vec<WithdrawnChanges> {
        let json = read_small(&self.dir().join(FILE), MAX_FILE_BYTES).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Withdraws the range of `segments`, which must be in order and already out of use.
    pub(super) fn withdraw(
        &self,
        segments: &[SegmentName],
        now: Timestamp,
    ) -> Result<(), ChangeLogError> {
        let Some((first, last)) = segments.first().zip(segments.last()) else {
            return Ok(());
        };
        let mut all = self.withdrawn_changes();
        // The time keeps the numbers increasing if the list has been lost.
        let next = all.last().map_or(0, |last| last.number.saturating_add(1));
        all.push(WithdrawnChanges {
            number: next.max(now.as_second()),
            after: first.after.last_complete_revision(),
            to: last.to.main(),
            since: first.since,
            found_at: now,
        });
        all.drain(..all.len().saturating_sub(MAX_ENTRIES));
        let path = self.dir().join(FILE);
        let json = serde_json::to_vec(&all).map_err(io::Error::from);
        json.and_then(|json| durable_file::replace(&path, &json))
            .map_err(ChangeLogError::io("write", &path))
    }
}

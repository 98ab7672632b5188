//! Detects missing records.
//!
//! A transaction consumes a revision only if it changes something, and numbers its changes from 0.
//! Compaction removes nothing above its revision and keeps the newest record of each live key. So
//! above the compact revision, revisions are contiguous and every update has an earlier record of
//! the same key (etcd-io/etcd: `server/storage/mvcc/kvstore_txn.go`, `kvstore_compaction.go`).
//! Copying a running member's database can break both rules.
//!
//! Only a revision bump skips revisions, directly below its marker. A key that has not changed
//! since the last compaction can be lost undetectably, so a file without a SHA-256 is never
//! considered verified.

use super::Revision;
use super::bucket_names::KEY_BUCKET;
use super::key_tracker::KeyRecord;
use crate::finding::{Finding, Findings};

/// The revision of an empty store. The first change gets the next one.
const FIRST_REVISION: i64 = 1;

/// A range of missing revisions.
struct Gap {
    /// The record before the gap, if any.
    after: Option<Revision>,
    /// The record after the gap.
    before: Revision,
    /// The highest revision with a missing record.
    highest: i64,
    page: u64,
    offset_bytes: u64,
}

/// Tracks only the latest gap of each kind. Records arrive in order, so if any gap is above the
/// compact revision, the latest one is.
#[derive(Default)]
pub(super) struct GapDetector {
    last: Option<Gap>,
    changed_without_record_before: Option<i64>,
}

impl GapDetector {
    /// Observes the next record and its location. `after` is the previous record's revision.
    pub(super) fn record(
        &mut self,
        after: Option<Revision>,
        revision: Revision,
        (page, offset_bytes): (u64, u64),
    ) {
        let previous = after.unwrap_or(Revision::first_of(FIRST_REVISION));
        let expected_sub = if revision.main == previous.main {
            previous.sub.saturating_add(1)
        } else {
            0
        };
        let highest = if revision.sub > expected_sub {
            revision.main
        } else if revision.main > previous.main.saturating_add(1) {
            revision.main - 1
        } else {
            return;
        };
        self.last = Some(Gap {
            after,
            before: revision,
            highest,
            page,
            offset_bytes,
        });
    }

    /// Observes the first record of a key.
    pub(super) fn first_of_key(&mut self, record: &KeyRecord) {
        // The marker of a revision bump has version 0.
        if record.tombstone || record.version > 1 {
            self.changed_without_record_before = self
                .changed_without_record_before
                .max(Some(record.revision));
        }
    }

    /// Reports the records that are missing above `compact_revision`.
    pub(super) fn report(self, compact_revision: i64) -> Findings {
        let mut findings = Findings::default();
        let compacted = if compact_revision > 0 {
            format!("history is compacted only up to revision {compact_revision}")
        } else {
            "history was never compacted".into()
        };
        const CAUSE: &str = "The file is incomplete or inconsistent, which can happen if it was copied from a \
         running member";
        if let Some(gap) = self
            .last
            .filter(|gap| gap.highest > compact_revision.max(FIRST_REVISION))
        {
            let location = match gap.after {
                Some(after) => format!("between revisions {after} and {}", gap.before),
                None => format!("before revision {}", gap.before),
            };
            let problem = format!("records are missing {location}, although {compacted}. {CAUSE}");
            findings.push(
                Finding::error(problem)
                    .on_page(gap.page, gap.offset_bytes)
                    .in_bucket(KEY_BUCKET),
            );
        }
        if let Some(revision) = self
            .changed_without_record_before
            .filter(|revision| *revision > compact_revision)
        {
            let problem = format!(
                "revision {revision} updates a key that has no earlier record, although \
                 {compacted}. {CAUSE}"
            );
            findings.push(Finding::error(problem).in_bucket(KEY_BUCKET));
        }
        findings
    }
}

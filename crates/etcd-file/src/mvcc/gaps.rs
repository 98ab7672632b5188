//! Whether records are missing.
//!
//! A transaction takes a revision only if it changes something, and its changes count from 0. A compaction removes records up to
//! its revision, and none above it; there it keeps the newest record of each key that exists. So above the compacted revision no
//! number is left out, and a change of an existing key has another record of this key before it (etcd-io/etcd:
//! `server/storage/mvcc/kvstore_txn.go`, `kvstore_compaction.go`). A copy of the database of a running member breaks both rules.
//!
//! Only a raise of the revision leaves out numbers, right below its marker. A key that did not change since the compaction can be missing
//! without a trace. So a file without a SHA-256 is never called proven.

use super::Revision;
use super::buckets::KEY_BUCKET;
use super::keys::KeyRecord;
use crate::finding::{Finding, Findings};

/// An empty store is at this revision, so its first change has the next one.
const FIRST_REVISION: i64 = 1;

/// Numbers that no record has.
struct Gap {
    /// The last record before them. `None` if they are the first ones.
    after: Option<Revision>,
    /// The first record after them.
    before: Revision,
    /// The highest revision of which something is missing.
    highest: i64,
    page: u64,
    offset_bytes: u64,
}

/// The newest gaps. Records come in their order, so if a gap is above the compacted revision, the last one is.
#[derive(Default)]
pub(super) struct Gaps {
    last: Option<Gap>,
    changed_without_record_before: Option<i64>,
}

impl Gaps {
    /// Takes the next record, and where it is.
    pub(super) fn record(
        &mut self,
        after: Option<Revision>,
        revision: Revision,
        (page, offset_bytes): (u64, u64),
    ) {
        let previous = after.unwrap_or(Revision {
            main: FIRST_REVISION,
            sub: 0,
        });
        let expected_sub = if revision.main == previous.main {
            previous.sub.saturating_add(1)
        } else {
            0
        };
        let highest = match revision.sub > expected_sub {
            true => revision.main,
            false if revision.main > previous.main.saturating_add(1) => revision.main - 1,
            false => return,
        };
        self.last = Some(Gap {
            after,
            before: revision,
            highest,
            page,
            offset_bytes,
        });
    }

    /// Takes a record that has no record of the same key before it.
    pub(super) fn first_of_key(&mut self, record: &KeyRecord) {
        // The marker of a revision bump has version 0.
        if record.tombstone || record.version > 1 {
            self.changed_without_record_before = self
                .changed_without_record_before
                .max(Some(record.revision));
        }
    }

    /// What is missing, if history is compacted up to this revision.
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
            let place = match gap.after {
                Some(after) => format!("between revisions {after} and {}", gap.before),
                None => format!("before revision {}", gap.before),
            };
            let problem = format!("records are missing {place}, although {compacted}. {CAUSE}");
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

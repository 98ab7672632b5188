//! Checks that each key's records form a consistent history.
//!
//! This is part of the `content` verification level, because counting live keys needs the same key
//! table.

use super::bucket_names::KEY_BUCKET;
use super::key_tracker::{KeyObserver, KeyRecord};
use super::revision_gaps::GapDetector;
use crate::FileAccessError;
use crate::finding::{Finding, Findings};

/// Checks each record against the key's previous record, and tracks missing records.
#[derive(Default)]
pub(super) struct ChainChecker {
    pub(super) gaps: GapDetector,
    /// The first problems, for messages. Further problems are only counted.
    broken: Vec<String>,
    broken_records: u64,
}

impl ChainChecker {
    const MAX_KEPT: usize = 10;

    /// Adds the problems to `findings`. Returns the gaps, which can be evaluated only once the
    /// compact revision is known.
    pub(super) fn report(self, findings: &mut Findings) -> GapDetector {
        let more = self.broken_records.saturating_sub(self.broken.len() as u64);
        for problem in self.broken {
            findings.push(Finding::error(problem).in_bucket(KEY_BUCKET));
        }
        if more > 0 {
            let problem = format!("additional inconsistent records not shown: {more}");
            findings.push(Finding::error(problem).in_bucket(KEY_BUCKET));
        }
        self.gaps
    }
}

impl KeyObserver for ChainChecker {
    fn record(&mut self, before: Option<&KeyRecord>, record: &KeyRecord) {
        let Some(before) = before else {
            self.gaps.first_of_key(record);
            return;
        };
        let (revision, previous) = (record.revision, before.revision);
        // A revision bump marker has version 0 and is exempt from these rules.
        let marker =
            !record.tombstone && record.version == 0 || !before.tombstone && before.version == 0;
        let problem = if marker {
            return;
        } else if record.tombstone && before.tombstone {
            format!(
                "record at revision {revision}: deletes a key that was already deleted at \
                 revision {previous}"
            )
        } else if record.tombstone {
            return;
        } else if before.tombstone && record.version != 1 {
            format!(
                "record at revision {revision}: version is {}, expected 1 because the key \
                 was deleted at revision {previous}",
                record.version
            )
        } else if !before.tombstone && before.version.checked_add(1) != Some(record.version) {
            format!(
                "record at revision {revision}: version is {}, but the key's previous \
                 record (revision {previous}) has version {}",
                record.version, before.version
            )
        } else if !before.tombstone && record.create_revision != before.create_revision {
            format!(
                "record at revision {revision}: create_revision is {}, but the key's \
                 previous record (revision {previous}) has create_revision {}",
                record.create_revision, before.create_revision
            )
        } else {
            return;
        };
        self.broken_records += 1;
        if self.broken.len() < Self::MAX_KEPT {
            self.broken.push(problem);
        }
    }

    fn newest(&mut self, _: &KeyRecord) -> Result<(), FileAccessError> {
        Ok(())
    }
}

//! Finds the records that survive a compaction, in bounded memory.
//!
//! etcd keeps the newest record of each key, unless it is a deletion before the compact revision
//! (etcd-io/etcd: `keyIndex.compact` in `server/storage/mvcc/key_index.go`).

use super::key_history_check::ChainChecker;
use super::key_tracker::{KeyHasher, KeyObserver, KeyRecord, KeyTracker};
use super::key_value::{KeyBucketError, decode_record};
use super::revision::RevisionKey;
use crate::bolt::ElementValue;
use crate::bolt::page_bitmap::Bitmap;
use crate::finding::{Findings, Severity};
use crate::{FileAccessError, ScratchFileFactory};

/// Each record takes one bit of memory. 8 GiB of the smallest records are about half as many.
const MAX_RECORDS: u32 = 1 << 28;

pub(crate) struct Compaction<'s> {
    hasher: KeyHasher,
    keys: KeyTracker<'s>,
    chains: ChainChecker,
    records: u32,
}

impl<'s> Compaction<'s> {
    pub(crate) fn new(scratch: &'s dyn ScratchFileFactory) -> Self {
        Compaction {
            hasher: KeyHasher::new(),
            keys: KeyTracker::new(scratch),
            chains: ChainChecker::default(),
            records: 0,
        }
    }

    /// Observes the next record in revision order.
    pub(crate) fn push(
        &mut self,
        key: RevisionKey,
        value: &mut ElementValue<'_>,
    ) -> Result<(), KeyBucketError> {
        if self.records == MAX_RECORDS {
            return Err(KeyBucketError::Record(format!(
                "more than {MAX_RECORDS} records"
            )));
        }
        let kv = decode_record(&key, value)?;
        let hash = self
            .hasher
            .hash(|each| value.for_each_chunk(kv.key.start, kv.key.end, each))?;
        let record = KeyRecord {
            revision: key.revision.main,
            index: self.records,
            tombstone: key.tombstone,
            create_revision: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
        };
        self.records += 1;
        Ok(self.keys.push(hash, record, &mut self.chains)?)
    }

    /// Returns the positions of the records that survive at `revision`, the last one pushed. Also
    /// returns the first break in a key's history, which can no longer be detected afterward.
    pub(crate) fn finish(self, revision: i64) -> Result<(Bitmap, Option<String>), FileAccessError> {
        let mut survivors = Survivors {
            revision,
            positions: Bitmap::new(self.records.into()),
            chains: self.chains,
        };
        self.keys.finish(&mut survivors)?;
        let mut findings = Findings::default();
        survivors.chains.report(&mut findings);
        let problem = findings.with_severity(Severity::Error).next();
        Ok((survivors.positions, problem.map(ToString::to_string)))
    }
}

struct Survivors {
    revision: i64,
    positions: Bitmap,
    chains: ChainChecker,
}

impl KeyObserver for Survivors {
    fn record(&mut self, before: Option<&KeyRecord>, record: &KeyRecord) {
        self.chains.record(before, record);
    }

    fn newest(&mut self, record: &KeyRecord) -> Result<(), FileAccessError> {
        if !record.tombstone || record.revision == self.revision {
            self.positions.insert(record.index.into());
        }
        Ok(())
    }
}

//! Finds where a database continues the log, and writes its new changes as segments.

use crate::batch::{Batch, Lookup, Origin, Writing};
use crate::database::{Database, EdgeError};
use crate::key_index::Places;
use crate::record::Kind;
use crate::segment_header::{Head, Mark};
use crate::segment_name::IncarnationId;
use crate::{Position, SegmentName};
use etcd_file::ScratchSource;
use etcd_file::bolt::Cursor;
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

/// The point from which the log continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    pub life: IncarnationId,
    /// Everything up to here is in the log, or was compacted before it was read.
    pub after: Position,
    /// The mark at which everything up to `after` had been read. `None` after a compaction gap.
    pub(crate) before: Option<Mark>,
}

impl Start {
    /// Compares a database with the newest segment. Starts a new incarnation if it does not
    /// continue it.
    pub fn of(
        database: &Database<'_>,
        cluster_id: u64,
        newest: Option<&(SegmentName, Head)>,
    ) -> Result<Self, EdgeError> {
        let compacted = database.compacted();
        let number = newest.map_or(0, |(name, _)| name.life.number);
        let new_life = Start {
            life: IncarnationId {
                number: number.saturating_add(1),
                cluster_id,
            },
            after: compacted,
            before: None,
        };
        let Some((name, head)) = newest else {
            return Ok(new_life);
        };
        if name.life.cluster_id != cluster_id || !database.continues(head)? {
            return Ok(new_life);
        }
        Ok(Start {
            life: name.life,
            after: name.to.max(compacted),
            before: head.marks.last().copied().filter(|_| name.to >= compacted),
        })
    }

    /// Returns the start of the segment that follows this one.
    #[must_use]
    pub fn after_segment(name: &SegmentName, head: &Head) -> Self {
        Start {
            life: name.life,
            after: name.to,
            before: head.marks.last().copied(),
        }
    }

    /// Notes that etcd was still at `revision` at time `at`, unless the start already has a mark.
    #[must_use]
    pub fn unchanged_at(self, revision: i64, at: Timestamp) -> Self {
        let before = self.before.or(Some(Mark::new(revision, at)));
        Start { before, ..self }
    }

    /// Returns whether the key index is from this incarnation and is not ahead of the log.
    #[must_use]
    pub fn fits(&self, places: &Places<'_>) -> bool {
        places.life() == self.life && places.up_to() <= self.after
    }

    /// Writes the database's changes since this start, one segment per file from `create`, and
    /// returns the headers. `taken_at` is when the snapshot was taken.
    pub fn take<W: Write>(
        &self,
        (database, taken_at): (&Database<'_>, Timestamp),
        places: &mut Places<'_>,
        writing: Writing<'_>,
        scratch: &dyn ScratchSource,
        progress: etcd_file::Progress<'_>,
        create: &mut dyn FnMut() -> io::Result<W>,
    ) -> Result<Vec<Head>, EdgeError> {
        let behind = Some(places.up_to());
        database.each_key(behind, self.after, progress, |key, newest| {
            places.set(key, newest);
            Ok(places.limit_memory(scratch)?)
        })?;
        places.set_up_to(self.after);
        let read = Mark::new(database.revision()?, taken_at);
        let mut lookup = InDatabase {
            database,
            records: database.records()?,
        };
        let mut heads = Vec::new();
        let mut after = self.after;
        while let Some(batch) = Batch::from_database(database, after, progress)? {
            after = batch.to();
            let origin = Origin {
                life: self.life,
                marks: self.before.into_iter().chain([read]).collect(),
                progress: database.progress(),
            };
            heads.push(batch.write(origin, places, &mut lookup, writing, &mut create()?)?);
            places.limit_memory(scratch)?;
        }
        Ok(heads)
    }
}

/// Looks up previous records and leases in a database.
struct InDatabase<'d, 'f> {
    database: &'d Database<'f>,
    records: Option<Cursor<'d, 'f>>,
}

impl Lookup for InDatabase<'_, '_> {
    fn record(
        &mut self,
        _: &[u8],
        revision: Revision,
    ) -> Result<Option<(Kind, Vec<u8>)>, EdgeError> {
        match &mut self.records {
            Some(records) => self.database.record(records, revision),
            None => Ok(None),
        }
    }

    fn lease_ttls(&self, ids: &BTreeSet<i64>) -> Result<BTreeMap<i64, i64>, EdgeError> {
        self.database.leases(ids.iter().copied())
    }
}

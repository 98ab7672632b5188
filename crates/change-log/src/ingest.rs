//! From a database into segments: whether it continues the log, where its new changes begin, and all of them.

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

/// Where the log continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    pub life: IncarnationId,
    /// Everything up to here is in the log, or was compacted before it was read.
    pub after: Position,
    /// When everything up to `after` had been read. `None` if it was compacted.
    pub(crate) before: Option<Mark>,
}

impl Start {
    /// Compares a database with the newest segment.
    ///
    /// # Errors
    /// The database cannot be read.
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

    /// The start of the segment that follows this one.
    #[must_use]
    pub fn after_segment(name: &SegmentName, head: &Head) -> Self {
        Start {
            life: name.life,
            after: name.to,
            before: head.marks.last().copied(),
        }
    }

    /// The same start, given that etcd had no further changes when it was at `revision` at time `at`.
    #[must_use]
    pub fn unchanged_at(self, revision: i64, at: Timestamp) -> Self {
        let before = self.before.or(Some(Mark::new(revision, at)));
        Start { before, ..self }
    }

    /// Whether these places can be used: they belong to this life, and know nothing that is not in the log.
    #[must_use]
    pub fn fits(&self, places: &Places<'_>) -> bool {
        places.life() == self.life && places.up_to() <= self.after
    }

    /// Writes all changes of a database since the start, each segment to a file that `create` returns,
    /// and returns their heads. `taken_at` is when the snapshot of the database was taken.
    ///
    /// # Errors
    /// The database cannot be read, or a segment cannot be written.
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

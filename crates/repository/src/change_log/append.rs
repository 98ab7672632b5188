//! Appends the changes of a watch to the log on disk.

use super::error::ChangeLogError;
use super::writer::{
    COMPRESSION_LEVEL, ChangeLogWriter, IngestSummary, StagedSegments, WriteAllowance,
};
use change_log::key_index::KeyIndex;
use change_log::{
    IncarnationId, IngestError, IngestStart, LastRecordChecksum, LogPosition, RaftProgress,
    SegmentWriteOptions, WatchBatch,
};

/// Where the newest segment ends, if there is one. Merging does not change it.
pub type ChangeLogEnd = Option<(IncarnationId, LogPosition)>;

impl ChangeLogWriter {
    pub fn end(&self) -> Result<ChangeLogEnd, ChangeLogError> {
        Ok(self.newest()?.map(|(name, _)| (name.incarnation, name.to)))
    }

    /// Opens the key index if it is exactly at `start`, because a watch cannot catch up a lagging
    /// one.
    fn key_index_at(&self, start: &IngestStart) -> Option<KeyIndex<'static>> {
        let key_index = self.log.key_index()?;
        let position = (key_index.incarnation(), key_index.up_to());
        (position == (start.incarnation, start.after)).then_some(key_index)
    }

    /// Returns where a watch can continue the log and the record that it must replay first, or
    /// `None` if only a snapshot can continue the log.
    pub fn resume_point(
        &self,
    ) -> Result<Option<(IngestStart, LastRecordChecksum)>, ChangeLogError> {
        let Some((name, head)) = self.newest()? else {
            return Ok(None);
        };
        let start = IngestStart::after_segment(&name, &head);
        Ok(self.key_index_at(&start).map(|_| (start, head.last)))
    }

    /// Writes and publishes a batch, provided that the log still ends at `end`. Returns where the
    /// next batch starts.
    pub fn append(
        &self,
        batch: WatchBatch,
        end: ChangeLogEnd,
        raft: (i64, RaftProgress),
    ) -> Result<(IngestSummary, IngestStart), ChangeLogError> {
        let start = batch.start();
        let newest = self.newest()?;
        let is_unchanged = newest.as_ref().map(|(name, _)| (name.incarnation, name.to)) == end;
        let key_index = self.key_index_at(&start).filter(|_| is_unchanged);
        let mut key_index = key_index.ok_or(ChangeLogError::NeedsSnapshot)?;
        let allowance = WriteAllowance::new(self.budget.for_new_bytes(&self.log)?);
        let failed = ChangeLogError::io("write a segment in", self.log.dir());
        let (path, mut file) = self.create("watch", &allowance).map_err(failed)?;
        let options = SegmentWriteOptions {
            excluded: &self.excluded_prefixes(newest.as_ref()),
            level: COMPRESSION_LEVEL,
        };
        let written = batch.write(raft, &mut key_index, options, &mut file);
        let written = written.map_err(|error| self.classify_error(error.into(), &allowance));
        let staged = written.and_then(|head| {
            let name = head.name().ok_or(ChangeLogError::NeedsSnapshot)?;
            let segment = (path.clone(), self.path(&name.to_string()));
            let staged = StagedSegments {
                files: vec![segment, self.write_key_index(&key_index)?],
                summary: IngestSummary::new(newest.as_ref(), &start, head.records),
                next: None,
            };
            Ok((staged, IngestStart::after_segment(&name, &head)))
        });
        match staged {
            Ok((staged, next)) => Ok((self.publish(staged)?, next)),
            Err(ChangeLogError::Database(IngestError::KeyIndex(_))) => {
                self.remove_key_index()?;
                Err(ChangeLogError::NeedsSnapshot)
            }
            Err(error) => {
                self.discard(&[path]);
                Err(error)
            }
        }
    }
}

//! Appends the changes of a watch to the log on disk.

use super::error::ChangeLogError;
use super::writer::{Allowance, LEVEL, Staged, Taken, Writer};
use change_log::key_index::Places;
use change_log::{
    EdgeError, IncarnationId, LastRecord, Position, Progress, Start, WatchBatch, Writing,
};

/// Where the newest segment ends, if there is one. Merging does not change it.
pub type End = Option<(IncarnationId, Position)>;

impl Writer {
    pub fn end(&self) -> Result<End, ChangeLogError> {
        Ok(self.newest()?.map(|(name, _)| (name.life, name.to)))
    }

    /// Opens the key index if it is exactly at `start`, because a watch cannot catch up a lagging
    /// one.
    fn places_at(&self, start: &Start) -> Option<Places<'static>> {
        self.places(|places| (places.life(), places.up_to()) == (start.life, start.after))
    }

    /// Returns where a watch can continue the log and the record that it must replay first, or
    /// `None` if only a snapshot can continue the log.
    pub fn tail(&self) -> Result<Option<(Start, LastRecord)>, ChangeLogError> {
        let Some((name, head)) = self.newest()? else {
            return Ok(None);
        };
        let start = Start::after_segment(&name, &head);
        Ok(self.places_at(&start).map(|_| (start, head.last)))
    }

    /// Writes and publishes a batch, provided that the log still ends at `end`. Returns where the
    /// next batch starts.
    pub fn append(
        &self,
        batch: WatchBatch,
        end: End,
        raft: (i64, Progress),
    ) -> Result<(Taken, Start), ChangeLogError> {
        let start = batch.start();
        let newest = self.newest()?;
        let is_unchanged = newest.as_ref().map(|(name, _)| (name.life, name.to)) == end;
        let places = self.places_at(&start).filter(|_| is_unchanged);
        let mut places = places.ok_or(ChangeLogError::NeedsSnapshot)?;
        let allowance = Allowance::of(self.share.for_new_bytes(&self.log)?);
        let failed = ChangeLogError::io("write a segment in", self.log.dir());
        let (path, mut file) = self.create("watch", &allowance).map_err(failed)?;
        let writing = Writing {
            left_out: &self.left_out(newest.as_ref()),
            level: LEVEL,
        };
        let written = batch.write(raft, &mut places, writing, &mut file);
        let written = written.map_err(|error| self.explained(error.into(), &allowance));
        let staged = written.and_then(|head| {
            let name = head.name().ok_or(ChangeLogError::NeedsSnapshot)?;
            let segment = (path.clone(), self.path(&name.to_string()));
            let staged = Staged {
                files: vec![segment, self.write_places(&places)?],
                taken: Taken::new(newest.as_ref(), &start, head.records),
                next: None,
            };
            Ok((staged, Start::after_segment(&name, &head)))
        });
        match staged {
            Ok((staged, next)) => Ok((self.publish(staged)?, next)),
            Err(ChangeLogError::Database(EdgeError::Places(_))) => {
                self.forget_places()?;
                Err(ChangeLogError::NeedsSnapshot)
            }
            Err(error) => {
                self.discard(&[path]);
                Err(error)
            }
        }
    }
}

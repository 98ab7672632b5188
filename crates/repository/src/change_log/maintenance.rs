//! Merges, thins and removes segments.

use super::error::ChangeLogError;
use super::events::ChangeLogEvent;
use super::writer::{Allowance, Writer};
use crate::change_log::corruption::Stuck;
use change_log::compaction::{Merge, Stored, expired, next_merge, without_replaced};
use change_log::{InSegment, MergeError, merge};
use jiff::SignedDuration;
use std::io;

/// Matches the retention of daily backups.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Limits a merged segment to this fraction of the log, so that expiring one keeps most history.
const PART_OF_LOG: u64 = 8;
/// Merged segments are retained for days, so they are worth compressing harder.
const LEVEL: i32 = 6;
/// Events and Leases, whose old changes are not worth keeping. `OpenShift` uses its own prefix.
const LEFT_OUT: [&str; 6] = [
    "/registry/events/",
    "/registry/leases/",
    "/registry/masterleases/",
    "/kubernetes.io/events/",
    "/kubernetes.io/leases/",
    "/kubernetes.io/masterleases/",
];

/// Returns whether old changes under this prefix are dropped.
pub fn is_of_no_use(prefix: &str) -> bool {
    LEFT_OUT.contains(&prefix)
}

impl Writer {
    /// Removes expired and excess segments, and merges those of the same hour or day. After an
    /// error, the next call resumes.
    pub fn tidy(&self) -> Result<(), ChangeLogError> {
        let mut stuck = Stuck::default();
        while self.tidy_once(&mut stuck)? {}
        stuck.reported()
    }

    /// Like `tidy`, but with at most one merge. Returns whether there may be more to merge.
    pub(super) fn tidy_once(&self, stuck: &mut Stuck) -> Result<bool, ChangeLogError> {
        self.look_at_aside(stuck)?;
        let (mut stored, replaced) = without_replaced(self.log.all()?);
        self.remove_segments(&replaced, stuck);
        stored.retain(|one| !stuck.names.contains(&one.name));
        let max_bytes = self.share.max_bytes();
        let old = expired(&stored, max_bytes, MAX_AGE);
        let is_early = old > expired(&stored, u64::MAX, MAX_AGE);
        let (old, kept) = stored.split_at(old);
        self.remove_segments(old, stuck);
        if let Some(first) = kept.first().filter(|_| is_early) {
            let since = first.name.since;
            self.log
                .report(ChangeLogEvent::Shortened { since, max_bytes });
        }
        let Some(Merge { segments, thins }) = next_merge(kept, max_bytes / PART_OF_LOG) else {
            return Ok(false);
        };
        let merged = kept.get(segments).unwrap_or_default();
        let merged_bytes: u64 = merged.iter().map(|one| one.bytes).sum();
        let room_bytes = self.share.for_merge_bytes(&self.log)?;
        if merged_bytes > room_bytes {
            // Merges can wait until there is space again.
            return Ok(false);
        }
        if let Err(InSegment { index, error }) = self.merge(merged, thins, room_bytes, stuck)?
            && let Some(one) = merged.get(index)
            && let Err(problem) = self.set_aside(&one.name, error)
        {
            stuck.add(one.name, problem);
        }
        Ok(true)
    }

    fn remove_segments(&self, segments: &[Stored], stuck: &mut Stuck) {
        let known = stuck.names.clone();
        for one in segments.iter().filter(|one| !known.contains(&one.name)) {
            if let Err(problem) = self.remove(&self.path(&one.name.to_string())) {
                stuck.add(one.name, problem);
            }
        }
    }

    /// Merges segments into one. The inner error identifies an unreadable segment.
    fn merge(
        &self,
        stored: &[Stored],
        thins: bool,
        room_bytes: u64,
        stuck: &mut Stuck,
    ) -> Result<Result<(), InSegment>, ChangeLogError> {
        let mut segments = Vec::new();
        for (index, one) in stored.iter().enumerate() {
            match self.log.segment(&one.name) {
                Ok(segment) => segments.push(segment),
                Err(ChangeLogError::Segment { source: error, .. }) => {
                    return Ok(Err(InSegment { index, error }));
                }
                Err(error) => return Err(error),
            }
        }
        let allowance = Allowance::of(room_bytes);
        let failed = || ChangeLogError::io("write a segment in", self.log.dir());
        let (path, mut file) = self.create("merged", &allowance).map_err(failed())?;
        let of_no_use = LEFT_OUT.iter().copied().filter(|_| thins);
        let unwanted = self.log.left_out.iter().flatten().map(String::as_str);
        let left_out: Vec<_> = of_no_use.chain(unwanted).collect();
        let head = match merge(&segments, &left_out, LEVEL, &mut file) {
            Ok(head) => head,
            Err(error) => {
                let _ = self.remove(&path);
                return match error {
                    MergeError::Segment(error) => Ok(Err(error)),
                    MergeError::Write(error) => Err(self.explained(failed()(error), &allowance)),
                    error => Err(failed()(io::Error::other(error))),
                };
            }
        };
        if let Some(name) = head.name() {
            self.put(&path, &name.to_string()).map_err(failed())?;
            let replaced: Vec<_> = stored
                .iter()
                .filter(|one| one.name != name)
                .copied()
                .collect();
            self.remove_segments(&replaced, stuck);
        }
        Ok(Ok(()))
    }
}

//! Merges, thins and removes segments.

use super::error::ChangeLogError;
use super::events::ChangeLogEvent;
use super::writer::TEMP_PREFIX;
use super::writer::{ChangeLogWriter, WriteAllowance};
use crate::change_log::quarantine::StuckSegments;
use change_log::compaction::{SegmentFileInfo, count_expired, next_merge, split_off_replaced};
use change_log::{MergeError, MultiSegmentError, merge};
use jiff::SignedDuration;
use std::io;

/// Matches the retention of daily backups.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Limits a merged segment to this fraction of the log, so that expiring one keeps most history.
const MERGED_SIZE_DIVISOR: u64 = 8;
/// Merged segments are retained for days, so they are worth compressing harder.
const MERGE_COMPRESSION_LEVEL: i32 = 6;
const MERGE_OUTPUT: &str = "merged";
/// Events and Leases, whose old changes are not worth keeping. `OpenShift` uses its own prefix.
const EPHEMERAL_PREFIXES: [&str; 6] = [
    "/registry/events/",
    "/registry/leases/",
    "/registry/masterleases/",
    "/kubernetes.io/events/",
    "/kubernetes.io/leases/",
    "/kubernetes.io/masterleases/",
];

/// Returns whether old changes under this prefix are dropped.
pub fn is_ephemeral_prefix(prefix: &str) -> bool {
    EPHEMERAL_PREFIXES.contains(&prefix)
}

/// Returns whether the key is that of an Event or a Lease.
pub fn is_ephemeral_key(key: &[u8]) -> bool {
    EPHEMERAL_PREFIXES
        .iter()
        .any(|prefix| key.starts_with(prefix.as_bytes()))
}

impl ChangeLogWriter {
    /// Removes expired and excess segments, and merges those of the same hour or day. After an
    /// error, the next call resumes.
    pub fn maintain(&self) -> Result<(), ChangeLogError> {
        let mut stuck = StuckSegments::default();
        while self.maintain_once(&mut stuck)? {}
        stuck.into_result()
    }

    /// Returns whether another thread is merging, which it does without the lock.
    pub fn is_merging(&self) -> bool {
        self.path(&format!("{TEMP_PREFIX}{MERGE_OUTPUT}")).exists()
    }

    /// Like `maintain`, but with at most one merge. Returns whether there may be more to merge.
    pub(super) fn maintain_once(&self, stuck: &mut StuckSegments) -> Result<bool, ChangeLogError> {
        if self.is_merging() {
            return Ok(false);
        }
        self.recheck_quarantined(stuck)?;
        self.remove_expired_mismatched();
        let (mut stored, replaced) = split_off_replaced(self.log.list_all_segments()?);
        self.remove_segments(&replaced, stuck);
        stored.retain(|segment| !stuck.names.contains(&segment.name));
        let max_bytes = self.budget.max_bytes();
        let old = count_expired(&stored, max_bytes, MAX_AGE);
        let is_early = old > count_expired(&stored, u64::MAX, MAX_AGE);
        let (old, kept) = stored.split_at(old);
        self.remove_segments(old, stuck);
        if let Some(first) = kept.first().filter(|_| is_early) {
            let since = first.name.since;
            self.log
                .report(ChangeLogEvent::Truncated { since, max_bytes });
        }
        let Some(plan) = next_merge(kept, max_bytes / MERGED_SIZE_DIVISOR) else {
            return Ok(false);
        };
        let merged = kept.get(plan.segments).unwrap_or_default();
        let merged_bytes: u64 = merged.iter().map(|segment| segment.bytes).sum();
        let spare_bytes = self.budget.for_merge_bytes(&self.log)?;
        if merged_bytes > spare_bytes {
            // Merges can wait until there is space again.
            return Ok(false);
        }
        if let Err(MultiSegmentError { index, error }) =
            self.merge(merged, plan.is_thinning, spare_bytes, stuck)?
            && let Some(segment) = merged.get(index)
            && let Err(problem) = self.quarantine(&segment.name, error)
        {
            stuck.add(segment.name, problem);
        }
        Ok(true)
    }

    fn remove_segments(&self, segments: &[SegmentFileInfo], stuck: &mut StuckSegments) {
        for segment in segments {
            if !stuck.names.contains(&segment.name)
                && let Err(problem) = self.remove(&self.path(&segment.name.to_string()))
            {
                stuck.add(segment.name, problem);
            }
        }
    }

    /// Merges segments into one. The inner error identifies an unreadable segment.
    fn merge(
        &self,
        stored: &[SegmentFileInfo],
        is_thinning: bool,
        spare_bytes: u64,
        stuck: &mut StuckSegments,
    ) -> Result<Result<(), MultiSegmentError>, ChangeLogError> {
        let mut segments = Vec::new();
        for (index, input) in stored.iter().enumerate() {
            match self.log.segment(&input.name) {
                Ok(segment) => segments.push(segment),
                Err(ChangeLogError::Segment { source: error, .. }) => {
                    return Ok(Err(MultiSegmentError { index, error }));
                }
                Err(error) => return Err(error),
            }
        }
        let allowance = WriteAllowance::new(spare_bytes);
        let failed = || ChangeLogError::io("write a segment in", self.log.dir());
        let (path, mut file) = self.create(MERGE_OUTPUT, &allowance).map_err(failed())?;
        let ephemeral = EPHEMERAL_PREFIXES.iter().copied().filter(|_| is_thinning);
        let configured = self.log.excluded.iter().flatten().map(String::as_str);
        let excluded: Vec<_> = ephemeral.chain(configured).collect();
        let merged = self.fill_unlocked(&mut file, |file| {
            merge(&segments, &excluded, MERGE_COMPRESSION_LEVEL, file)
        });
        let head = match merged.map_err(failed())? {
            Ok(head) => head,
            Err(error) => {
                let _ = self.remove(&path);
                return match error {
                    MergeError::Segment(error) => Ok(Err(error)),
                    MergeError::Write(error) => {
                        Err(self.classify_error(failed()(error), &allowance))
                    }
                    error => Err(failed()(io::Error::other(error))),
                };
            }
        };
        if let Some(name) = head.name() {
            self.persist(&path, &name.to_string()).map_err(failed())?;
            let mut replaced = stored.to_vec();
            replaced.retain(|input| input.name != name);
            self.remove_segments(&replaced, stuck);
        }
        Ok(Ok(()))
    }
}

//! Merges, thins and removes segments.

use super::disk_budget::LogBudget;
use super::error::ChangeLogError;
use super::events::ChangeLogEvent;
use super::segment_files::ChangeLog;
use super::writer::TEMP_PREFIX;
use super::writer::{ChangeLogWriter, WriteAllowance};
use crate::change_log::quarantine::StuckSegments;
use crate::directory::{Repository, RepositoryEntry};
use change_log::compaction::{SegmentFileInfo, count_expired, next_merge, split_off_replaced};
use change_log::{MergeError, MultiSegmentError, merge};
use jiff::SignedDuration;
use policy::retention::thinning::{RECOVERY_WINDOW, log_retention};
use std::io;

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

impl ChangeLog {
    /// Returns how far back the log is needed.
    fn max_age(&self, stored: &[SegmentFileInfo]) -> Result<SignedDuration, ChangeLogError> {
        let has_old_segments = count_expired(stored, u64::MAX, RECOVERY_WINDOW) > 0;
        let Some((newest, root)) = stored
            .last()
            .zip(self.dir().parent())
            .filter(|_| has_old_segments)
        else {
            return Ok(RECOVERY_WINDOW);
        };
        let entries = Repository::open(root).and_then(|repository| repository.local_entries());
        let entries = entries
            .map_err(io::Error::other)
            .map_err(ChangeLogError::io("list", root))?;
        let backups = entries.iter().filter_map(RepositoryEntry::candidate);
        let tiered = backups.filter(|backup| backup.verified && backup.history_of.is_some());
        let ages: Vec<_> = tiered
            .map(|backup| newest.name.until.duration_since(backup.started_at))
            .collect();
        Ok(log_retention(&ages))
    }

    /// Returns whether a log of this length would stay within the size limit. It grows at the rate
    /// of its thinned segments. If the others grow more slowly, the thinned ones have a burst.
    pub(crate) fn can_grow_to(
        &self,
        length: SignedDuration,
        reserve_bytes: Option<u64>,
    ) -> Result<bool, ChangeLogError> {
        let mut segments = self.list_segments()?;
        let Some(newest) = segments.last() else {
            return Ok(false);
        };
        let max_bytes = LogBudget::load(self, reserve_bytes, newest.name.until)?.max_bytes();
        let totals = |segments: &[SegmentFileInfo]| {
            let spans = segments.iter().map(|own| {
                own.name
                    .until
                    .duration_since(own.name.since)
                    .as_secs_f64()
                    .max(0.0)
            });
            (
                segments.iter().map(|own| own.bytes as f64).sum::<f64>(),
                spans.sum::<f64>(),
            )
        };
        let (bytes, seconds) = totals(&segments);
        segments.retain(|own| own.name.is_thinned);
        let (thinned_bytes, thinned_seconds) = totals(&segments);
        let rate = (thinned_bytes / thinned_seconds.max(1.0))
            .min((bytes - thinned_bytes) / (seconds - thinned_seconds).max(1.0));
        let growth_bytes = (length.as_secs_f64() - seconds) * rate;
        // The log is truncated by whole segments.
        Ok(bytes + growth_bytes < (max_bytes - max_bytes / MERGED_SIZE_DIVISOR) as f64)
    }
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
        let max_age = self.log.max_age(&stored)?;
        let old = count_expired(&stored, max_bytes, max_age);
        let is_early = old > count_expired(&stored, u64::MAX, max_age);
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

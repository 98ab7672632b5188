//! Takes segments that disagree with a backup out of use. No reader of any version recognizes their
//! new names, so they leave an ordinary gap.
//!
//! The files are kept for a while, because the fault may lie with the member. They are also the
//! only record of the problem, which is therefore still reported after a restart.

use super::backup_comparison::BackupComparison;
use super::error::ChangeLogError;
use super::segment_files::ChangeLog;
use super::writer::ChangeLogWriter;
use change_log::SegmentName;
use disk::durable_file;
use jiff::{SignedDuration, Timestamp};
use std::path::PathBuf;

/// Followed by the Unix time at which the mismatch was found.
const SUFFIX: &str = ".mismatched-";
/// The files do not count toward the log's size limit, so they cannot stay as long as segments.
const RETENTION: SignedDuration = SignedDuration::from_hours(24);

#[derive(Debug, Clone)]
pub struct MismatchedSegment {
    path: PathBuf,
    pub name: SegmentName,
    pub found_at: Timestamp,
}

impl ChangeLog {
    /// Lists the segments that were recently found to disagree with a backup.
    pub fn mismatched_segments(&self) -> Vec<MismatchedSegment> {
        let parse = |path: PathBuf| {
            let (name, second) = path.file_name()?.to_str()?.rsplit_once(SUFFIX)?;
            Some(MismatchedSegment {
                name: name.parse().ok()?,
                found_at: Timestamp::from_second(second.parse().ok()?).ok()?,
                path,
            })
        };
        let entries = self.dir().read_dir().into_iter().flatten().flatten();
        entries.filter_map(|entry| parse(entry.path())).collect()
    }
}

impl ChangeLogWriter {
    /// Takes the segments that failed a comparison out of use. No merge may be running, because it
    /// would publish their changes again.
    pub fn reject(&self, comparison: BackupComparison) -> Result<(), ChangeLogError> {
        if !comparison.mismatched.is_empty() {
            // It was built from the same changes.
            self.remove_key_index()?;
        }
        // A segment may have been merged since, and a crash can leave the inputs of a merge behind.
        let is_affected = |own: &SegmentName| {
            comparison.mismatched.iter().any(|(bad, _)| {
                own.incarnation == bad.incarnation && own.after < bad.to && bad.after < own.to
            })
        };
        let names = self
            .log
            .list_all_segments()?
            .into_iter()
            .map(|own| own.name);
        for name in names.filter(is_affected) {
            let path = self.path(&name.to_string());
            let target = self.path(&format!("{name}{SUFFIX}{}", self.now.as_second()));
            durable_file::rename(&path, &target).map_err(ChangeLogError::io("rename", &path))?;
        }
        let dir = self.log.dir();
        durable_file::sync_dir(dir).map_err(ChangeLogError::io("sync", dir))?;
        let mismatched: Vec<_> = comparison
            .mismatched
            .iter()
            .map(|(name, _)| *name)
            .collect();
        self.log.withdraw(&mismatched, self.now)?;
        let mut unreadable = comparison.unreadable.into_iter();
        unreadable.try_for_each(|(name, problem)| self.quarantine(&name, problem))
    }

    pub(super) fn remove_expired_mismatched(&self) {
        for segment in self.log.mismatched_segments() {
            if self.now.duration_since(segment.found_at).abs() >= RETENTION {
                // A file that cannot be removed continues to be reported.
                let _ = self.remove(&segment.path);
            }
        }
    }
}

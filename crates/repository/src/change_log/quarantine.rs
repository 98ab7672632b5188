//! Quarantines unreadable segments, so that a bad sector costs one segment instead of the log.
//!
//! A segment is deleted only if it is still unreadable much later, so transient disk failures lose
//! nothing.

use super::error::ChangeLogError;
use super::events::ChangeLogEvent;
use super::writer::ChangeLogWriter;
use change_log::{Segment, SegmentError, SegmentName};
use disk::direct_read::UncachedFile;
use disk::durable_file;
use etcd_file::ReadAt;
use jiff::{SignedDuration, Timestamp};
use os::storage::is_bad_sector;
use std::io;
use std::path::{Path, PathBuf};

/// The number of other segments to probe in order to tell whether the disk works at all.
const PROBED_SEGMENTS: usize = 3;
/// The suffix of a quarantined segment, followed by the Unix time of its quarantine.
const QUARANTINE_SUFFIX: &str = ".unreadable-";
/// Network disk paths and controllers recover within minutes.
const QUARANTINE_PERIOD: SignedDuration = SignedDuration::from_hours(1);

/// Segments that cannot be removed or read. Maintenance continues without them.
#[derive(Default)]
pub(super) struct StuckSegments {
    pub(super) names: Vec<SegmentName>,
    /// The first problem.
    problem: Option<ChangeLogError>,
}

impl StuckSegments {
    pub(super) fn add(&mut self, name: SegmentName, problem: ChangeLogError) {
        self.names.push(name);
        self.problem.get_or_insert(problem);
    }

    pub(super) fn into_result(self) -> Result<(), ChangeLogError> {
        self.problem.map_or(Ok(()), Err)
    }
}

struct QuarantinedSegment {
    path: PathBuf,
    name: SegmentName,
    since: Timestamp,
}

impl QuarantinedSegment {
    fn from_path(path: PathBuf) -> Option<Self> {
        let (name, second) = path.file_name()?.to_str()?.rsplit_once(QUARANTINE_SUFFIX)?;
        Some(QuarantinedSegment {
            name: name.parse().ok()?,
            since: Timestamp::from_second(second.parse().ok()?).ok()?,
            path,
        })
    }
}

impl ChangeLogWriter {
    /// Opens a segment. If it is corrupt, quarantines it and returns `None`.
    pub(super) fn open(
        &self,
        name: &SegmentName,
    ) -> Result<Option<Segment<'static>>, ChangeLogError> {
        match self.log.segment(name) {
            Ok(segment) => Ok(Some(segment)),
            Err(ChangeLogError::Segment { source, .. }) => match self.quarantine(name, source) {
                Err(error @ ChangeLogError::Segment { .. }) => Err(error),
                // If it cannot be renamed, `maintain` reports that.
                _ => Ok(None),
            },
            Err(error) => Err(error),
        }
    }

    /// Quarantines a corrupt segment and reports that. Fails without touching it if the fault lies
    /// elsewhere, or if a newer version of etcd-lifeboat could read it.
    pub(super) fn quarantine(
        &self,
        name: &SegmentName,
        problem: SegmentError,
    ) -> Result<(), ChangeLogError> {
        let segment = name.to_string();
        if !self.is_corruption(name, &problem) {
            return Err(ChangeLogError::segment(name, problem));
        }
        let path = self.path(&segment);
        let target = self.path(&format!(
            "{segment}{QUARANTINE_SUFFIX}{}",
            self.now.as_second()
        ));
        let renamed = durable_file::rename(&path, &target);
        renamed.map_err(ChangeLogError::io("rename", &path))?;
        let problem = problem.to_string();
        self.log
            .report(ChangeLogEvent::Quarantined { segment, problem });
        Ok(())
    }

    /// Returns whether the fault lies in this segment, not in the whole disk or in etcd-lifeboat.
    fn is_corruption(&self, name: &SegmentName, problem: &SegmentError) -> bool {
        match problem {
            SegmentError::Damaged(_) => true,
            SegmentError::Read(error) => is_bad_sector(error) && self.can_read_others(name),
            _ => false,
        }
    }

    fn can_read_others(&self, name: &SegmentName) -> bool {
        let Ok(stored) = self.log.list_segments() else {
            return false;
        };
        let others = stored.iter().rev().filter(|segment| segment.name != *name);
        let mut others = others.take(PROBED_SEGMENTS).peekable();
        let is_readable = |name: &SegmentName| {
            let file = UncachedFile::open(&self.path(&name.to_string())).ok()?;
            let last = file.size_bytes.checked_sub(1)?;
            file.read_exact_at(&mut [0], last).ok()
        };
        others.peek().is_none() || others.any(|segment| is_readable(&segment.name).is_some())
    }

    /// Rereads segments whose quarantine has ended, reinstating readable ones and deleting the
    /// rest.
    pub(super) fn recheck_quarantined(
        &self,
        stuck: &mut StuckSegments,
    ) -> Result<(), ChangeLogError> {
        let dir = self.log.dir();
        let entries = std::fs::read_dir(dir).map_err(ChangeLogError::io("list", dir))?;
        let quarantined = entries
            .flatten()
            .filter_map(|entry| QuarantinedSegment::from_path(entry.path()));
        // Use the absolute value, so that setting the clock back cannot extend a quarantine
        // forever.
        let is_due = |entry: &QuarantinedSegment| {
            self.now.duration_since(entry.since).abs() >= QUARANTINE_PERIOD
        };
        for entry in quarantined.filter(is_due) {
            if stuck.names.contains(&entry.name) {
                continue;
            }
            if let Err(problem) = self.recheck_segment(&entry) {
                if self.monitor.advance(0).is_break() {
                    return Err(ChangeLogError::Stopped);
                }
                stuck.add(entry.name, problem);
            }
        }
        Ok(())
    }

    fn recheck_segment(
        &self,
        QuarantinedSegment { path, name, .. }: &QuarantinedSegment,
    ) -> Result<(), ChangeLogError> {
        let segment = name.to_string();
        match self.read_all(path, name) {
            Ok(()) => {
                let renamed = durable_file::rename(path, &self.path(&segment));
                renamed.map_err(ChangeLogError::io("rename", path))?;
                self.log.report(ChangeLogEvent::Readable { segment });
            }
            Err(problem) if self.is_corruption(name, &problem) => {
                self.remove(path)?;
                let problem = problem.to_string();
                self.log.report(ChangeLogEvent::Lost { segment, problem });
            }
            Err(source) => return Err(ChangeLogError::segment(name, source)),
        }
        Ok(())
    }

    /// Reads a whole segment, bypassing the page cache.
    fn read_all(&self, path: &Path, name: &SegmentName) -> Result<(), SegmentError> {
        let file =
            UncachedFile::open(path).map_err(|error| SegmentError::Read(error.into_io_error()))?;
        let segment = Segment::open(name, Box::new(file))?;
        let mut records = segment.records(b"")?;
        while let Some(record) = records.current() {
            if self.monitor.advance(record.stored.len() as u64).is_break() {
                return Err(io::Error::other("stopped").into());
            }
            records.advance()?;
        }
        Ok(())
    }
}

//! Segments that cannot be read. A bad sector costs one segment, and never the log. A disk that only fails for a while costs nothing: a segment is set
//! aside first, and removed only if it still cannot be read much later.

use super::error::ChangeLogError;
use super::events::ChangeLogEvent;
use super::writer::Writer;
use change_log::{Segment, SegmentError, SegmentName};
use disk::direct_read::DeviceFile;
use disk::durable_file;
use disk::regular_file::OpenError;
use etcd_file::ReadAt;
use jiff::{SignedDuration, Timestamp};
use rustix::io::Errno;
use std::io;
use std::path::{Path, PathBuf};

/// How many other segments are asked whether the disk can be read at all.
const ASKED: usize = 3;
/// A segment that is set aside has this ending, and then the second at which that was.
const ASIDE: &str = ".unreadable-";
/// Paths of a network disk and controllers come back within minutes.
const ASIDE_FOR: SignedDuration = SignedDuration::from_hours(1);

/// Whether the disk has lost data, and does not only fail for a while. A bad sector is `EIO` or `ENODATA` (Linux: `block/blk-core.c`,
/// `blk_errors`). Where checksums differ, btrfs says `EIO`, and ext4 and XFS `EBADMSG` or `EUCLEAN` (`EFSBADCRC` and `EFSCORRUPTED` in their headers).
fn is_bad_sector(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    errno.is_some_and(|errno| {
        [Errno::IO, Errno::NODATA, Errno::BADMSG, Errno::UCLEAN].contains(&errno)
    })
}

/// Segments that cannot be removed or read. All others are tidied nevertheless.
#[derive(Default)]
pub(super) struct Stuck {
    pub(super) names: Vec<SegmentName>,
    /// The first problem.
    problem: Option<ChangeLogError>,
}

impl Stuck {
    pub(super) fn add(&mut self, name: SegmentName, problem: ChangeLogError) {
        self.names.push(name);
        self.problem.get_or_insert(problem);
    }

    pub(super) fn reported(self) -> Result<(), ChangeLogError> {
        self.problem.map_or(Ok(()), Err)
    }
}

/// A segment that is set aside.
struct Aside {
    path: PathBuf,
    name: SegmentName,
    since: Timestamp,
}

impl Aside {
    fn of(path: PathBuf) -> Option<Self> {
        let (name, second) = path.file_name()?.to_str()?.rsplit_once(ASIDE)?;
        Some(Aside {
            name: name.parse().ok()?,
            since: Timestamp::from_second(second.parse().ok()?).ok()?,
            path,
        })
    }
}

impl Writer {
    /// Opens a segment. `None` if it cannot be read, and is set aside. Then the log goes on without it.
    pub(super) fn open(
        &self,
        name: &SegmentName,
    ) -> Result<Option<Segment<'static>>, ChangeLogError> {
        match self.log.segment(name) {
            Ok(segment) => Ok(Some(segment)),
            Err(ChangeLogError::Segment { source, .. }) => match self.set_aside(name, source) {
                Err(error @ ChangeLogError::Segment { .. }) => Err(error),
                // If it cannot be renamed, `tidy` reports that.
                _ => Ok(None),
            },
            Err(error) => Err(error),
        }
    }

    /// Takes a segment out of the log that cannot be read, and reports it.
    ///
    /// # Errors
    /// The fault is not in this segment, or a newer program can read it: then it stays.
    pub(super) fn set_aside(
        &self,
        name: &SegmentName,
        problem: SegmentError,
    ) -> Result<(), ChangeLogError> {
        let segment = name.to_string();
        if !self.is_damage(name, &problem) {
            return Err(ChangeLogError::Segment {
                name: segment,
                source: problem,
            });
        }
        let path = self.path(&segment);
        let aside = self.path(&format!("{segment}{ASIDE}{}", self.now.as_second()));
        let renamed = durable_file::rename(&path, &aside);
        renamed.map_err(ChangeLogError::io("rename", &path))?;
        let problem = problem.to_string();
        self.log
            .report(ChangeLogEvent::SetAside { segment, problem });
        Ok(())
    }

    /// Whether the fault is in this segment, and not in the disk as a whole or in this program.
    fn is_damage(&self, name: &SegmentName, problem: &SegmentError) -> bool {
        match problem {
            SegmentError::Damaged(_) => true,
            SegmentError::Read(error) => is_bad_sector(error) && self.can_read_others(name),
            _ => false,
        }
    }

    /// Whether the disk can read other segments. If it can read none, the fault is not in this one.
    fn can_read_others(&self, name: &SegmentName) -> bool {
        let Ok(stored) = self.log.stored() else {
            return false;
        };
        let others = stored.iter().rev().filter(|one| one.name != *name);
        let mut others = others.take(ASKED).peekable();
        let is_readable = |name: &SegmentName| {
            let file = DeviceFile::open(&self.path(&name.to_string())).ok()?;
            let last = file.size_bytes.checked_sub(1)?;
            file.read_exact_at(&mut [0], last).ok()
        };
        others.peek().is_none() || others.any(|one| is_readable(&one.name).is_some())
    }

    /// Reads the segments again that were set aside some time ago. Those that can be read are a part of the log again, and the others are removed.
    pub(super) fn look_at_aside(&self, stuck: &mut Stuck) -> Result<(), ChangeLogError> {
        let dir = self.log.dir();
        let entries = std::fs::read_dir(dir).map_err(ChangeLogError::io("list", dir))?;
        let all = entries.flatten().filter_map(|one| Aside::of(one.path()));
        // A clock that was set back must not keep one for ever.
        let is_due = |one: &Aside| self.now.duration_since(one.since).abs() >= ASIDE_FOR;
        for one in all.filter(is_due) {
            if stuck.names.contains(&one.name) {
                continue;
            }
            if let Err(problem) = self.look_at(&one) {
                if self.monitor.advance(0).is_break() {
                    return Err(ChangeLogError::Stopped);
                }
                stuck.add(one.name, problem);
            }
        }
        Ok(())
    }

    fn look_at(&self, Aside { path, name, .. }: &Aside) -> Result<(), ChangeLogError> {
        let segment = name.to_string();
        match self.read_all(path, name) {
            Ok(()) => {
                let renamed = durable_file::rename(path, &self.path(&segment));
                renamed.map_err(ChangeLogError::io("rename", path))?;
                self.log.report(ChangeLogEvent::Readable { segment });
                Ok(())
            }
            Err(problem) if self.is_damage(name, &problem) => {
                self.remove(path)?;
                let problem = problem.to_string();
                self.log.report(ChangeLogEvent::Lost { segment, problem });
                Ok(())
            }
            Err(source) => Err(ChangeLogError::Segment {
                name: segment,
                source,
            }),
        }
    }

    /// Reads a whole segment from its disk, and not from memory.
    fn read_all(&self, path: &Path, name: &SegmentName) -> Result<(), SegmentError> {
        let file = DeviceFile::open(path).map_err(|error| match error {
            OpenError::Open { source, .. } => source,
            error => io::Error::other(error),
        })?;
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

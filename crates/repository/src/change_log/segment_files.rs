//! Lists and opens the segments on disk. Their names describe their contents, so most queries need
//! only a directory listing.

use super::error::ChangeLogError;
use super::events::{ChangeLogEvent, Listener};
use crate::directory::file_names::CHANGES_DIR;
use crate::directory::{Repository, lock_file};
use change_log::compaction::{SegmentFileInfo, split_off_replaced};
use change_log::key_index::{KeyIndex, KeyIndexTable};
use change_log::{IncarnationId, LogHistory, Segment, SegmentError, SegmentName};
use disk::regular_file::RegularFile;
use jiff::Timestamp;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const LOCK_FILE: &str = ".lock";
pub(super) const KEY_INDEX_FILE: &str = "places";
pub(super) const RECENT_KEY_INDEX_FILE: &str = "places.recent";

/// The change log of a repository.
#[derive(Debug, Clone)]
pub struct ChangeLog {
    dir: PathBuf,
    /// The key prefixes to exclude from the log. `None` keeps the previous setting.
    pub excluded: Option<Vec<String>>,
    listener: Option<Listener>,
}

/// The time span that the log covers for the newest incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeLogCoverage {
    pub since: Timestamp,
    pub until: Timestamp,
    /// The number of gaps within the span.
    pub gaps: u64,
    /// The size of all segments, including those of earlier incarnations.
    pub bytes: u64,
}

impl ChangeLog {
    #[must_use]
    pub fn for_repository(repository: &Repository) -> Self {
        Self::inside(repository.root())
    }

    /// Returns the log in any directory, such as that of a backup downloaded with its changes.
    #[must_use]
    pub fn inside(parent: &Path) -> Self {
        ChangeLog {
            dir: parent.join(CHANGES_DIR),
            excluded: None,
            listener: None,
        }
    }

    /// Excludes these key prefixes from new segments, and from existing ones when they are merged.
    #[must_use]
    pub fn with_excluded_prefixes(self, prefixes: Option<Vec<String>>) -> Self {
        ChangeLog {
            excluded: prefixes,
            ..self
        }
    }

    #[must_use]
    pub fn with_listener(self, listener: Arc<dyn Fn(ChangeLogEvent) + Send + Sync>) -> Self {
        ChangeLog {
            listener: Some(Listener(listener)),
            ..self
        }
    }

    pub fn report(&self, event: ChangeLogEvent) {
        if let Some(Listener(listener)) = &self.listener {
            listener(event);
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Locks the log for writing until the returned file is closed.
    pub(super) fn lock(&self) -> Result<File, ChangeLogError> {
        let path = self.dir.join(LOCK_FILE);
        let lock = lock_file::lock(&path).map_err(io::Error::other);
        let lock = lock.map_err(ChangeLogError::io("lock", &path))?;
        lock.ok_or(ChangeLogError::Locked)
    }

    /// Returns the segments in order, except superseded ones. A missing directory counts as empty.
    pub fn list_segments(&self) -> Result<Vec<SegmentFileInfo>, ChangeLogError> {
        Ok(split_off_replaced(self.list_all_segments()?).0)
    }

    pub(super) fn list_all_segments(&self) -> Result<Vec<SegmentFileInfo>, ChangeLogError> {
        let failed = || ChangeLogError::io("list", &self.dir);
        let entries = match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed())?,
        };
        let mut all = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed())?;
            let name = entry.file_name().into_string().unwrap_or_default();
            let Ok(name) = name.parse::<SegmentName>() else {
                continue;
            };
            // The segment may have been removed concurrently.
            if let Ok(metadata) = entry.metadata() {
                let bytes = metadata.len();
                all.push(SegmentFileInfo { name, bytes });
            }
        }
        Ok(all)
    }

    /// Returns the time span that the log covers, or `None` if it is empty.
    pub fn coverage(&self) -> Result<Option<ChangeLogCoverage>, ChangeLogError> {
        let stored = self.list_segments()?;
        let Some(newest) = stored.last().map(|segment| segment.name) else {
            return Ok(None);
        };
        let in_incarnation: Vec<_> = stored
            .iter()
            .map(|segment| segment.name)
            .filter(|name| name.incarnation == newest.incarnation)
            .collect();
        let pairs = in_incarnation.iter().zip(in_incarnation.iter().skip(1));
        let gaps = pairs.filter(|(segment, next)| !segment.is_followed_by(next));
        Ok(Some(ChangeLogCoverage {
            since: in_incarnation
                .first()
                .map_or(newest.since, |name| name.since),
            until: newest.until,
            gaps: gaps.count() as u64,
            bytes: stored.iter().map(|segment| segment.bytes).sum(),
        }))
    }

    pub fn segment(&self, name: &SegmentName) -> Result<Segment<'static>, ChangeLogError> {
        let path = self.dir.join(name.to_string());
        let opened =
            RegularFile::open(&path).map_err(|error| SegmentError::Read(error.into_io_error()));
        let segment = opened.and_then(|opened| Segment::open(name, Box::new(opened)));
        segment.map_err(|source| ChangeLogError::segment(name, source))
    }

    /// Verifies all checksums of a segment.
    pub fn verify(&self, name: &SegmentName) -> Result<(), ChangeLogError> {
        let verified = self.segment(name)?.verify();
        verified.map_err(|source| ChangeLogError::segment(name, source))
    }

    pub fn find_incarnation(&self, number: u64) -> Result<Option<IncarnationId>, ChangeLogError> {
        let stored = self.list_segments()?;
        let mut incarnations = stored.iter().map(|segment| segment.name.incarnation);
        Ok(incarnations.find(|incarnation| incarnation.number == number))
    }

    /// Opens the history of an incarnation, by default the newest. Unreadable segments count as
    /// gaps, and their errors are returned too.
    pub fn history(
        &self,
        incarnation: Option<IncarnationId>,
    ) -> Result<(LogHistory<'static>, Vec<ChangeLogError>), ChangeLogError> {
        let stored = self.list_segments()?;
        let incarnation = incarnation.or(stored.last().map(|segment| segment.name.incarnation));
        let names = stored.iter().map(|segment| &segment.name);
        Ok(self.history_from_segments(names.filter(|name| Some(name.incarnation) == incarnation)))
    }

    /// Like [`history`](Self::history), but for the given segments.
    pub fn history_from_segments<'n>(
        &self,
        names: impl Iterator<Item = &'n SegmentName>,
    ) -> (LogHistory<'static>, Vec<ChangeLogError>) {
        let mut problems = Vec::new();
        let opened = names.map(|name| self.segment(name));
        let segments =
            opened.filter_map(|result| result.map_err(|problem| problems.push(problem)).ok());
        (LogHistory::new(segments), problems)
    }

    /// Opens the index of each key's newest record, if it is available.
    pub fn key_index(&self) -> Option<KeyIndex<'static>> {
        let table = |name: &str| {
            let file = RegularFile::open(&self.dir.join(name)).ok()?;
            KeyIndexTable::open(Box::new(file)).ok()
        };
        KeyIndex::open(table(KEY_INDEX_FILE)?, table(RECENT_KEY_INDEX_FILE)).ok()
    }
}

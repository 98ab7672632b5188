//! Opens and summarizes the segment files of a WAL.

use super::error::RestoreError;
use disk::regular_file::RegularFile;
use etcd_file::raft::{WalError, WalRecord, WalSegment, read_wal, segment_number};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The default WAL directory, relative to the data directory.
pub(super) const WAL_DIR: &str = "member/wal";

/// The open segments of a WAL, in order.
pub(super) struct WalSegmentFiles {
    files: Vec<(String, RegularFile)>,
    /// The latest modification time of any segment.
    pub(super) modified: Option<SystemTime>,
}

impl WalSegmentFiles {
    pub(super) fn open(wal_dir: &Path) -> Result<Self, RestoreError> {
        let mut log = WalSegmentFiles {
            files: Vec::new(),
            modified: None,
        };
        for path in sorted_segment_paths(wal_dir)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let modified = std::fs::metadata(&path).and_then(|metadata| metadata.modified());
            log.modified = log.modified.max(modified.ok());
            log.files
                .push((name.into_owned(), RegularFile::open(&path)?));
        }
        if log.files.is_empty() {
            let path = wal_dir.into();
            return Err(RestoreError::NoWal { path });
        }
        Ok(log)
    }

    /// Fills in `summary`. On error, it holds everything that was read up to that point.
    pub(super) fn summarize(&self, summary: &mut WalSummary) -> Result<(), WalError> {
        let (mut commit, mut snapshots) = (0, Vec::new());
        let read = read_wal(&self.segments(), &mut |record| {
            match record {
                WalRecord::Metadata {
                    member_id,
                    cluster_id,
                } => {
                    summary.member_id = Some(member_id);
                    summary.cluster_id = Some(cluster_id);
                }
                WalRecord::Entry(entry) => {
                    (summary.last_index, summary.last_term) = (entry.index, entry.term);
                }
                WalRecord::State { commit: known, .. } => commit = known,
                WalRecord::Snapshot { index, term, .. } => {
                    summary.last_index = summary.last_index.max(index);
                    summary.last_term = summary.last_term.max(term);
                    snapshots.push(index);
                }
            }
            Ok(())
        });
        // Ignore snapshots that are not known to be committed.
        let known = snapshots.into_iter().filter(|index| *index <= commit);
        summary.snapshot = known.max().filter(|index| *index > 0);
        read.map(drop)
    }

    pub(super) fn segments(&self) -> Vec<WalSegment<'_>> {
        self.files
            .iter()
            .map(|(name, bytes)| WalSegment {
                name: name.clone(),
                bytes,
            })
            .collect()
    }
}

#[derive(Default)]
pub(super) struct WalSummary {
    pub(super) member_id: Option<u64>,
    pub(super) cluster_id: Option<u64>,
    pub(super) last_index: u64,
    pub(super) last_term: u64,
    /// The index of the newest Raft snapshot. Earlier entries may have been purged.
    pub(super) snapshot: Option<u64>,
}

fn sorted_segment_paths(wal_dir: &Path) -> Result<Vec<PathBuf>, RestoreError> {
    let failed = || RestoreError::io("list", wal_dir);
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(wal_dir).map_err(failed())? {
        let path = entry.map_err(failed())?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if segment_number(&name).is_some() {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

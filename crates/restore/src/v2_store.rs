//! Detects data of etcd's v2 API in a member's files. It lives outside the database, so no backup
//! contains it and no restore preserves it.

use crate::stopped_member_state::SNAP_DIR;
use crate::wal_files::{WAL_DIR, WalSegmentFiles};
use disk::regular_file::read_small;
use etcd_file::raft::{WalRecord, has_v2_data, read_wal, writes_v2_key};
use std::path::Path;

/// Membership alone takes a few KiB, so a larger Raft snapshot must contain v2 data.
const MAX_RAFT_SNAPSHOT_BYTES: u64 = 8 << 20;

/// Returns whether the member had v2 data at its last Raft snapshot, or has written any since.
pub fn member_uses_v2(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    let (mut last_write, mut last_snapshot) = (0, 0);
    if let Ok(wal) = WalSegmentFiles::open(wal_dir.unwrap_or(&data_dir.join(WAL_DIR))) {
        // A corrupt WAL still counts as far as it can be read.
        let _ = read_wal(&wal.segments(), &mut |record| {
            match record {
                WalRecord::Entry(entry) if writes_v2_key(&entry) => last_write = entry.index,
                WalRecord::Snapshot { index, .. } => last_snapshot = index,
                _ => {}
            }
            Ok(())
        });
    }
    last_write > last_snapshot || raft_snapshot_has_v2_data(data_dir)
}

/// Checks the newest intact Raft snapshot, which is the one that etcd would load.
pub fn raft_snapshot_has_v2_data(data_dir: &Path) -> bool {
    let files = std::fs::read_dir(data_dir.join(SNAP_DIR))
        .into_iter()
        .flatten();
    let paths = files.filter_map(|file| Some(file.ok()?.path()));
    let mut snapshots: Vec<_> = paths
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "snap")
        })
        .collect();
    snapshots.sort();
    let has_data = snapshots.iter().rev().find_map(|path| {
        let is_large = path
            .metadata()
            .is_ok_and(|file| file.len() > MAX_RAFT_SNAPSHOT_BYTES);
        if is_large {
            Some(true)
        } else {
            has_v2_data(&read_small(path, MAX_RAFT_SNAPSHOT_BYTES).ok()?)
        }
    });
    has_data.unwrap_or(false)
}

//! Detects data in etcd's v2 store, which snapshots do not contain.

use disk::DiskWatchdog;
use disk::regular_file::read_small;
use etcd_client::ConnectionConfig;
use etcd_client::v2_api::has_v2_keys;
use etcd_file::raft::has_v2_data;
use std::path::{Path, PathBuf};

const SNAP_DIR: &str = "member/snap";
/// Membership alone takes a few KiB, so a larger Raft snapshot must contain v2 data.
const MAX_BYTES: u64 = 8 << 20;

/// Queries the member for v2 keys, then checks its Raft snapshot. etcd 3.6 and later refuse to
/// start with v2 data, so they are skipped.
pub(super) async fn detect(
    version: String,
    connection: ConnectionConfig,
    data_dir: Option<PathBuf>,
    disk: DiskWatchdog,
) -> bool {
    let minor = version
        .split('.')
        .nth(1)
        .and_then(|minor| minor.parse::<u32>().ok());
    if !version.starts_with("3.") || minor.is_none_or(|minor| minor >= 6) {
        return false;
    }
    if has_v2_keys(&connection).await {
        return true;
    }
    let Some(dir) = data_dir else {
        return false;
    };
    let read = move || raft_snapshot_has_v2_data(&dir.join(SNAP_DIR));
    disk.run("reading the Raft snapshot", read)
        .await
        .unwrap_or(false)
}

/// Checks the newest intact Raft snapshot, which is the one that etcd would load.
fn raft_snapshot_has_v2_data(dir: &Path) -> bool {
    let files = std::fs::read_dir(dir).into_iter().flatten();
    let paths = files.filter_map(|file| Some(file.ok()?.path()));
    let mut snapshots: Vec<_> = paths
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "snap")
        })
        .collect();
    snapshots.sort();
    let has_data = snapshots.iter().rev().find_map(|path| {
        let is_large = path.metadata().is_ok_and(|file| file.len() > MAX_BYTES);
        if is_large {
            Some(true)
        } else {
            has_v2_data(&read_small(path, MAX_BYTES).ok()?)
        }
    });
    has_data.unwrap_or(false)
}

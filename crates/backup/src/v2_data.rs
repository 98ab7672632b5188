//! Whether etcd has data in its API v2, which no snapshot contains.

use disk::Disk;
use disk::regular_file::read_small;
use etcd_client::Connection;
use etcd_client::v2_api::has_v2_keys;
use etcd_file::raft::has_v2_data;
use std::path::{Path, PathBuf};

const SNAP_DIR: &str = "member/snap";
/// The members alone have some KiB.
const MAX_BYTES: u64 = 8 << 20;

/// Looks in the snapshot of raft, and asks the member for what is newer. Later versions have no such data, because they do not start with it.
pub(super) async fn is_there(
    version: String,
    connection: Connection,
    data_dir: Option<PathBuf>,
    disk: Disk,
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
    let reading = move || is_in(&dir.join(SNAP_DIR));
    disk.run("reading the Raft snapshot", reading)
        .await
        .unwrap_or(false)
}

/// Whether the newest snapshot that is not damaged has such data, as etcd reads them.
fn is_in(dir: &Path) -> bool {
    let files = std::fs::read_dir(dir).into_iter().flatten();
    let paths = files.filter_map(|file| Some(file.ok()?.path()));
    let mut snapshots: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|end| end == "snap"))
        .collect();
    snapshots.sort();
    let has_data = snapshots.iter().rev().find_map(|path| {
        let is_large = path.metadata().is_ok_and(|file| file.len() > MAX_BYTES);
        match is_large {
            true => Some(true),
            false => has_v2_data(&read_small(path, MAX_BYTES).ok()?),
        }
    });
    has_data.unwrap_or(false)
}

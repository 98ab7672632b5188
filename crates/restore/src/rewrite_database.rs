//! Reads the state of an etcd database, and rewrites a copy of it for the new cluster.

use super::error::RestoreError;
use disk::durable_file;
use etcd_file::ReadAt;
use etcd_file::bolt::{BoltFile, BoltRewrite, BoltRewriteOutput};
use etcd_file::new_cluster::{self, DatabaseInfo, NewClusterOptions, apply_cluster_changes};
use std::fs::File;
use std::path::Path;

/// Computes the pages that apply `changes` to `data`. Fails if `data` does not match the `info`
/// that the plan was based on.
pub(super) fn rewrite_pages(
    path: &Path,
    data: &dyn ReadAt,
    info: &DatabaseInfo,
    changes: &NewClusterOptions,
) -> Result<BoltRewriteOutput, RestoreError> {
    if read_database_info(data, path)? != *info {
        return Err(RestoreError::Changed { path: path.into() });
    }
    let bolt = BoltFile::open(data).map_err(RestoreError::corrupt_in(path))?;
    let mut rewrite = BoltRewrite::new(&bolt).map_err(RestoreError::corrupt_in(path))?;
    apply_cluster_changes(&mut rewrite, changes).map_err(RestoreError::corrupt_in(path))?;
    rewrite.finish().map_err(RestoreError::corrupt_in(path))
}

/// Writes the new pages first, then the meta pages that point to them.
pub(super) fn write_rewritten_pages(
    file: &File,
    path: &Path,
    rewritten: &BoltRewriteOutput,
) -> Result<(), RestoreError> {
    durable_file::set_len(file, rewritten.old_bytes)
        .and_then(|()| durable_file::write_at(file, &rewritten.pages, rewritten.old_bytes))
        .and_then(|()| durable_file::sync(file))
        .and_then(|()| durable_file::write_at(file, &rewritten.metas, 0))
        .and_then(|()| durable_file::sync(file))
        .map_err(RestoreError::io("write", path))
}

pub fn read_database_info(data: &dyn ReadAt, path: &Path) -> Result<DatabaseInfo, RestoreError> {
    let bolt = BoltFile::open(data).map_err(RestoreError::corrupt_in(path))?;
    let rewrite = BoltRewrite::new(&bolt).map_err(RestoreError::corrupt_in(path))?;
    new_cluster::read_database_info(&rewrite).map_err(RestoreError::corrupt_in(path))
}

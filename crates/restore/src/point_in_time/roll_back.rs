//! Rolls a database back to an earlier revision that etcd had not compacted yet.

use crate::error::RestoreError;
use crate::rewrite_database::write_rewritten_pages;
use crate::source::RestoreSource;
use change_log::SourceDatabase;
use etcd_file::ReadAt;
use etcd_file::bolt::{BoltFile, BoltRewrite};
use etcd_file::roll_forward::roll_back_to;
use std::fs::File;
use std::ops::Range;
use std::path::Path;

/// Returns the uncompacted revisions that precede the snapshot's current one.
pub(super) fn uncompacted_revisions(source: &RestoreSource) -> Result<Range<i64>, RestoreError> {
    let damaged = |error: change_log::IngestError| RestoreError::corrupt(&source.path, error);
    let data = source.data();
    let database = SourceDatabase::open(&data).map_err(damaged)?;
    Ok(database.compacted().main().max(1)..database.revision().map_err(damaged)?)
}

/// Removes the changes after `revision` from `data`, the database in `file`. Returns its new
/// length.
pub(super) fn remove_changes(
    revision: i64,
    data: &dyn ReadAt,
    (file, path): (&File, &Path),
    ended_lease_ttl_s: i64,
) -> Result<u64, RestoreError> {
    let bolt = BoltFile::open(data).map_err(RestoreError::not_reached(revision))?;
    let mut rewrite = BoltRewrite::new(&bolt).map_err(RestoreError::not_reached(revision))?;
    roll_back_to(&bolt, &mut rewrite, revision, ended_lease_ttl_s)
        .map_err(RestoreError::not_reached(revision))?;
    let rewritten = rewrite
        .finish()
        .map_err(RestoreError::not_reached(revision))?;
    write_rewritten_pages(file, path, &rewritten)?;
    Ok(rewritten.new_bytes)
}

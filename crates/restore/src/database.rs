//! Rewrites the copied database for the new cluster.

use super::error::RestoreError;
use crate::database_facts::read_facts;
use disk::durable_file;
use etcd_file::ReadAt;
use etcd_file::bolt::{Bolt, Rewrite, Rewritten};
use etcd_file::new_cluster::{Changes, Facts, change};
use std::fs::File;
use std::path::Path;

/// Computes the pages that apply `changes` to `data`. Fails if `data` does not match the `facts`
/// that the plan was based on.
pub(super) fn changed(
    path: &Path,
    data: &dyn ReadAt,
    facts: &Facts,
    changes: &Changes,
) -> Result<Rewritten, RestoreError> {
    if read_facts(data, path)? != *facts {
        return Err(RestoreError::Changed { path: path.into() });
    }
    let damaged = |error: &dyn ToString| RestoreError::damaged(path, error.to_string());
    let bolt = Bolt::open(data).map_err(|error| damaged(&error))?;
    let mut rewrite = Rewrite::of(&bolt).map_err(|error| damaged(&error))?;
    change(&mut rewrite, changes).map_err(|error| damaged(&error))?;
    rewrite.finish().map_err(|error| damaged(&error))
}

/// Writes the new pages first, then the meta pages that point to them.
pub(super) fn write(file: &File, path: &Path, rewritten: &Rewritten) -> Result<(), RestoreError> {
    durable_file::set_len(file, rewritten.old_bytes)
        .and_then(|()| durable_file::write_at(file, &rewritten.pages, rewritten.old_bytes))
        .and_then(|()| durable_file::sync(file))
        .and_then(|()| durable_file::write_at(file, &rewritten.metas, 0))
        .and_then(|()| durable_file::sync(file))
        .map_err(RestoreError::io("write", path))
}

//! Reads the revisions, consistent index and membership stored in an etcd database.

use super::error::RestoreError;
use etcd_file::ReadAt;
use etcd_file::bolt::{Bolt, Rewrite};
use etcd_file::new_cluster::{Facts, facts};
use std::path::Path;

pub fn read_facts(data: &dyn ReadAt, path: &Path) -> Result<Facts, RestoreError> {
    let bolt = Bolt::open(data).map_err(|error| RestoreError::damaged(path, error))?;
    let rewrite = Rewrite::of(&bolt).map_err(|error| RestoreError::damaged(path, error))?;
    facts(&rewrite).map_err(RestoreError::facts(path))
}

//! Reads the revisions, consistent index and membership stored in an etcd database.

use super::error::RestoreError;
use etcd_file::ReadAt;
use etcd_file::bolt::{BoltFile, BoltRewrite};
use etcd_file::new_cluster::{self, DatabaseInfo};
use std::path::Path;

pub fn read_database_info(data: &dyn ReadAt, path: &Path) -> Result<DatabaseInfo, RestoreError> {
    let bolt = BoltFile::open(data).map_err(|error| RestoreError::corrupt(path, error))?;
    let rewrite = BoltRewrite::new(&bolt).map_err(|error| RestoreError::corrupt(path, error))?;
    new_cluster::read_database_info(&rewrite).map_err(RestoreError::from_database_info_error(path))
}

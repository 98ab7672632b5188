//! Defines the settings of a restore.

use super::error::RestoreError;
use crate::new_cluster::initial_cluster::InitialCluster;
use crate::new_cluster::revision_bump::{ObservedRevision, RevisionBump};
use crate::new_cluster::token::RestoreId;
use crate::recovery_target::PointInTimeRevision;
use crate::wal_files::WAL_DIR;
use disk::random::random_bytes;
use platform::etcd_version::EtcdVersion;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone)]
pub struct RestoreSettings {
    /// A backup directory or a snapshot file.
    pub source: PathBuf,
    /// The recovery point, if it differs from the revision of the source.
    pub point: Option<PointInTimeRevision>,
    pub data_dir: PathBuf,
    /// The WAL directory, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    pub name: String,
    /// All members of the new cluster.
    pub cluster: InitialCluster,
    pub identity: ClusterIdSeed,
    pub bump: RevisionBump,
    /// A random name that identifies this restore's leftovers on disk after a crash.
    pub id: String,
    /// The etcd version that will be started. `None` means the version that wrote the data.
    pub etcd_version: Option<EtcdVersion>,
    pub skip_hash_check: bool,
    /// Whether to accept a database with a CORRUPT alarm.
    pub allow_corrupt_alarm: bool,
    pub revision_sources: ObservedRevisionSources,
    /// Whether the restored cluster is meant to replace the one that was backed up.
    pub replaces_parent: bool,
}

/// The sources that show which revisions clients may have seen.
#[derive(Debug, Clone, Default)]
pub struct ObservedRevisionSources {
    /// Repositories whose verified backups and change logs are consulted.
    pub repositories: Vec<PathBuf>,
    /// The data directory that is being replaced.
    pub data_dir: Option<PathBuf>,
    /// The WAL directory of `data_dir`, if it is separate.
    pub wal_dir: Option<PathBuf>,
    /// Evidence that the caller already has.
    pub known: Vec<ObservedRevision>,
}

impl RestoreSettings {
    /// Makes the paths absolute. They are stored, and a retry may run from another directory.
    pub(super) fn resolved(&self) -> Result<RestoreSettings, RestoreError> {
        let absolute =
            |path: &Path| std::path::absolute(path).map_err(RestoreError::io("find", path));
        let data_dir = absolute(&self.data_dir)?;
        let wal_dir = self.wal_dir.as_deref().map(absolute).transpose()?;
        let wal_dir = wal_dir.filter(|dir| *dir != data_dir.join(WAL_DIR));
        if let Some(dir) = wal_dir.as_ref().filter(|dir| dir.starts_with(&data_dir)) {
            return Err(RestoreError::WalDirInside { path: dir.clone() });
        }
        Ok(RestoreSettings {
            data_dir,
            wal_dir,
            ..self.clone()
        })
    }
}

/// The input from which the member and cluster IDs are derived.
#[derive(Debug, Clone)]
pub enum ClusterIdSeed {
    /// A user-supplied cluster token.
    Token(String),
    /// A restore ID, combined with a hash of the data.
    Restore {
        id: RestoreId,
        /// Whether the ID was passed on from the first restored node.
        is_given: bool,
    },
}

pub fn random_restore_id() -> io::Result<RestoreId> {
    random_bytes().map(RestoreId::from_random)
}

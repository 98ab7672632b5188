//! Distinguishes backups that were taken in a repository from imported ones.
//!
//! Nothing in etcd's data shows this: node names change, and identically configured clusters have
//! the same cluster ID. So a repository has a random ID, which each run writes into its backup's
//! metadata. The ID belongs to the directory, and survives a restore or a new node name.

use disk::durable_file;
use disk::regular_file::read_small;
use policy::metadata::BackupMetadata;
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use text::display::hex;

pub(super) const FILE: &str = ".repository.json";
const MAX_BYTES: u64 = 1 << 20;
/// Keeps the file small. The oldest sources are dropped first.
const MAX_SOURCES: usize = 256;
/// The repository ID of an exported backup whose metadata had none. No repository has this ID.
pub(crate) const UNKNOWN_REPOSITORY: &str = "unknown";

/// How a backup came to be in a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LocalOrImported {
    /// Taken in this repository.
    Local,
    /// Downloaded from an off-site destination.
    Downloaded,
    /// Taken in another directory, and exported or copied to this one.
    Copied,
}

impl LocalOrImported {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            LocalOrImported::Local => "local",
            LocalOrImported::Downloaded => "downloaded",
            LocalOrImported::Copied => "copied",
        }
    }

    /// `identity` is `None` until the first run that records one, and while it is unreadable.
    pub(super) fn from_metadata(
        record: &BackupMetadata,
        identity: Option<&RepositoryIdentity>,
    ) -> Self {
        if record.is_brought {
            return LocalOrImported::Downloaded;
        }
        let is_local = match (&record.repository_id, identity) {
            (Some(id), Some(identity)) => *id == identity.id || identity.previous_ids.contains(id),
            (Some(_), None) => false,
            (None, Some(identity)) => identity
                .sources
                .contains(&NodeAndCluster::from_metadata(record)),
            // Older versions recorded nothing, and an upgrade must not stop their uploads.
            (None, None) => true,
        };
        if is_local {
            LocalOrImported::Local
        } else {
            LocalOrImported::Copied
        }
    }
}

/// The content of [`FILE`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RepositoryIdentity {
    id: String,
    /// An administrator adds IDs here to adopt the backups of a directory that lost this file.
    #[serde(default)]
    previous_ids: Vec<String>,
    /// What has been backed up here. This identifies backups without a repository ID: an older
    /// version does not write it, and drops it when it rewrites metadata.
    #[serde(default)]
    sources: Vec<NodeAndCluster>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct NodeAndCluster {
    node: String,
    cluster_id: String,
}

impl NodeAndCluster {
    fn from_metadata(record: &BackupMetadata) -> Self {
        NodeAndCluster {
            node: record.node.clone(),
            cluster_id: record.member.cluster_id.clone(),
        }
    }
}

impl RepositoryIdentity {
    /// Returns `None` if the file is missing. A corrupt file is an error, so that it is reported
    /// and left for repair instead of being replaced by a new ID.
    pub(super) fn read(root: &Path) -> io::Result<Option<Self>> {
        match read_small(&root.join(FILE), MAX_BYTES) {
            Ok(json) => serde_json::from_slice(&json).map(Some).map_err(|error| {
                io::Error::other(format!(
                    "the file is corrupt ({error}); repair or remove it"
                ))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn generate() -> io::Result<Self> {
        let mut bytes = [0; 16];
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|_| io::Error::other("cannot generate random bytes"))?;
        Ok(RepositoryIdentity {
            id: hex(&bytes),
            previous_ids: Vec::new(),
            sources: Vec::new(),
        })
    }

    /// Records that `new` is taken in this repository, and returns the repository ID. `local` are
    /// the backups that have counted as local so far, oldest first. The caller holds the lock.
    pub(super) fn register<'r>(
        root: &Path,
        local: impl Iterator<Item = &'r BackupMetadata>,
        new: &'r BackupMetadata,
    ) -> io::Result<String> {
        let stored = RepositoryIdentity::read(root)?;
        let mut identity = stored
            .clone()
            .map_or_else(RepositoryIdentity::generate, Ok)?;
        for source in local.chain([new]).map(NodeAndCluster::from_metadata) {
            if !identity.sources.contains(&source) {
                identity.sources.push(source);
            }
        }
        let excess = identity.sources.len().saturating_sub(MAX_SOURCES);
        identity.sources.drain(..excess);
        if stored.as_ref() != Some(&identity) {
            let mut json = serde_json::to_vec(&identity)?;
            json.push(b'\n');
            durable_file::replace(&root.join(FILE), &json)?;
        }
        Ok(identity.id)
    }
}

//! Defines the record in which a restore states where its data came from.
//!
//! The record has a bucket of its own, which clients cannot see. etcd copies every bucket when it
//! defragments or sends a snapshot (etcd-io/etcd: `defragdb` and `Snapshot` in
//! `server/storage/backend/backend.go`), and HashKV covers only the `key` bucket
//! (`server/storage/mvcc/hash.go`). A restore by another tool copies the record too, so it describes
//! only the first history that has it.

use crate::bolt::{BoltRewrite, InMemoryBucket, RewriteError};
use serde::{Deserialize, Serialize};
use std::num::ParseIntError;

pub(crate) const ORIGIN_BUCKET: &[u8] = b"etcd-lifeboat";
pub(crate) const ORIGIN_KEY: &[u8] = b"origin";
/// The record is copied into the metadata and the label of every backup.
pub(crate) const MAX_ORIGIN_BYTES: u64 = 2048;
/// Keeps the record within its size limit. Clusters have a handful of members.
pub const MAX_PARENT_MEMBERS: usize = 64;

/// An ID that is stored in hexadecimal, because many JSON readers round large numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HexId(pub u64);

impl HexId {
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(HexId)
    }
}

impl TryFrom<String> for HexId {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, ParseIntError> {
        u64::from_str_radix(&text, 16).map(HexId)
    }
}

impl From<HexId> for String {
    fn from(id: HexId) -> String {
        format!("{:x}", id.0)
    }
}

/// Describes the last restore of a database by etcd-lifeboat.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOrigin {
    pub id: HexId,
    /// The restored cluster's ID. Absent if another tool was to create the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<HexId>,
    /// The revision at which the restored cluster started, including any bump.
    pub start_revision: i64,
    /// Whether the restored cluster was meant to replace its parent.
    pub replaces_parent: bool,
    pub parent: ParentHistory,
}

/// Identifies the history that was restored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentHistory {
    /// The last revision that both histories share.
    pub revision: i64,
    /// These stand in for the cluster ID, which a database does not contain.
    pub members: Vec<HexId>,
    /// The ID in the parent's own record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<HexId>,
    /// The incarnation name in the backup's metadata. It tells apart histories with the same IDs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_backup: Option<String>,
}

impl RestoreOrigin {
    /// An invalid record counts as absent, because it must never prevent a backup or a restore.
    pub(crate) fn parse(json: &[u8]) -> Option<Self> {
        let json = Some(json).filter(|json| json.len() as u64 <= MAX_ORIGIN_BYTES)?;
        serde_json::from_slice(json).ok()
    }

    pub fn read(database: &BoltRewrite<'_, '_>) -> Result<Option<Self>, RewriteError> {
        let bucket = database.read(ORIGIN_BUCKET)?;
        Ok(bucket.get(ORIGIN_KEY).and_then(|json| Self::parse(json)))
    }

    /// Replaces the record of any earlier restore.
    pub(crate) fn write(&self, database: &mut BoltRewrite<'_, '_>) -> Result<(), RewriteError> {
        // Numbers and strings always serialize.
        let json = serde_json::to_vec(self).unwrap_or_default();
        let bucket = InMemoryBucket::from([(ORIGIN_KEY.to_vec(), json)]);
        database.replace(ORIGIN_BUCKET, bucket)
    }
}

//! Defines `backup.json`, the metadata that is stored with each backup.
//!
//! Readers ignore unknown fields and new fields are optional, so every version can read the
//! metadata of every other.

use etcd_file::origin::RestoreOrigin;
use jiff::Timestamp;
use kubernetes_objects::encryption_config::EncryptedResources;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use text::display::hex;

/// The metadata format version that etcd-lifeboat writes.
pub const VERSION: u32 = 2;

/// The first format version in which metadata includes its own SHA-256.
const FIRST_VERSION_WITH_DIGEST: u32 = 2;
/// Precedes the 64 hex digits of the checksum, in the last field of the file.
const DIGEST_KEY: &str = "\"record_sha256\": \"";
const DIGEST_DIGITS: usize = 64;

/// The origin of manually requested backups.
pub const ON_DEMAND: &str = "on-demand";

/// The stored note about etcd v2 API data. Other versions compare this text, so it must not change;
/// display it with [`BackupMetadata::omissions`].
pub const V2_DATA_NOTE: &str = "etcd has data in its old API v2. No snapshot contains it, and etcd 3.6 does not start with it. If a program still needs it, let that program keep it elsewhere. Else delete it";

/// Returns whether `name` is a valid name for a `Backup` resource, that is, a lowercase DNS name.
pub fn is_valid_origin(name: &str) -> bool {
    const MAX_BYTES: usize = 253;
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        !label.is_empty() && label.trim_matches('-') == label && label.chars().all(is_allowed)
    };
    name.len() <= MAX_BYTES && name.split('.').all(is_label)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMetadata {
    /// The format version.
    pub version: u32,
    /// Orders the backups of a repository, independently of the clock.
    pub sequence: u64,
    /// The requester: the name of a `Backup`, or `on-demand`. Tiered retention appends `-history`.
    pub origin: String,
    /// The initial origin, if the backup has moved to tiered retention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_of: Option<String>,
    pub trigger: Trigger,
    pub started_at: Timestamp,
    /// When the backup was complete and verified.
    pub finished_at: Timestamp,
    pub node: String,
    /// The node's platform, such as `kubeadm`.
    pub platform: String,
    /// The name of an additional etcd, such as `events`. Absent for the main one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    /// What is not backed up on the node, and why: other etcd clusters, or v2 API data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_backed_up: Vec<String>,
    pub member: SourceMemberMetadata,
    /// The Kubernetes cluster's identity. Absent in older metadata, without Kubernetes, and if
    /// namespaces are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<KubernetesClusterIdentity>,
    /// The cluster incarnation, named after its first backup on this node. Absent in older metadata
    /// and for an empty etcd.
    #[serde(rename = "life", default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<String>,
    /// The snapshot's origin record, if etcd-lifeboat has restored the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreOrigin>,
    /// All cluster members, as known to `member`.
    pub members: Vec<RecordedClusterMember>,
    /// Whether the backup is known to contain every change acknowledged before the run. This
    /// requires a quorum.
    pub linearized: bool,
    pub snapshot: SnapshotMetadata,
    /// Absent in older metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<QuotaUsage>,
    /// The hex SHA-256 of each file in the backup, except the metadata.
    pub sha256: BTreeMap<String, String>,
    /// The total size of the backup's files, except the metadata.
    pub written_bytes: u64,
    pub source: SnapshotSource,
    pub source_reason: String,
    /// The backup with which the snapshot shares its unchanged pages, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shares_pages_with: Option<String>,
    /// The part of the snapshot that was written, if the rest is shared or was already in a reused
    /// file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_bytes: Option<u64>,
    /// The random ID of the repository in which the backup was taken. Absent in older metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository_id: Option<String>,
    /// Whether the backup was downloaded. If so, it also exists off-site, and may belong to another
    /// cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_brought: bool,
    /// For a downloaded backup, the highest revision among its cluster's off-site backups, if a
    /// restore had bumped that far above this backup's revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_revision: Option<i64>,
    /// The verification levels that passed, in order.
    pub verified: Vec<Level>,
    /// The records missing from the snapshot. If set, the backup does not count as verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<String>,
    /// Why a restore would refuse the snapshot, although it is intact. `verified` then lacks
    /// `content`, so that earlier versions do not count the backup either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_restorable: Option<String>,
    /// Disk corruption found after the backup was taken. If set, `verified` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// Absent in older metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_back: Option<ReadBack>,
    /// The control-plane files missing from the archive, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archive_missing: Vec<String>,
    /// The API server's encryption at rest, which determines the keys that a restore needs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub encryption: Vec<EncryptedResources>,
    /// When the member was last asked for its HashKV, which blocks its writes and so happens at
    /// most daily. Copied from the previous backup, so that it survives retention.
    #[serde(default)]
    pub compared_at: Option<Timestamp>,
    /// The duration of each step.
    pub took_ms: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The SHA-256 of this file with these 64 hex digits zeroed. Set by
    /// [`BackupMetadata::to_json`], and required since version 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_sha256: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("the backup metadata is corrupt: expected SHA-256 {expected}, found {found}")]
    Changed { found: String, expected: String },
    #[error(
        "the backup metadata is invalid: missing SHA-256 checksum (required by format \
         version {version})"
    )]
    NoDigest { version: u32 },
}

impl BackupMetadata {
    /// Returns what the backup does not contain, worded for display.
    pub fn omissions(&self) -> impl Iterator<Item = &str> {
        self.not_backed_up.iter().map(|note| match note.as_str() {
            V2_DATA_NOTE => {
                "etcd contains legacy v2 API data, which is not included in snapshots and \
                 prevents etcd 3.6 from starting. Migrate the data if an application still \
                 needs it; otherwise delete it"
            }
            other => other,
        })
    }

    /// Returns the bytes written for this backup, excluding shared pages.
    pub fn written_on_disk_bytes(&self) -> u64 {
        let snapshot_bytes = self.snapshot.file_bytes().unwrap_or_default();
        match self.changed_bytes {
            Some(changed) => {
                changed.saturating_add(self.written_bytes.saturating_sub(snapshot_bytes))
            }
            None => self.written_bytes,
        }
    }

    /// Returns why the backup does not count as verified.
    pub fn problem(&self) -> Option<&str> {
        self.damage.as_deref().or(self.source_defect())
    }

    /// Returns what was already wrong with the snapshot when etcd sent it.
    pub fn source_defect(&self) -> Option<&str> {
        self.incomplete
            .as_deref()
            .or(self.not_restorable.as_deref())
    }

    /// Serializes the metadata, including its checksum.
    pub fn to_json(&self) -> Result<Vec<u8>, serde_json::Error> {
        let record = BackupMetadata {
            record_sha256: Some("0".repeat(DIGEST_DIGITS)),
            ..self.clone()
        };
        let mut text = serde_json::to_string_pretty(&record)?;
        text.push('\n');
        Ok(with_digest(&text).into_bytes())
    }

    /// Parses the metadata and verifies its checksum.
    pub fn from_json(json: &[u8]) -> Result<BackupMetadata, MetadataError> {
        let record: BackupMetadata = serde_json::from_slice(json)?;
        match &record.record_sha256 {
            None if record.version == 0 || record.version >= FIRST_VERSION_WITH_DIGEST => {
                Err(MetadataError::NoDigest {
                    version: record.version,
                })
            }
            None => Ok(record),
            Some(expected) => {
                let digest = std::str::from_utf8(json).ok().and_then(compute_digest);
                let (found, _) = digest.unwrap_or_default();
                if found == *expected {
                    return Ok(record);
                }
                Err(MetadataError::Changed {
                    found,
                    expected: expected.chars().take(DIGEST_DIGITS).collect(),
                })
            }
        }
    }
}

/// Replaces the 64-character checksum in serialized metadata with the correct one.
#[must_use]
pub fn with_digest(text: &str) -> String {
    let mut text = text.to_string();
    if let Some((digest, offset)) = compute_digest(&text) {
        text.replace_range(offset..offset + DIGEST_DIGITS, &digest);
    }
    text
}

/// Returns the SHA-256 of `text` with its last checksum zeroed, and that checksum's offset.
fn compute_digest(text: &str) -> Option<(String, usize)> {
    let offset = text.rfind(DIGEST_KEY)? + DIGEST_KEY.len();
    let rest = text.get(offset + DIGEST_DIGITS..)?;
    let mut hash = Context::new(&SHA256);
    hash.update(text.get(..offset)?.as_bytes());
    hash.update("0".repeat(DIGEST_DIGITS).as_bytes());
    hash.update(rest.as_bytes());
    Some((hex(hash.finish().as_ref()), offset))
}

/// The member that a backup was taken from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceMemberMetadata {
    /// In hexadecimal.
    pub id: String,
    /// Empty if the member is not in the member list.
    pub name: String,
    /// In hexadecimal.
    pub cluster_id: String,
    pub etcd_version: String,
    pub leader: bool,
}

/// A cluster's identity, from its `kube-system` namespace. Restores and clones preserve it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesClusterIdentity {
    pub uid: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedClusterMember {
    /// In hexadecimal.
    pub id: String,
    /// Empty if the member has never started.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub learner: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMetadata {
    /// The revision of the last record.
    pub revision: i64,
    /// The revision up to which history is compacted, or -1.
    pub compact_revision: i64,
    /// The Raft index of the last applied entry, if the snapshot has one.
    pub consistent_index: Option<u64>,
    /// Number of keys with a value at the newest revision.
    pub total_keys: u64,
    /// Number of stored changes, including deletions.
    pub records: u64,
    /// The hash that `etcdutl snapshot status` shows, as hex digits.
    pub hash: String,
    /// High-water mark × page size, in bytes.
    pub size_bytes: u64,
    /// The file length. Absent if the snapshot ends with a SHA-256 trailer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_bytes: Option<u64>,
    /// Present since etcd 3.6.
    pub storage_version: Option<String>,
}

impl SnapshotMetadata {
    /// Returns the highest revision that the member is known to have reached.
    ///
    /// Before etcd 3.5.16, compaction removes a final tombstone, which lowers the last record's
    /// revision. An empty etcd is at revision 1 (`server/storage/mvcc/kvstore.go`, `NewStore`).
    pub fn reached_revision(&self) -> i64 {
        self.revision.max(self.compact_revision).max(1)
    }

    /// Returns the file length, or `None` if the recorded size is impossibly large.
    pub fn file_bytes(&self) -> Option<u64> {
        const TRAILER_BYTES: u64 = 32;
        self.file_bytes
            .or(self.size_bytes.checked_add(TRAILER_BYTES))
    }
}

/// etcd's quota usage at the time of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUsage {
    /// Whether etcd was rejecting writes because of a `NOSPACE` alarm.
    pub full: bool,
    /// The size that the database would have after defragmentation.
    pub defragmented_bytes: u64,
    /// The smallest quota that any member reported; `u64::MAX` means unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// The number of members that did not report their quota, which could be smaller.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unknown_quotas: u64,
    /// Absent unless the database grows enough for a forecast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<QuotaForecast>,
}

/// A projection of when etcd will reach its quota at its recent growth rate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaForecast {
    pub full_at: Timestamp,
    /// The fastest-growing resource, as `etcd-lifeboat top` names it.
    pub resource: String,
    /// The number of objects of that resource.
    pub objects: u64,
    /// The growth rate of that resource.
    pub bytes_per_day: u64,
    /// The client that writes these objects, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<String>,
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Defines a string enum that preserves unknown values from later versions.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$variant_doc])* #[serde(rename = $word)] $variant,)*
            /// A value from a later version.
            #[serde(untagged)]
            Other(String),
        }

        impl $name {
            /// Returns the value as it is stored and displayed.
            pub fn name(&self) -> &str {
                match self {
                    $($name::$variant => $word,)*
                    $name::Other(word) => word,
                }
            }
        }
    };
}

words! {
    /// The event that started a backup run.
    Trigger {
        Schedule = "schedule",
        /// The run was due while the server was stopped.
        CatchUp = "catch-up",
        Command = "command",
        /// An annotation on the `Backup` requested the run.
        Request = "request",
    }
}

words! {
    /// The way in which a snapshot was obtained.
    SnapshotSource {
        /// The member's snapshot stream.
        Stream = "stream",
        /// The member's database file.
        File = "file",
    }
}

words! {
    /// A level of verification.
    Level {
        /// The SHA-256 at the end of the file.
        Trailer = "trailer",
        /// Every page of the database.
        Structure = "structure",
        /// Every record.
        Content = "content",
        /// The same hash as a live member.
        Member = "member",
    }
}

words! {
    /// The way in which a file was read back from the disk.
    ReadBack {
        /// Bypassing the page cache.
        Direct = "direct",
        /// Through the page cache, after evicting the file from it.
        Uncached = "uncached",
    }
}

#[must_use]
pub fn join_level_names(levels: &[Level], separator: &str) -> String {
    let names: Vec<_> = levels.iter().map(Level::name).collect();
    names.join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_must_be_a_dns_name() {
        for name in ["default", "on-demand", "a", "a.b-c.9", &"a".repeat(253)] {
            assert!(is_valid_origin(name), "{name}");
        }
        let long = "a".repeat(254);
        for name in [
            "",
            ".",
            "a..b",
            "-a",
            "a-",
            "A",
            "a_b",
            "a/b",
            "a\n",
            "\u{1b}[2J",
            "ä",
            &long,
        ] {
            assert!(!is_valid_origin(name), "{name:?}");
        }
    }
}

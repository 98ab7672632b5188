//! Compares the HashKV of a snapshot with that of a live member.

use etcd_client::{HashKv, HashKvOutcome, MemberClient};
use etcd_file::bolt::BoltFile;
use etcd_file::mvcc::{ContentSummary, hash_kv};
use etcd_file::{ProgressCallback, ReadAt};

pub enum HashKvComparison {
    Equal(u32),
    /// Holds the snapshot's hash.
    Differs(u32),
    /// The snapshot's hash could not be computed, for the given reason.
    Impossible(String),
}

/// Why the member's hash cannot be compared with that of a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MemberHashKvError(pub(super) String);

/// Requests the member's HashKV at the snapshot's revision.
pub async fn fetch_member_hash(
    member: &MemberClient,
    summary: &ContentSummary,
) -> Result<HashKv, MemberHashKvError> {
    let revision = summary.current_revision;
    let member_hash = match member.hash_kv(revision).await {
        Ok(HashKvOutcome::Hash(member_hash)) => member_hash,
        Ok(HashKvOutcome::Compacted) => {
            return Err(MemberHashKvError(format!(
                "the member has already compacted the snapshot's revision ({revision}); only a \
                 newer snapshot can be compared"
            )));
        }
        Ok(HashKvOutcome::Future) => {
            return Err(MemberHashKvError(format!(
                "the member has not reached the snapshot's revision ({revision}); it may be \
                 lagging or belong to a different cluster"
            )));
        }
        Err(error) => return Err(MemberHashKvError(error.to_string())),
    };
    if member_hash.compact_revision < summary.compact_revision {
        return Err(MemberHashKvError(format!(
            "the member and the snapshot were compacted at different revisions ({} and {}); try \
             again with a new snapshot",
            member_hash.compact_revision, summary.compact_revision
        )));
    }
    Ok(member_hash)
}

/// Computes the snapshot's HashKV as the member does, and compares the two.
pub fn compare(
    data: &dyn ReadAt,
    summary: &ContentSummary,
    member_hash: &HashKv,
    progress: ProgressCallback<'_>,
) -> HashKvComparison {
    let bolt = match BoltFile::open(data) {
        Ok(bolt) => bolt,
        Err(error) => return HashKvComparison::Impossible(error.to_string()),
    };
    match hash_kv(&bolt, summary, member_hash.compact_revision, progress) {
        Ok(snapshot_hash) if snapshot_hash == member_hash.hash => {
            HashKvComparison::Equal(snapshot_hash)
        }
        Ok(snapshot_hash) => HashKvComparison::Differs(snapshot_hash),
        Err(error) => HashKvComparison::Impossible(error.to_string()),
    }
}

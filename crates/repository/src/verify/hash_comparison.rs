//! Compares the HashKV of a snapshot with that of a live member.

use etcd_client::{HashKv, HashKvOutcome, MemberClient};
use etcd_file::bolt::BoltFile;
use etcd_file::mvcc::{ContentSummary, hash_kv};
use etcd_file::{Progress, ReadAt};

pub enum HashComparison {
    Equal(u32),
    /// Holds the snapshot's hash.
    Differs(u32),
    /// The snapshot's hash could not be computed, for the given reason.
    Impossible(String),
}

/// Why the member's hash cannot be compared with that of a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotComparable(pub(super) String);

/// Requests the member's HashKV at the snapshot's revision.
pub async fn fetch_member_hash(
    member: &MemberClient,
    summary: &ContentSummary,
) -> Result<HashKv, NotComparable> {
    let revision = summary.current_revision;
    let theirs = match member.hash_kv(revision).await {
        Ok(HashKvOutcome::Hash(theirs)) => theirs,
        Ok(HashKvOutcome::Compacted) => {
            return Err(NotComparable(format!(
                "the member has already compacted the snapshot's revision ({revision}); only a \
                 newer snapshot can be compared"
            )));
        }
        Ok(HashKvOutcome::Future) => {
            return Err(NotComparable(format!(
                "the member has not reached the snapshot's revision ({revision}); it may be \
                 lagging or belong to a different cluster"
            )));
        }
        Err(error) => return Err(NotComparable(error.to_string())),
    };
    if theirs.compact_revision < summary.compact_revision {
        return Err(NotComparable(format!(
            "the member and the snapshot were compacted at different revisions ({} and {}); try \
             again with a new snapshot",
            theirs.compact_revision, summary.compact_revision
        )));
    }
    Ok(theirs)
}

/// Computes the snapshot's HashKV as the member does, and compares the two.
pub fn compare(
    data: &dyn ReadAt,
    summary: &ContentSummary,
    theirs: &HashKv,
    progress: Progress<'_>,
) -> HashComparison {
    let bolt = match BoltFile::open(data) {
        Ok(bolt) => bolt,
        Err(error) => return HashComparison::Impossible(error.to_string()),
    };
    match hash_kv(&bolt, summary, theirs.compact_revision, progress) {
        Ok(ours) if ours == theirs.hash => HashComparison::Equal(ours),
        Ok(ours) => HashComparison::Differs(ours),
        Err(error) => HashComparison::Impossible(error.to_string()),
    }
}

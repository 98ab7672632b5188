//! Compares the HashKV of a snapshot with that of a live member.

use etcd_client::{HashKv, HashKvAnswer, MemberClient};
use etcd_file::bolt::Bolt;
use etcd_file::mvcc::{Summary, hash_kv};
use etcd_file::{Progress, ReadAt};

pub enum Comparison {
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
pub async fn ask(member: &MemberClient, summary: &Summary) -> Result<HashKv, NotComparable> {
    let revision = summary.current_revision;
    let theirs = match member.hash_kv(revision).await {
        Ok(HashKvAnswer::Hash(theirs)) => theirs,
        Ok(HashKvAnswer::Compacted) => {
            return Err(NotComparable(format!(
                "the member has already compacted the snapshot's revision ({revision}); only a \
                 newer snapshot can be compared"
            )));
        }
        Ok(HashKvAnswer::Future) => {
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
    summary: &Summary,
    theirs: &HashKv,
    progress: Progress<'_>,
) -> Comparison {
    let bolt = match Bolt::open(data) {
        Ok(bolt) => bolt,
        Err(error) => return Comparison::Impossible(error.to_string()),
    };
    match hash_kv(&bolt, summary, theirs.compact_revision, progress) {
        Ok(ours) if ours == theirs.hash => Comparison::Equal(ours),
        Ok(ours) => Comparison::Differs(ours),
        Err(error) => Comparison::Impossible(error.to_string()),
    }
}

//! Implements the member operations shared by interactive and automatic defragmentation.

use super::error::Result;
use etcd_client::MemberClient;
use recovery::{bail, error_context, problem};
use std::time::{Duration, Instant};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The database size before and after a defragmentation, and the time it took.
#[derive(Debug, Clone, Copy)]
pub struct DefragOutcome {
    pub before_bytes: u64,
    pub after_bytes: u64,
    pub took: Duration,
}

pub(super) async fn defragment_member(member: &MemberClient, name: &str) -> Result<DefragOutcome> {
    let before = member.status().await?;
    let since = Instant::now();
    member.defragment().await.map_err(|error| {
        if error.is_full_disk() {
            problem!(
                "cannot defragment {name} because its disk is full: {error}. Free up space on \
             that disk, restart the member, and try again"
            )
        } else {
            error_context(format!(
                "defragmentation of {name} did not complete (check the member with \
                 `etcd-lifeboat space` before retrying)"
            ))(error)
        }
    })?;
    let took = since.elapsed();
    let after = member.status().await?;
    Ok(DefragOutcome {
        before_bytes: before.db_bytes,
        after_bytes: after.db_bytes,
        took,
    })
}

/// Transfers leadership and waits until another member has been elected.
pub(super) async fn move_leader(leader: &MemberClient, from: u64, to: u64) -> Result<()> {
    let moved = leader.move_leader(to).await;
    moved.map_err(error_context("leadership transfer failed (safe to retry)"))?;
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    while Instant::now() < deadline {
        let status = leader.status().await?;
        if status.leader != 0 && status.leader != from {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!(
        "leadership transfer timed out after {}s; try again",
        ELECTION_TIMEOUT.as_secs()
    )
}

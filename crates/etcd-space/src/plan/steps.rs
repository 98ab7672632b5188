//! Derives the steps that make etcd writable again from the cluster's current state.

use super::space_usage::{ClusterSpaceUsage, InspectedMember, MemberDbStatus};
use serde::Serialize;
use std::collections::BTreeSet;

/// The estimated time for which a member is unresponsive during defragmentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct DefragPauseEstimate {
    pub usual_s: u64,
    /// The estimate for a busy machine.
    pub longest_s: u64,
}

impl DefragPauseEstimate {
    /// Estimates the pause from the size after defragmentation. The rates were measured with 1 GB
    /// on an idle and on a busy machine.
    #[must_use]
    pub fn for_size(remaining_bytes: u64) -> Self {
        let seconds = |per_gb: u64| {
            remaining_bytes
                .saturating_mul(per_gb)
                .div_ceil(1_000_000_000)
                .max(1)
        };
        DefragPauseEstimate {
            usual_s: seconds(6),
            longest_s: seconds(21),
        }
    }
}

/// A step in freeing space. Every step is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum ReclaimStep {
    /// Ensures that there is an up-to-date verified backup.
    BackUp,
    /// Compacts up to the backup's revision.
    Compact,
    MoveLeader {
        #[serde(skip)]
        from: u64,
        #[serde(skip)]
        to: u64,
        /// The name of the next leader.
        member: String,
    },
    Defragment {
        #[serde(skip)]
        id: u64,
        member: String,
        #[serde(flatten)]
        pause: DefragPauseEstimate,
        /// Whether this is the only member, so that the whole cluster pauses.
        stops_all: bool,
    },
    ClearAlarm,
    /// Verifies that etcd accepts writes.
    TryWrite,
}

/// The steps completed by this run. All other state is read from the cluster.
#[derive(Debug, Clone, Default)]
pub struct ReclaimProgress {
    /// Whether a backup was taken or the user chose to skip it.
    pub is_backed_up: bool,
    pub is_compacted: bool,
    /// Member IDs, tracked so that no member is defragmented twice.
    pub defragmented: BTreeSet<u64>,
    pub is_alarm_cleared: bool,
}

#[must_use]
pub fn remaining_steps(cluster: &ClusterSpaceUsage, done: &ReclaimProgress) -> Vec<ReclaimStep> {
    let mut steps = Vec::new();
    // Under the alarm, only what is needed to clear it is done, so that writes resume sooner.
    let is_preventive = !cluster.is_out_of_space() && !done.is_alarm_cleared;
    let is_pending = |(member, status): &(&InspectedMember, &MemberDbStatus)| {
        (cluster.must_defragment(status) || is_preventive && cluster.is_worth_defragmenting(status))
            && !done.defragmented.contains(&member.id)
    };
    let (leaders, followers): (Vec<_>, Vec<_>) = cluster
        .responding_members()
        .filter(is_pending)
        .partition(|(_, status)| status.is_leader);
    if !(leaders.is_empty() && followers.is_empty()) {
        if !done.is_backed_up {
            steps.push(ReclaimStep::BackUp);
        }
        if !done.is_compacted {
            steps.push(ReclaimStep::Compact);
        }
    }
    let defragment =
        |(member, status): (&InspectedMember, &MemberDbStatus)| ReclaimStep::Defragment {
            id: member.id,
            member: cluster.member_name(member.id),
            pause: DefragPauseEstimate::for_size(cluster.size_after_defrag(status)),
            stops_all: cluster.members.len() == 1,
        };
    steps.extend(followers.into_iter().map(defragment));
    for leader in leaders {
        // While the leader is being defragmented, leases expire even if clients renew them through
        // other members.
        if let Some(next) = next_leader(cluster, leader.0.id) {
            steps.push(ReclaimStep::MoveLeader {
                from: leader.0.id,
                to: next.id,
                member: cluster.member_name(next.id),
            });
        }
        steps.push(defragment(leader));
    }
    if cluster.clearable_alarms().next().is_some() {
        steps.push(ReclaimStep::ClearAlarm);
    }
    if !steps.is_empty() {
        steps.push(ReclaimStep::TryWrite);
    }
    steps
}

pub(crate) fn defragments(steps: &[ReclaimStep], member_id: u64) -> bool {
    let mut steps = steps.iter();
    steps.any(|step| matches!(step, ReclaimStep::Defragment { id, .. } if *id == member_id))
}

/// Returns a voting member that can take over from `leader`.
pub(super) fn next_leader(cluster: &ClusterSpaceUsage, leader: u64) -> Option<&InspectedMember> {
    let voters = cluster
        .responding_members()
        .filter(|(_, status)| !status.is_learner);
    let mut voters = voters
        .map(|(member, _)| member)
        .chain(cluster.loopback_only());
    voters.find(|member| member.id != leader)
}

impl ReclaimStep {
    pub fn describe(&self) -> String {
        match self {
            Self::BackUp => {
                "take a verified backup, unless the most recent one is up to date".into()
            }
            Self::Compact => {
                "compact old revisions (afterward, they can be recovered only from a backup)".into()
            }
            Self::MoveLeader { member, .. } => {
                format!(
                    "transfer leadership to {member}, so that leases do not expire while the \
                     current leader is being defragmented"
                )
            }
            Self::Defragment {
                member,
                pause: DefragPauseEstimate { usual_s, longest_s },
                stops_all,
                ..
            } => {
                let affected = if *stops_all {
                    "the whole cluster"
                } else {
                    "this member"
                };
                let time = if usual_s == longest_s {
                    format!("about {usual_s}s")
                } else {
                    format!("about {usual_s}s (up to {longest_s}s on a busy machine)")
                };
                format!("defragment {member}: {affected} will be unresponsive for {time}")
            }
            Self::ClearAlarm => {
                "clear the NOSPACE alarm if every member's database is below 90% of its quota"
                    .into()
            }
            Self::TryWrite => "perform a test write, then watch for a new NOSPACE alarm".into(),
        }
    }
}

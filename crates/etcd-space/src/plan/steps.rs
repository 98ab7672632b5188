//! The steps that let etcd take writes again, from the state that is found.

use super::facts::{Facts, Member, Serving};
use serde::Serialize;
use std::collections::BTreeSet;

/// How long a member neither takes nor answers requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Pause {
    pub usual_s: u64,
    /// On a busy machine.
    pub longest_s: u64,
}

impl Pause {
    /// Of a defragmentation after which so many bytes remain: measured with 1 GB, on a calm and on a busy machine.
    #[must_use]
    pub fn of(remaining_bytes: u64) -> Self {
        let seconds = |per_gb: u64| {
            remaining_bytes
                .saturating_mul(per_gb)
                .div_ceil(1_000_000_000)
                .max(1)
        };
        Pause {
            usual_s: seconds(6),
            longest_s: seconds(21),
        }
    }
}

/// One step. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum Step {
    /// A proven backup of what there is now.
    BackUp,
    /// Removes old versions, up to the revision of the backup.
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
        pause: Pause,
        /// Whether it is the only member, so that all of etcd waits.
        stops_all: bool,
    },
    ClearAlarm,
    /// Proves that etcd takes writes.
    TryWrite,
}

/// What this run of the command has done. All else is seen in the cluster.
#[derive(Debug, Clone, Default)]
pub struct Done {
    /// A backup was made, or the person goes on without one.
    pub is_backed_up: bool,
    pub is_compacted: bool,
    /// The members by their ids. None is defragmented twice.
    pub defragmented: BTreeSet<u64>,
    pub is_alarm_cleared: bool,
}

/// All steps from here to the end, in their order.
#[must_use]
pub fn steps(facts: &Facts, done: &Done) -> Vec<Step> {
    let mut steps = Vec::new();
    // Under the alarm, only what is needed to clear it is done, so that writes resume sooner.
    let is_preventive = !facts.is_out_of_space() && !done.is_alarm_cleared;
    let is_to_do = |(member, serving): &(&Member, &Serving)| {
        (facts.is_to_shrink(serving) || is_preventive && facts.is_worth_shrinking(serving))
            && !done.defragmented.contains(&member.id)
    };
    let (leaders, followers): (Vec<_>, Vec<_>) = facts
        .serving()
        .filter(is_to_do)
        .partition(|(_, serving)| serving.is_leader);
    if !(leaders.is_empty() && followers.is_empty()) {
        if !done.is_backed_up {
            steps.push(Step::BackUp);
        }
        if !done.is_compacted {
            steps.push(Step::Compact);
        }
    }
    let defragment = |(member, serving): (&Member, &Serving)| Step::Defragment {
        id: member.id,
        member: facts.name_of(member.id),
        pause: Pause::of(facts.remaining_bytes(serving)),
        stops_all: facts.members.len() == 1,
    };
    steps.extend(followers.into_iter().map(defragment));
    for leader in leaders {
        // While a leader is defragmented, leases end although their clients renew them at other members.
        if let Some(next) = next_leader(facts, leader.0.id) {
            steps.push(Step::MoveLeader {
                from: leader.0.id,
                to: next.id,
                member: facts.name_of(next.id),
            });
        }
        steps.push(defragment(leader));
    }
    if facts.clearable_alarms().next().is_some() {
        steps.push(Step::ClearAlarm);
    }
    if !steps.is_empty() {
        steps.push(Step::TryWrite);
    }
    steps
}

/// Who can lead instead of a member.
pub(super) fn next_leader(facts: &Facts, leader: u64) -> Option<&Member> {
    let voters = facts.serving().filter(|(_, serving)| !serving.is_learner);
    let mut voters = voters
        .map(|(member, _)| member)
        .chain(facts.loopback_only());
    voters.find(|member| member.id != leader)
}

impl Step {
    /// The step in one line, with its cost.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Step::BackUp => {
                "take a verified backup, unless the most recent one is up to date".into()
            }
            Step::Compact => "compact old revisions (they remain available in the backup)".into(),
            Step::MoveLeader { member, .. } => {
                format!(
                    "transfer leadership to {member}, so that leases do not expire while the \
                     current leader is being defragmented"
                )
            }
            Step::Defragment {
                member,
                pause: Pause { usual_s, longest_s },
                stops_all,
                ..
            } => {
                let who = match stops_all {
                    true => "the whole cluster",
                    false => "this member",
                };
                let time = match usual_s == longest_s {
                    true => format!("about {usual_s}s"),
                    false => format!("about {usual_s}s (up to {longest_s}s on a busy machine)"),
                };
                format!("defragment {member}: {who} will be unresponsive for {time}")
            }
            Step::ClearAlarm => {
                "clear the NOSPACE alarm if every member's database is below 90% of its quota"
                    .into()
            }
            Step::TryWrite => {
                "perform a test write, then check a minute later that the NOSPACE alarm has \
                 not returned"
                    .into()
            }
        }
    }
}

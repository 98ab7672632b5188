//! Decides whether the nodes' backups are up to date. This runs outside the backup server, and does
//! not use the node's clock.
//!
//! Every verified backup counts, whoever requested it, because any of them can be restored.

use crate::conditions::StatusReason;
use crate::resources::{NodeBackupStatus, NodeMember, OtherEtcdStatus};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use policy::schedule::cron::Schedule;
use policy::schedule::freshness;
use policy::schedule::freshness::Freshness;

const MESSAGE_CHARS: usize = 400;
const NODES_NAMED: usize = 5;

/// The observed state of a node.
#[derive(Debug, Clone)]
pub struct NodeView<'n> {
    pub name: &'n str,
    /// The time from which the schedule applies to this node.
    pub covered_since: Timestamp,
    pub reported: Option<&'n NodeBackupStatus>,
    /// When a new verified backup was last seen, by the observer's clock.
    pub advanced_at: Option<Timestamp>,
    /// The problem with the backup server's pod, if known.
    pub pod_problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The node has nothing to back up, for the given reason.
    NotApplicable(String),
    /// The latest verified backup is up to date.
    Fresh {
        /// When it becomes stale.
        until: Option<Timestamp>,
    },
    /// The node has no verified backup, but the first is not overdue yet.
    Pending {
        /// When the node becomes stale.
        until: Option<Timestamp>,
    },
    /// The backups are stale, for the given reason.
    Stale(String),
}

/// Decides whether a node's backups are up to date at `now`.
#[must_use]
pub fn judge(schedule: &Schedule, zone: &TimeZone, node: &NodeView<'_>, now: Timestamp) -> Verdict {
    let reported = node.reported;
    let verified = reported.and_then(|reported| reported.last_verified.as_ref());
    match reported.map(|reported| reported.member) {
        Some(NodeMember::Learner) => {
            return Verdict::NotApplicable(
                "this node's etcd member is a non-voting learner".into(),
            );
        }
        // A node with a verified backup had a member, so it is still expected to take backups.
        Some(NodeMember::None) if verified.is_none() => {
            let attempt = reported.and_then(|reported| reported.last_attempt.as_ref());
            let why = attempt.map(|attempt| attempt.message.as_str());
            let why = why.filter(|why| !why.is_empty());
            let why = why.map_or_else(String::new, |why| format!(": {why}"));
            return Verdict::NotApplicable(shortened(&format!("no etcd member on this node{why}")));
        }
        _ => {}
    }
    let mut others = reported.iter().flat_map(|reported| &reported.other_etcds);
    if let Some(stale) = others.find(|etcd| etcd.stale) {
        return Verdict::Stale(why_other(stale));
    }
    let newest = node.advanced_at.filter(|_| verified.is_some());
    match freshness::judge(schedule, zone, newest, node.covered_since, now) {
        Freshness::Stale { .. } => Verdict::Stale(why(node)),
        // A verified backup counts even if the observer has not yet recorded its arrival.
        Freshness::Fresh { until } | Freshness::Pending { until } if verified.is_some() => {
            Verdict::Fresh { until }
        }
        Freshness::Fresh { until } | Freshness::Pending { until } => Verdict::Pending { until },
    }
}

/// Explains why a node's backups are stale, using the most likely cause.
fn why(node: &NodeView<'_>) -> String {
    let has = match node
        .reported
        .and_then(|reported| reported.last_verified.as_ref())
    {
        Some(newest) => format!(
            "the most recent verified backup finished at {}",
            newest.finished_at
        ),
        None => "no verified backup".to_string(),
    };
    let attempt = node
        .reported
        .and_then(|reported| reported.last_attempt.as_ref());
    let failed = attempt.filter(|attempt| !attempt.succeeded);
    let reason = if let Some(problem) = &node.pod_problem {
        problem.clone()
    } else if let Some(failed) = failed {
        // Omit the failure count, so that the message does not change with every attempt.
        format!(
            "the last attempt failed ({}): {}",
            failed.reason, failed.message
        )
    } else if let Some(problem) = node.reported.and_then(|reported| reported.problem.clone()) {
        problem
    } else {
        "the backup server is not reporting its status (the node may be down, or the server \
         may be stuck or unable to reach the API server)"
            .into()
    };
    shortened(&format!("{has}; {reason}"))
}

/// Explains why the backups of an additional etcd instance are stale.
fn why_other(etcd: &OtherEtcdStatus) -> String {
    let has = match &etcd.last_verified {
        Some(newest) => format!(
            "the most recent verified backup of etcd instance {} finished at {}",
            etcd.name, newest.finished_at
        ),
        None => format!("no verified backup of etcd instance {}", etcd.name),
    };
    let problem = etcd.problem.as_ref();
    let problem = problem.map_or_else(String::new, |problem| format!("; {problem}"));
    shortened(&format!("{has}{problem}"))
}

/// Truncates text from a node or container, and joins its lines, for use in a message.
#[must_use]
pub fn shortened(text: &str) -> String {
    let mut short: String = text.chars().take(MESSAGE_CHARS).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    short.replace('\n', " ")
}

/// The combined freshness of all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Judgement {
    /// Whether an administrator needs to act.
    pub degraded: bool,
    pub reason: StatusReason,
    /// Stays the same as long as the state does.
    pub message: String,
    /// When to reevaluate if nothing changes first.
    pub look_again_at: Option<Timestamp>,
}

/// Combines the verdicts of all control-plane nodes, sorted by name.
#[must_use]
pub fn sum_up(verdicts: &[(&str, Verdict)]) -> Judgement {
    let mut stale = Vec::new();
    let mut not_applicable = Vec::new();
    let (mut fresh, mut pending) = (0usize, Vec::new());
    let mut look_again_at: Option<Timestamp> = None;
    for (node, verdict) in verdicts {
        match verdict {
            Verdict::Stale(why) => stale.push(format!("{node}: {why}")),
            Verdict::NotApplicable(why) => not_applicable.push(format!("{node}: {why}")),
            Verdict::Fresh { until } => {
                fresh += 1;
                look_again_at = earlier(look_again_at, *until);
            }
            Verdict::Pending { until } => {
                pending.push(*node);
                look_again_at = earlier(look_again_at, *until);
            }
        }
    }
    let (degraded, reason, message) = if !stale.is_empty() {
        (true, StatusReason::BackupsStale, listed(&stale))
    } else if fresh + pending.len() == 0 {
        let message = if not_applicable.is_empty() {
            "nothing is being backed up: no node has the control-plane, master or etcd role label"
                .into()
        } else {
            format!("nothing is being backed up: {}", listed(&not_applicable))
        };
        (true, StatusReason::NoNodesCovered, message)
    } else if pending.is_empty() {
        let message = format!("{} an up-to-date verified backup", has(fresh));
        (false, StatusReason::AsExpected, message)
    } else {
        let message = format!(
            "{} an up-to-date verified backup; waiting for the first backup on {}",
            has(fresh),
            pending.join(", ")
        );
        (false, StatusReason::BackupPending, message)
    };
    Judgement {
        degraded,
        reason,
        message,
        look_again_at,
    }
}

/// Appends the nodes where tiered retention is off, and why, unless the summary is degraded.
#[must_use]
pub fn with_history_off(mut judged: Judgement, off: &[(&str, &str)]) -> Judgement {
    let Some((_, why)) = off.first().filter(|_| !judged.degraded) else {
        return judged;
    };
    let named = off.iter().take(NODES_NAMED).map(|(node, _)| *node);
    let mut nodes = named.collect::<Vec<_>>().join(", ");
    if off.len() > NODES_NAMED {
        nodes += &format!(" and {} more", off.len() - NODES_NAMED);
    }
    judged.message += &format!(
        "; hourly and daily backups are not being retained on {nodes}: {}",
        shortened(why)
    );
    judged
}

fn has(nodes: usize) -> String {
    match nodes {
        1 => "1 node has".into(),
        nodes => format!("{nodes} nodes have"),
    }
}

fn earlier(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

fn listed(problems: &[String]) -> String {
    let named = problems
        .iter()
        .take(NODES_NAMED)
        .cloned()
        .collect::<Vec<_>>()
        .join(". ");
    match problems.len().saturating_sub(NODES_NAMED) {
        0 => named,
        more => format!("{named} (and {more} more)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn that_there_is_no_history_is_said_where_all_else_is_well() {
        let fresh = sum_up(&[("a", Verdict::Fresh { until: None })]);
        let off: Vec<_> = ["a", "b", "c", "d", "e", "f"]
            .map(|node| (node, "why"))
            .into();
        let said = with_history_off(fresh.clone(), &off[..2]).message;
        assert_eq!(
            said,
            "1 node has an up-to-date verified backup; hourly and daily backups are not being \
             retained on a, b: why"
        );
        let said = with_history_off(fresh.clone(), &off).message;
        assert!(said.contains("a, b, c, d, e and 1 more: why"), "{said}");
        assert_eq!(with_history_off(fresh.clone(), &[]), fresh);
        let stale = sum_up(&[("a", Verdict::Stale("it hangs".into()))]);
        assert_eq!(with_history_off(stale.clone(), &off), stale);
    }
    use crate::conditions::StatusReason;
    use crate::resources::{Attempt, NodeBackupEntry};

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn reported(member: NodeMember, verified: bool) -> NodeBackupStatus {
        NodeBackupStatus {
            member,
            last_verified: verified.then(|| NodeBackupEntry {
                // The node's clock is an hour behind.
                finished_at: "2026-11-22T02:01:00Z".into(),
                ..NodeBackupEntry::default()
            }),
            ..NodeBackupStatus::default()
        }
    }

    fn node<'n>(reported: Option<&'n NodeBackupStatus>, advanced_at: Option<&str>) -> NodeView<'n> {
        NodeView {
            name: "a",
            covered_since: at("2026-11-22T00:00:00Z"),
            reported,
            advanced_at: advanced_at.map(at),
            pod_problem: None,
        }
    }

    fn verdict(node: &NodeView<'_>, now: &str) -> Verdict {
        let schedule = Schedule::parse("*/5 * * * *").unwrap();
        judge(&schedule, &TimeZone::UTC, node, at(now))
    }

    #[test]
    fn a_backup_is_too_old_when_two_more_were_due_and_had_their_time() {
        let reported = reported(NodeMember::Voter, true);
        let seen = node(Some(&reported), Some("2026-11-22T03:01:00Z"));
        let until = Some(at("2026-11-22T03:12:00Z"));
        assert_eq!(
            verdict(&seen, "2026-11-22T03:11:59Z"),
            Verdict::Fresh { until }
        );
        assert!(matches!(
            verdict(&seen, "2026-11-22T03:12:00Z"),
            Verdict::Stale(_)
        ));
    }

    #[test]
    fn a_schedule_that_was_changed_a_moment_ago_is_not_missed_yet() {
        let reported = reported(NodeMember::Voter, true);
        let mut seen = node(Some(&reported), Some("2026-11-21T03:01:00Z"));
        seen.covered_since = at("2026-11-22T03:00:00Z");
        assert!(matches!(
            verdict(&seen, "2026-11-22T03:01:00Z"),
            Verdict::Fresh { .. }
        ));
    }

    #[test]
    fn a_node_without_a_voting_member_is_not_missed_unless_it_had_one() {
        for (member, verified, applicable) in [
            (NodeMember::Learner, false, false),
            (NodeMember::Learner, true, false),
            (NodeMember::None, false, false),
            (NodeMember::None, true, true),
            (NodeMember::Unknown, false, true),
        ] {
            let reported = reported(member, verified);
            let verdict = verdict(&node(Some(&reported), None), "2026-11-22T03:00:00Z");
            let is_applicable = !matches!(verdict, Verdict::NotApplicable(_));
            assert_eq!(is_applicable, applicable, "{member:?} {verified}");
        }
    }

    #[test]
    fn it_is_told_why_by_what_a_person_would_look_at_first() {
        let now = "2026-11-22T03:00:00Z";
        let mut status = reported(NodeMember::Voter, true);
        let advanced = Some("2026-11-22T00:01:00Z");
        let Verdict::Stale(why) = verdict(&node(Some(&status), advanced), now) else {
            panic!("it is stale");
        };
        assert!(
            why.contains("2026-11-22T02:01:00Z") && why.contains("may be stuck"),
            "{why}"
        );
        status.last_attempt = Some(Attempt {
            reason: "member".into(),
            message: "connection\nrefused".into(),
            consecutive_failures: 4,
            ..Attempt::default()
        });
        let Verdict::Stale(why) = verdict(&node(Some(&status), advanced), now) else {
            panic!("it is stale");
        };
        assert!(
            why.contains("the last attempt failed (member): connection refused"),
            "{why}"
        );
        let mut seen = node(Some(&status), advanced);
        seen.pod_problem = Some("pod x: CrashLoopBackOff".into());
        let Verdict::Stale(why) = verdict(&seen, now) else {
            panic!("it is stale");
        };
        assert!(
            why.contains("CrashLoopBackOff") && !why.contains("refused"),
            "{why}"
        );
    }

    #[test]
    fn all_nodes_together_are_as_well_as_the_worst_of_them() {
        let until = Some(at("2026-11-22T03:12:00Z"));
        let fresh = || Verdict::Fresh { until };
        let none = || Verdict::NotApplicable("none".into());
        for (verdicts, degraded, reason) in [
            (vec![], true, StatusReason::NoNodesCovered),
            (
                vec![("a", none()), ("b", none())],
                true,
                StatusReason::NoNodesCovered,
            ),
            (
                vec![("a", none()), ("b", fresh())],
                false,
                StatusReason::AsExpected,
            ),
            (
                vec![("a", Verdict::Pending { until }), ("b", fresh())],
                false,
                StatusReason::BackupPending,
            ),
            (
                vec![("a", Verdict::Stale("old".into())), ("b", fresh())],
                true,
                StatusReason::BackupsStale,
            ),
        ] {
            let judged = sum_up(&verdicts);
            assert_eq!((judged.degraded, judged.reason), (degraded, reason));
        }
        let many: Vec<_> = (0..9)
            .map(|_| ("n", Verdict::Stale("old".into())))
            .collect();
        assert!(sum_up(&many).message.ends_with("(and 4 more)"));
    }
}

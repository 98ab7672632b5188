//! Decides whether the nodes' backups are up to date. This runs outside the backup server, and does
//! not use the node's clock.
//!
//! Every verified backup counts, regardless of its trigger, because any of them can be restored.

use crate::conditions::StatusReason;
use crate::resources::{NodeBackupStatus, NodeMember, OtherEtcdStatus};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use policy::schedule::cron::Schedule;
use policy::schedule::freshness;
use policy::schedule::freshness::Freshness;

const MAX_MESSAGE_CHARS: usize = 400;
const MAX_LISTED_NODES: usize = 5;

#[derive(Debug, Clone)]
pub struct NodeFreshnessInput<'n> {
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
pub enum NodeFreshness {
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
pub fn evaluate_node(
    schedule: &Schedule,
    zone: &TimeZone,
    node: &NodeFreshnessInput<'_>,
    now: Timestamp,
) -> NodeFreshness {
    let reported = node.reported;
    let verified = reported.and_then(|reported| reported.last_verified.as_ref());
    match reported.map(|reported| reported.member) {
        Some(NodeMember::Learner) => {
            return NodeFreshness::NotApplicable(
                "this node's etcd member is a non-voting learner".into(),
            );
        }
        // A node with a verified backup had a member, so it is still expected to take backups.
        Some(NodeMember::None) if verified.is_none() => {
            let attempt = reported.and_then(|reported| reported.last_attempt.as_ref());
            let detail = attempt.map(|attempt| attempt.message.as_str());
            let detail = detail.filter(|detail| !detail.is_empty());
            let detail = detail.map_or_else(String::new, |detail| format!(": {detail}"));
            return NodeFreshness::NotApplicable(truncate_message(&format!(
                "no etcd member on this node{detail}"
            )));
        }
        _ => {}
    }
    let mut others = reported.iter().flat_map(|reported| &reported.other_etcds);
    if let Some(stale) = others.find(|etcd| etcd.stale) {
        return NodeFreshness::Stale(other_etcd_stale_reason(stale));
    }
    let newest = node.advanced_at.filter(|_| verified.is_some());
    match freshness::evaluate_freshness(schedule, zone, newest, node.covered_since, now) {
        Freshness::Stale { .. } => NodeFreshness::Stale(stale_reason(node)),
        // A verified backup counts even if the observer has not yet recorded its arrival.
        Freshness::Fresh { until } | Freshness::Pending { until } if verified.is_some() => {
            NodeFreshness::Fresh { until }
        }
        Freshness::Fresh { until } | Freshness::Pending { until } => {
            NodeFreshness::Pending { until }
        }
    }
}

/// Explains why a node's backups are stale, using the most likely cause.
fn stale_reason(node: &NodeFreshnessInput<'_>) -> String {
    let reported = node.reported;
    let latest = match reported.and_then(|reported| reported.last_verified.as_ref()) {
        Some(newest) => format!(
            "the most recent verified backup finished at {}",
            newest.finished_at
        ),
        None => "no verified backup".to_string(),
    };
    let attempt = reported.and_then(|reported| reported.last_attempt.as_ref());
    let failed = attempt.filter(|attempt| !attempt.succeeded);
    let reason = if let Some(problem) = &node.pod_problem {
        problem.clone()
    } else if let Some(failed) = failed {
        // Omit the failure count, so that the message does not change with every attempt.
        format!(
            "the last attempt failed ({}): {}",
            failed.reason, failed.message
        )
    } else if let Some(problem) = reported.and_then(|reported| reported.problem.clone()) {
        problem
    } else {
        "the backup server is not reporting its status (the node may be down, or the server \
         may be stuck or unable to reach the API server)"
            .into()
    };
    truncate_message(&format!("{latest}; {reason}"))
}

/// Explains why the backups of an additional etcd instance are stale.
fn other_etcd_stale_reason(etcd: &OtherEtcdStatus) -> String {
    let latest = match &etcd.last_verified {
        Some(newest) => format!(
            "the most recent verified backup of etcd instance {} finished at {}",
            etcd.name, newest.finished_at
        ),
        None => format!("no verified backup of etcd instance {}", etcd.name),
    };
    let problem = etcd.problem.as_ref();
    let problem = problem.map_or_else(String::new, |problem| format!("; {problem}"));
    truncate_message(&format!("{latest}{problem}"))
}

/// Truncates text from a node or container, and joins its lines, for use in a message.
#[must_use]
pub fn truncate_message(text: &str) -> String {
    let mut short: String = text.chars().take(MAX_MESSAGE_CHARS).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    short.replace('\n', " ")
}

/// The combined freshness of all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreshnessSummary {
    /// Whether an administrator needs to act.
    pub degraded: bool,
    pub reason: StatusReason,
    /// Stays the same as long as the state does.
    pub message: String,
    /// When to reevaluate if nothing changes first.
    pub recheck_at: Option<Timestamp>,
}

/// Combines the verdicts of all control-plane nodes, sorted by name.
#[must_use]
pub fn summarize_nodes(verdicts: &[(&str, NodeFreshness)]) -> FreshnessSummary {
    let mut stale = Vec::new();
    let mut not_applicable = Vec::new();
    let (mut fresh, mut pending) = (0usize, Vec::new());
    let mut recheck_at: Option<Timestamp> = None;
    for (node, verdict) in verdicts {
        match verdict {
            NodeFreshness::Stale(detail) => stale.push(format!("{node}: {detail}")),
            NodeFreshness::NotApplicable(detail) => {
                not_applicable.push(format!("{node}: {detail}"))
            }
            NodeFreshness::Fresh { until } => {
                fresh += 1;
                recheck_at = earlier(recheck_at, *until);
            }
            NodeFreshness::Pending { until } => {
                pending.push(*node);
                recheck_at = earlier(recheck_at, *until);
            }
        }
    }
    let (degraded, reason, message) = if !stale.is_empty() {
        (true, StatusReason::BackupsStale, join_problems(&stale))
    } else if fresh + pending.len() == 0 {
        let message = if not_applicable.is_empty() {
            "nothing is being backed up: no node has the control-plane, master or etcd role label"
                .into()
        } else {
            format!(
                "nothing is being backed up: {}",
                join_problems(&not_applicable)
            )
        };
        (true, StatusReason::NoNodesCovered, message)
    } else if pending.is_empty() {
        let message = format!("{} an up-to-date verified backup", nodes_have(fresh));
        (false, StatusReason::AsExpected, message)
    } else {
        let message = format!(
            "{} an up-to-date verified backup; waiting for the first backup on {}",
            nodes_have(fresh),
            pending.join(", ")
        );
        (false, StatusReason::BackupPending, message)
    };
    FreshnessSummary {
        degraded,
        reason,
        message,
        recheck_at,
    }
}

/// Appends the nodes where tiered retention is off, and why, unless the summary is degraded.
#[must_use]
pub fn with_tiered_retention_note(
    mut summary: FreshnessSummary,
    disabled: &[(&str, &str)],
) -> FreshnessSummary {
    let Some((_, reason)) = disabled.first().filter(|_| !summary.degraded) else {
        return summary;
    };
    let listed = disabled
        .iter()
        .take(MAX_LISTED_NODES)
        .map(|(node, _)| *node);
    let mut nodes = listed.collect::<Vec<_>>().join(", ");
    if disabled.len() > MAX_LISTED_NODES {
        nodes += &format!(" and {} more", disabled.len() - MAX_LISTED_NODES);
    }
    summary.message += &format!(
        "; hourly and daily backups are not being retained on {nodes}: {}",
        truncate_message(reason)
    );
    summary
}

fn nodes_have(nodes: usize) -> String {
    match nodes {
        1 => "1 node has".into(),
        nodes => format!("{nodes} nodes have"),
    }
}

fn earlier(first: Option<Timestamp>, second: Option<Timestamp>) -> Option<Timestamp> {
    first.into_iter().chain(second).min()
}

fn join_problems(problems: &[String]) -> String {
    let listed = problems.get(..MAX_LISTED_NODES).unwrap_or(problems);
    let listed = listed.join(". ");
    match problems.len().saturating_sub(MAX_LISTED_NODES) {
        0 => listed,
        more => format!("{listed} (and {more} more)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_tiered_retention_unless_degraded() {
        let fresh = summarize_nodes(&[("a", NodeFreshness::Fresh { until: None })]);
        let off: Vec<_> = ["a", "b", "c", "d", "e", "f"]
            .map(|node| (node, "why"))
            .into();
        let said = with_tiered_retention_note(fresh.clone(), &off[..2]).message;
        assert_eq!(
            said,
            "1 node has an up-to-date verified backup; hourly and daily backups are not being \
             retained on a, b: why"
        );
        let said = with_tiered_retention_note(fresh.clone(), &off).message;
        assert!(said.contains("a, b, c, d, e and 1 more: why"), "{said}");
        assert_eq!(with_tiered_retention_note(fresh.clone(), &[]), fresh);
        let stale = summarize_nodes(&[("a", NodeFreshness::Stale("it hangs".into()))]);
        assert_eq!(with_tiered_retention_note(stale.clone(), &off), stale);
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

    fn node<'n>(
        reported: Option<&'n NodeBackupStatus>,
        advanced_at: Option<&str>,
    ) -> NodeFreshnessInput<'n> {
        NodeFreshnessInput {
            name: "a",
            covered_since: at("2026-11-22T00:00:00Z"),
            reported,
            advanced_at: advanced_at.map(at),
            pod_problem: None,
        }
    }

    fn verdict(node: &NodeFreshnessInput<'_>, now: &str) -> NodeFreshness {
        let schedule = Schedule::parse("*/5 * * * *").unwrap();
        evaluate_node(&schedule, &TimeZone::UTC, node, at(now))
    }

    #[test]
    fn stale_after_two_missed_runs() {
        let reported = reported(NodeMember::Voter, true);
        let seen = node(Some(&reported), Some("2026-11-22T03:01:00Z"));
        let until = Some(at("2026-11-22T03:12:00Z"));
        assert_eq!(
            verdict(&seen, "2026-11-22T03:11:59Z"),
            NodeFreshness::Fresh { until }
        );
        assert!(matches!(
            verdict(&seen, "2026-11-22T03:12:00Z"),
            NodeFreshness::Stale(_)
        ));
    }

    #[test]
    fn fresh_right_after_schedule_change() {
        let reported = reported(NodeMember::Voter, true);
        let mut seen = node(Some(&reported), Some("2026-11-21T03:01:00Z"));
        seen.covered_since = at("2026-11-22T03:00:00Z");
        assert!(matches!(
            verdict(&seen, "2026-11-22T03:01:00Z"),
            NodeFreshness::Fresh { .. }
        ));
    }

    #[test]
    fn skips_nodes_without_a_voting_member() {
        for (member, verified, applicable) in [
            (NodeMember::Learner, false, false),
            (NodeMember::Learner, true, false),
            (NodeMember::None, false, false),
            (NodeMember::None, true, true),
            (NodeMember::Unknown, false, true),
        ] {
            let reported = reported(member, verified);
            let verdict = verdict(&node(Some(&reported), None), "2026-11-22T03:00:00Z");
            let is_applicable = !matches!(verdict, NodeFreshness::NotApplicable(_));
            assert_eq!(is_applicable, applicable, "{member:?} {verified}");
        }
    }

    #[test]
    fn reports_most_likely_cause() {
        let now = "2026-11-22T03:00:00Z";
        let mut status = reported(NodeMember::Voter, true);
        let advanced = Some("2026-11-22T00:01:00Z");
        let NodeFreshness::Stale(why) = verdict(&node(Some(&status), advanced), now) else {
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
        let NodeFreshness::Stale(why) = verdict(&node(Some(&status), advanced), now) else {
            panic!("it is stale");
        };
        assert!(
            why.contains("the last attempt failed (member): connection refused"),
            "{why}"
        );
        let mut seen = node(Some(&status), advanced);
        seen.pod_problem = Some("pod x: CrashLoopBackOff".into());
        let NodeFreshness::Stale(why) = verdict(&seen, now) else {
            panic!("it is stale");
        };
        assert!(
            why.contains("CrashLoopBackOff") && !why.contains("refused"),
            "{why}"
        );
    }

    #[test]
    fn summary_reflects_worst_node() {
        let until = Some(at("2026-11-22T03:12:00Z"));
        let fresh = || NodeFreshness::Fresh { until };
        let none = || NodeFreshness::NotApplicable("none".into());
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
                vec![("a", NodeFreshness::Pending { until }), ("b", fresh())],
                false,
                StatusReason::BackupPending,
            ),
            (
                vec![("a", NodeFreshness::Stale("old".into())), ("b", fresh())],
                true,
                StatusReason::BackupsStale,
            ),
        ] {
            let judged = summarize_nodes(&verdicts);
            assert_eq!((judged.degraded, judged.reason), (degraded, reason));
        }
        let many: Vec<_> = (0..9)
            .map(|_| ("n", NodeFreshness::Stale("old".into())))
            .collect();
        assert!(summarize_nodes(&many).message.ends_with("(and 4 more)"));
    }
}

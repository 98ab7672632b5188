//! Renders the overview, which answers whether the cluster can lose a node.

use super::overview_tiles::{self as tiles, Tile};
use crate::error::{Result, UiError};
use crate::source::health::{ClusterHealth, NodeHealth};
use crate::verdict::{MemberHealth, Verdict, decide};
use crate::view::context::PageContext;
use crate::view::layout::{ALL_TIME, Page, caveats, history_footer, notices};
use crate::view::markdown::{code, copy_button};
use crate::view::widgets::{Tone, command, loading, prose};
use cluster_api::etcd_status::EtcdStatus;
use cluster_client::status::etcd_write_check::EtcdWriteStatus;
use jiff::Timestamp;
use maud::{Markup, html};
use policy::quota::quota_warning;
use queries::browse::SyncResult;
use repository::logbook::drill_event::DrillOutcome;
use text::escape::counted;
use text::shell::ShellCommand;

const TITLE: &str = "Overview";
const QUESTION: &str = "Can we lose a node tonight?";
const MAX_RUNS: usize = 24;

pub(crate) fn render(context: &PageContext) -> Result<Page> {
    let source = &context.source;
    let Some(client) = source.target.backend.client() else {
        return without_cluster(context);
    };
    let health = if context.waits {
        Some(source.check_health(client))
    } else {
        source
            .recent_health()
            .filter(|_| !context.is_reload)
            .map(Ok)
    };
    let link = context.link.with("wait", 1);
    let body = html! {
        div #overview .stack data-load=(link) data-delay=[health.as_ref().map(|_| 30)] {
            @match health {
                Some(Ok(health)) => { (cluster(context, &health)) }
                Some(Err(error)) => {
                    (verdict_heading(Tone::Unknown, "the state of the cluster cannot be read.", &html! {
                        (prose(&error.to_string())) " If the control plane is down, run "
                        code { "etcd-lifeboat cluster-restore" } " on a control-plane node for a diagnosis."
                    }))
                }
                None => {
                    header.verdict { h1 { (QUESTION) } (loading("Checking every etcd member and its backups", &link)) }
                }
            }
        }
    };
    Ok(Page {
        title: TITLE.into(),
        body,
        ..Page::default()
    })
}

fn word(tone: Tone) -> &'static str {
    match tone {
        Tone::Good => "Yes:",
        Tone::Bad => "No:",
        Tone::Warning | Tone::Unknown => "Unknown:",
    }
}

fn verdict_heading(tone: Tone, reason: &str, more: &Markup) -> Markup {
    html! {
        header.verdict { p.soft { (QUESTION) } h1 { (tone.label(word(tone))) " " (reason) } p.soft { (more) } }
    }
}

fn verdict(health: &ClusterHealth) -> (Tone, String) {
    if health.status.etcd_writes == Some(EtcdWriteStatus::Refused) {
        return (Tone::Bad, "etcd is already rejecting writes.".into());
    }
    match decide(&Vec::from_iter(health.nodes.iter().map(NodeHealth::facts))) {
        Verdict::Yes => (
            Tone::Good,
            "whichever control-plane node fails, etcd keeps quorum and another node has a \
             current, verified backup."
                .into(),
        ),
        Verdict::TooFewMembers { voters } => (
            Tone::Bad,
            format!(
                "etcd has only {}, and needs three to survive a failure.",
                counted(voters, "voting member")
            ),
        ),
        Verdict::MembersDown { down, voters } => (
            Tone::Bad,
            format!(
                "with {down} of {voters} members not ready, etcd cannot tolerate another failure."
            ),
        ),
        Verdict::TooFewBackups { nodes: 0 } => {
            (Tone::Bad, "no available node has a current backup.".into())
        }
        Verdict::TooFewBackups { .. } => (
            Tone::Bad,
            "only one available node has a current backup.".into(),
        ),
        Verdict::HealthUnknown { healthy, voters } => (
            Tone::Warning,
            format!(
                "only {healthy} of {voters} etcd members could be confirmed healthy. Do not take \
                 a node down until you have checked the others."
            ),
        ),
        Verdict::MembershipDisputed => (
            Tone::Warning,
            "the nodes' newest backups disagree about etcd's members. Unless you have just \
             changed the membership, check for a split cluster."
                .into(),
        ),
        Verdict::MembershipUnknown => (
            Tone::Unknown,
            "no node has reported etcd's members. This requires a first backup, and up-to-date \
             backup servers and CRDs."
                .into(),
        ),
    }
}

struct Problem {
    tone: Tone,
    title: String,
    message: String,
    fix: Option<(&'static str, ShellCommand)>,
}

fn node_problems(node: &NodeHealth, flags: &ShellCommand) -> impl Iterator<Item = Problem> {
    let name = &node.status.node;
    let reason = match &node.probe {
        _ if node.facts().health == MemberHealth::Healthy => None,
        _ if node.readiness.node == Some(false) => Some("the node is not ready".into()),
        _ if node.readiness.etcd_pod == Some(false) => {
            Some("its etcd container is not ready".into())
        }
        Err(UiError::Forbidden(_)) => Some(
            "checking the member requires `pods/exec` on its backup server, or permission to list \
             its static pod in kube-system"
                .into(),
        ),
        Err(error) => Some(error.to_string()),
        Ok((SyncResult::Failed(problem), _)) => Some(problem.clone()),
        Ok(_) => Some("the backup server is not watching its member yet".into()),
    };
    let member = reason.map(|message| Problem {
        tone: Tone::Bad,
        title: format!("The etcd member on {name} is not confirmed healthy"),
        message,
        fix: Some((
            "Run this as root on the node for a diagnosis. Without arguments, it changes nothing.",
            ShellCommand::new("etcd-lifeboat cluster-restore"),
        )),
    });
    let backups = node.status.problem.clone().map(|message| Problem {
        tone: Tone::Warning,
        title: format!("Backups on {name} need attention"),
        message,
        fix: Some((
            "The server retries automatically. To see its last attempt and events:",
            ShellCommand::new("kubectl describe nodebackup")
                .arg(name)
                .append(flags.clone()),
        )),
    });
    member.into_iter().chain(backups)
}

fn cluster(context: &PageContext, health: &ClusterHealth) -> Markup {
    let (nodes, flags) = (&health.nodes, &context.source.target.flags);
    let last_drill = nodes.iter().filter_map(|node| {
        let last = node.status.drill.as_ref()?.last.as_ref()?;
        Some((
            last.finished_at.parse().ok()?,
            last.passed,
            last.message.clone(),
        ))
    });
    let databases = nodes.iter().filter_map(|node| {
        Some((
            node,
            u64::try_from(node.status.last_verified.as_ref()?.size_bytes).ok()?,
            node.status.etcd.as_ref()?,
        ))
    });
    let largest = databases.max_by_key(|(_, bytes, _)| *bytes);
    let summary = largest.and_then(|(node, ..)| node.summary());
    let quota = tiles::quota(
        context,
        largest.map(|(_, bytes, etcd)| (bytes, etcd)),
        summary,
    );

    // These messages come from `status`, and include their own remedy.
    let reported = |tone, title: &str, message: &String| Problem {
        tone,
        title: title.into(),
        message: message.clone(),
        fix: None,
    };
    let mut problems = Vec::from_iter(
        health
            .status
            .problems
            .iter()
            .map(|message| reported(Tone::Bad, "Problem", message)),
    );
    problems.extend(nodes.iter().flat_map(|node| node_problems(node, flags)));
    if let Some((tone @ (Tone::Bad | Tone::Warning), state)) = &quota.state {
        let backup = summary.and_then(|summary| summary.newest.as_ref());
        let message = backup.and_then(|backup| {
            quota_warning(backup.snapshot.size_bytes, backup.space.as_ref(), health.at)
        });
        problems.push(Problem {
            tone: *tone,
            title: "etcd is running out of space".into(),
            message: message.unwrap_or(state.clone()),
            fix: Some((
                "This shows what uses the space and how to free it.",
                ShellCommand::new("kubectl lifeboat space").append(flags.clone()),
            )),
        });
    }
    problems.extend(
        health
            .status
            .warnings
            .iter()
            .map(|message| reported(Tone::Warning, "Warning", message)),
    );

    let tiles = [
        tiles::recovery_point(context, health, false),
        tiles::recovery_point(context, health, true),
        tiles::drill(
            context,
            last_drill.max(),
            nodes.iter().filter_map(NodeHealth::summary),
        ),
        quota,
    ];
    let (tone, reason) = verdict(health);
    let figures = tiles.iter().map(|tile| {
        format!(
            "{}: {}{}",
            tile.heading,
            tile.value,
            tile.state
                .as_ref()
                .map(|(_, state)| format!(" ({state})"))
                .unwrap_or_default()
        )
    });
    let report = [format!("**{}** {reason}", word(tone))]
        .into_iter()
        .chain(figures)
        .chain(
            problems
                .iter()
                .map(|problem| code(&format!("{}: {}", problem.title, problem.message))),
        );
    html! {
        (verdict_heading(tone, &reason, &html! {
            @if !problems.is_empty() { a href="#problems" { (counted(problems.len(), "problem")) " to look at" } ". " }
            "Checked at " (context.clock(health.at)) ", with etcd's membership as of the newest "
            "backups. This covers etcd, not your workloads."
            @if nodes.iter().any(|node| matches!(node.probe, Err(UiError::Forbidden(_)))) {
                " You do not have the pods/exec permission, so member health is based on Ready "
                "conditions, and the history is not available."
            }
        }))
        div.card.stats { @for tile in &tiles { (tile) } }
        section.card {
            header.row { h2 { "Control-plane nodes" } div.end { (copy_button(context, QUESTION, report)) } }
            @if nodes.is_empty() { p.body.soft { "No node with an etcd member was found." } } @else {
                table {
                    thead { tr {
                        th { "Node" } th { "etcd member" } th { "Backups" } th { "Newest verified backup" }
                        th { "Recent runs" } th { "Off-site backup" } th { "Change log" }
                    } }
                    tbody { @for node in nodes { (node_row(context, node)) } }
                }
            }
        }
        @if !problems.is_empty() {
            section #problems .card {
                header { h2 { "Problems" } }
                @for problem in &problems {
                    article.problem[problem.fix.is_some()] {
                        div.body { h3 { (problem.tone.label("")) (problem.title) } p.soft { (prose(&problem.message)) } }
                        @if let Some((advice, fix)) = &problem.fix { div.body { small { (advice) } (command(fix, false)) } }
                    }
                }
            }
        }
    }
}

fn node_row(context: &PageContext, node: &NodeHealth) -> Markup {
    let (status, facts) = (&node.status, node.facts());
    let time = |text: Option<&String>| text?.parse::<Timestamp>().ok();
    let ago = |text| time(text).map_or("None".into(), |at| context.ago(at));
    let runs = node
        .summary()
        .and_then(|summary| summary.runs.rchunks(MAX_RUNS).next())
        .unwrap_or_default();
    let failed = runs.iter().filter(|(_, is_verified)| !is_verified).count();
    let log = status.change_log.clone().unwrap_or_default();
    let member = match facts.health {
        MemberHealth::Healthy => Tone::Good.label("Healthy"),
        MemberHealth::Down => Tone::Bad.label("Not ready"),
        MemberHealth::Unknown => Tone::Unknown.label("Unknown"),
    };
    let backups = match status.state {
        "fresh" => Tone::Good.label("Fresh"),
        "stale" => Tone::Warning.label("Stale"),
        _ => Tone::Unknown.label("Pending"),
    };
    html! {
        tr.flag[facts.health != MemberHealth::Healthy || !facts.has_current_backup] {
            th.full scope="row" {
                b { (status.node) }
                small {
                    @if facts.is_learner { "Learner " }
                    @if let Some(etcd) = &status.etcd { "etcd " (etcd.version) }
                }
            }
            td data-label="etcd member" { (member) }
            td data-label="Backups" {
                (backups)
                @if let Some(due) = time(status.next_due.as_ref()) { small { "Next due " (context.clock(due)) } }
            }
            td data-label="Newest verified backup" {
                (ago(status.last_verified.as_ref().map(|last| &last.finished_at)))
                small { (status.kept) " retained" }
            }
            td data-label="Recent runs" {
                @if runs.is_empty() { span.soft { "Not available" } } @else {
                    svg.chart.strip height="16" viewBox="0 0 24 16" preserveAspectRatio="none" aria-hidden="true" {
                        @for (x, (_, is_verified)) in runs.iter().enumerate() {
                            path.done[*is_verified].missed[!is_verified] d={ "M" (x) " 8h1" } {}
                        }
                    }
                    small { (runs.len() - failed) " verified" @if failed > 0 { ", " (failed) " failed" } }
                }
            }
            td data-label="Off-site backup" {
                (ago(status.offsite.as_ref().and_then(|offsite| Some(&offsite.last_copied.as_ref()?.copied_at))))
            }
            td data-label="Change log" {
                @if let Some(since) = time(log.since.as_ref()) { "Since " (context.clock(since)) } @else { "Not reported" }
                @if log.gaps > 0 { small { (counted(log.gaps, "gap")) } }
            }
        }
    }
}

fn without_cluster(context: &PageContext) -> Result<Page> {
    let Some(history) = context.history()? else {
        return Ok(Page::indexing(context, TITLE));
    };
    let index = history.index();
    let (summary, newest) = (&index.summary, index.summary.newest.as_ref());
    let objects = index
        .objects
        .values()
        .filter(|object| index.exists(object))
        .count();
    let drill = summary
        .drills
        .iter()
        .rfind(|drill| drill.what.outcome != DrillOutcome::Skipped);
    let drill = drill.map(|drill| {
        (
            drill.at,
            drill.what.outcome == DrillOutcome::Passed,
            drill.what.to_string(),
        )
    });
    let log = match index.period() {
        Some((since, until)) => Tile::new(
            "Change log ends",
            context.ago(until),
            format!("It starts at {}.", context.clock(since)),
        ),
        None => Tile::new(
            "Change log",
            "None",
            "Only a backup server records changes.",
        ),
    };
    let body = html! {
        (verdict_heading(Tone::Unknown, "these are backups, not a live cluster.", &html! {
            "They contain " a href="./objects" { (counted(objects, "Kubernetes object")) } ". To check a cluster, run "
            code { "kubectl lifeboat ui" } "."
        }))
        (notices(&caveats(context, &index, ALL_TIME)))
        @if let Some(backup) = newest {
            @let note = format!("Taken on {} at revision {}.", backup.node, backup.snapshot.revision);
            div.card.stats {
                (Tile::new("Newest verified backup", context.ago(backup.finished_at), note))
                (log)
                (tiles::drill(context, drill, [summary].into_iter()))
                (tiles::quota(context, Some((backup.snapshot.size_bytes, &EtcdStatus::from_metadata(backup))), Some(summary)))
            }
        }
    };
    Ok(Page {
        title: TITLE.into(),
        body,
        footer: history_footer(context, "", &index),
        is_partial: index.is_loading(),
    })
}

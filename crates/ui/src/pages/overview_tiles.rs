//! Renders the key figures of the overview: RPO, the last drill and the quota.

use crate::source::health::ClusterHealth;
use crate::view::context::PageContext;
use crate::view::widgets::{Tone, sentence};
use cluster_api::etcd_status::EtcdStatus;
use jiff::Timestamp;
use maud::{Markup, Render, html};
use policy::quota::{days_until, is_nearly_full};
use queries::browse::NodeSummary;
use repository::logbook::drill_event::DrillOutcome;
use text::display::format_duration;
use text::escape::{counted, size};

const MAX_DRILLS: usize = 14;

pub(super) struct Tile {
    pub(super) heading: &'static str,
    pub(super) value: String,
    pub(super) state: Option<(Tone, String)>,
    pub(super) note: String,
    chart: Markup,
}

impl Render for Tile {
    fn render(&self) -> Markup {
        html! {
            section.body {
                h2 { (self.heading) }
                p.value { (self.value) }
                (self.chart)
                @if let Some((tone, state)) = &self.state { p { (tone.label(state)) } }
                small { (self.note) }
            }
        }
    }
}

impl Tile {
    pub(super) fn new(
        heading: &'static str,
        value: impl Into<String>,
        note: impl Into<String>,
    ) -> Self {
        Tile {
            heading,
            value: value.into(),
            state: None,
            note: note.into(),
            chart: html! {},
        }
    }

    fn with_state(self, tone: Tone, state: impl Into<String>) -> Self {
        Tile {
            state: Some((tone, state.into())),
            ..self
        }
    }
}

fn meter(share: f64, left: &str, right: &str) -> Markup {
    html! {
        svg.chart.accent height="30" role="img" aria-label={ (left) ", " (right) } {
            rect.area width="100%" height="8" rx="4" {}
            rect width=(format!("{:.1}%", (share * 100.0).clamp(2.0, 100.0))) height="8" rx="4" {}
            text y="26" { (left) }
            text.right x="100%" y="26" { (right) }
        }
    }
}

pub(super) fn recovery_point(
    context: &PageContext,
    health: &ClusterHealth,
    is_offsite: bool,
) -> Tile {
    let (heading, location, note) = if is_offsite {
        (
            "RPO off-site",
            "offsite",
            "What you lose if every node is gone.",
        )
    } else {
        (
            "RPO on the nodes",
            "local",
            "What you lose if etcd is gone but a disk survives.",
        )
    };
    let mut destinations = health
        .nodes
        .iter()
        .filter_map(|node| node.status.offsite.as_ref());
    if is_offsite && destinations.next().is_none() {
        return Tile::new(
            heading,
            "No backup",
            "If every node is lost, so are its backups.",
        )
        .with_state(Tone::Warning, "Not configured");
    }
    let point = health
        .status
        .recovery_points
        .iter()
        .find(|point| point.location == location);
    let Some((point, age)) = point.and_then(|point| Some((point, point.age_seconds?))) else {
        return Tile::new(heading, "Unknown", note).with_state(Tone::Unknown, "Not measured yet");
    };
    let worst = point.worst_age_seconds.unwrap_or(age);
    // The age rises and falls with each write to disk, so the worst case is the honest headline.
    let note = format!(
        "{note} Worst case since {}; last measured {} on {}.",
        context.clock(point.worst_since),
        context.ago(point.measured_at),
        point.node
    );
    Tile {
        chart: meter(
            age as f64 / worst.max(1) as f64,
            &format!("last {}", format_duration(age)),
            &format!("worst {}", format_duration(worst)),
        ),
        ..Tile::new(heading, format_duration(worst), note)
    }
}

/// `last` has the time of the newest drill, whether it passed, and its summary.
pub(super) fn drill<'s>(
    context: &PageContext,
    last: Option<(Timestamp, bool, String)>,
    summaries: impl Iterator<Item = &'s NodeSummary>,
) -> Tile {
    const HEADING: &str = "Last restore drill";
    let Some((at, has_passed, message)) = last else {
        return Tile::new(
            HEADING,
            "No drill yet",
            "By default, one node restores its newest backup every night.",
        )
        .with_state(Tone::Unknown, "Restores are untested");
    };
    let mut drills: Vec<_> = summaries
        .flat_map(|summary| &summary.drills)
        .filter(|drill| drill.what.outcome == DrillOutcome::Passed)
        .collect();
    drills.sort_by_key(|drill| std::cmp::Reverse(drill.at));
    drills.truncate(MAX_DRILLS);
    let longest = drills
        .iter()
        .map(|drill| drill.what.restore_ms)
        .fold(1, u64::max) as f64;
    let label = format!(
        "{} passed, in up to {:.0} s",
        drills.len(),
        (longest / 1000.0).ceil()
    );
    let chart = html! {
        @if drills.len() > 1 {
            svg.chart.accent height="62" role="img" aria-label=(label) {
                @for (number, drill) in drills.iter().rev().enumerate() {
                    @let height = (drill.what.restore_ms as f64 * 44.0 / longest).ceil();
                    rect x={ (number * 7) "%" } y=(44.0 - height) width="3%" height=(height) {}
                }
                text y="60" { (label) }
            }
        }
    };
    let tile = Tile {
        chart,
        ..Tile::new(HEADING, context.ago(at), sentence(&message))
    };
    if has_passed {
        tile.with_state(Tone::Good, "Passed")
    } else {
        tile.with_state(Tone::Bad, "Failed")
    }
}

/// `database` has the size of the database and its quota.
pub(super) fn quota(
    context: &PageContext,
    database: Option<(u64, &EtcdStatus)>,
    summary: Option<&NodeSummary>,
) -> Tile {
    const HEADING: &str = "etcd quota";
    const NOTE: &str = "As of the last backup. At its quota, etcd rejects all writes. \
                        Growth is forecast only above 50%.";
    let Some((bytes, etcd)) = database else {
        return Tile::new(
            HEADING,
            "Unknown",
            "No backup has reported the database size.",
        );
    };
    let Some(quota) = etcd
        .quota_bytes
        .and_then(|quota| u64::try_from(quota).ok())
        .filter(|quota| *quota > 0)
    else {
        return Tile::new(HEADING, size(bytes), NOTE)
            .with_state(Tone::Unknown, "Quota unknown or unlimited");
    };
    let (share, now) = (bytes as f64 / quota as f64, context.now.timestamp());
    let full_at: Option<Timestamp> = etcd.full_at.as_ref().and_then(|at| at.parse().ok());
    let sizes = summary.map_or(&[][..], |summary| &summary.sizes);
    let chart = match sizes {
        [(start, _), _, ..] => {
            let end = full_at.unwrap_or(now).max(now);
            let point = |(at, bytes): (Timestamp, u64)| {
                format!(
                    "{:.1},{:.1} ",
                    at.duration_since(*start).as_secs_f64() * 100.0
                        / end.duration_since(*start).as_secs_f64().max(1.0),
                    44.0 - (bytes as f64 / quota as f64).min(1.0) * 42.0
                )
            };
            html! {
                svg.chart.accent height="62" role="img" aria-label="Database size by day, and its forecast" {
                    svg height="44" viewBox="0 0 100 44" preserveAspectRatio="none" {
                        path.rule.limit d="M0 2h100" {}
                        polyline.line points={ @for day in sizes { (point(*day)) } (point((now, bytes))) } {}
                        @if full_at.is_some() { polyline.dash.warn points={ (point((now, bytes))) "100,2" } {} }
                    }
                    text y="15" { (size(quota)) }
                    text y="60" { (context.format(*start, "%b %-d")) }
                    text.right x="100%" y="60" { (context.format(end, "%b %-d")) }
                }
            }
        }
        _ => meter(share, &size(bytes), &format!("of {}", size(quota))),
    };
    let tile = Tile {
        chart,
        ..Tile::new(HEADING, format!("{:.0}%", (share * 100.0).ceil()), NOTE)
    };
    match full_at {
        _ if is_nearly_full(bytes, quota) => tile.with_state(Tone::Bad, "Nearly full"),
        Some(at) => tile.with_state(
            Tone::Warning,
            format!("Full within {}", counted(days_until(at, now) + 1, "day")),
        ),
        None => tile.with_state(Tone::Good, "Enough space"),
    }
}

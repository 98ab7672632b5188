//! Draws changes, deletions, backups and gaps on a time axis.

use crate::index::entries::IndexedChange;
use crate::index::history::HistoryIndex;
use crate::view::context::{PageContext, shift};
use crate::view::widgets::choices;
use jiff::Timestamp;
use maud::{Markup, html};
use text::display::format_duration;

const BARS: i64 = 120;
const RANGES: [(&str, i64); 4] = [
    ("20 min", 20),
    ("2 h", 120),
    ("24 h", 1440),
    ("8 days", 11_520),
];

/// The period whose changes are listed, and the time that the user is interested in.
#[derive(Clone, Copy)]
pub(super) struct Window {
    pub(super) at: Timestamp,
    pub(super) from: Timestamp,
    pub(super) to: Timestamp,
}

impl Window {
    /// A change without an exact time belongs to every window in which it may have been made.
    pub(super) fn may_contain(&self, change: &IndexedChange) -> bool {
        change.at >= self.from
            && (change.at <= self.to || change.before.is_some_and(|before| before < self.to))
    }
}

pub(super) fn render(
    context: &PageContext,
    index: &HistoryIndex,
    window: Window,
    selects: &dyn Fn(&IndexedChange) -> bool,
) -> Markup {
    let link = context.link.without(&["page"]);
    let (since, until) = index.period().unwrap_or_default();
    let length_s = window.to.as_second() - window.from.as_second();
    let chosen = RANGES
        .iter()
        .find(|(_, minutes)| link.get("range") == Some(&minutes.to_string()));
    let wanted_s = (length_s * 2)
        .max(7200)
        .min(until.as_second() - since.as_second());
    let minutes = chosen
        .or(RANGES.iter().find(|(_, minutes)| minutes * 60 >= wanted_s))
        .map_or(1440, |(_, minutes)| *minutes);
    let (range_s, bar_s) = (minutes * 60, minutes * 60 / BARS);
    let end = shift(window.at, range_s / 2)
        .min(until.max(window.at))
        .as_second();
    let start = (end / bar_s + 1) * bar_s - range_s;
    let time = |offset_s| shift(Timestamp::UNIX_EPOCH, start + offset_s);
    let percent = |at: Timestamp| {
        ((at.as_second() - start) as f64 * 100.0 / range_s as f64).clamp(0.0, 100.0)
    };
    let x = |at| format!("{:.2}%", percent(at));
    let width = |from, to| format!("{:.2}%", (percent(to) - percent(from)).max(0.3));
    let bar = |at: Timestamp| {
        usize::try_from((at.as_second() - start).div_euclid(bar_s)).unwrap_or(usize::MAX)
    };

    let (mut counts, mut deleted) = (
        [0usize; BARS as usize],
        [None::<&IndexedChange>; BARS as usize],
    );
    for change in &index.changes {
        if let Some(count) = counts.get_mut(bar(change.at)) {
            *count += usize::from(selects(change));
        }
    }
    for deletion in index.deletions.iter().filter(|deletion| {
        deletion.parent.is_none() && !deletion.start.is_routine && selects(&deletion.start)
    }) {
        if let Some(slot) = deleted.get_mut(bar(deletion.start.at)) {
            *slot = slot
                .filter(|shown| shown.object.is_namespace())
                .or(Some(&deletion.start));
        }
    }
    let peak = counts.iter().copied().max().unwrap_or_default();
    let known_since = index
        .missing(&index.summary.spans)
        .map_or(since, |span| span.until);
    let unknown = index.gaps().map(|gap| (gap.from, gap.to)).chain([
        (Timestamp::MIN, known_since),
        (shift(until, bar_s), Timestamp::MAX),
    ]);
    let unknown = unknown.filter(|(from, to)| *to > time(0) && *from < time(range_s));
    let step = |direction: i64| {
        link.with("window", length_s / 60).with(
            "at",
            shift(window.from, length_s / 2 + direction * length_s),
        )
    };
    let scale = format!("Peak: {peak} per {}", format_duration(bar_s));
    html! {
        section.card {
            header.row {
                h2 { (context.format(window.at, "%A, %B %-d")) }
                small.key {
                    span { b.bad { "✕" } " deletion" } " " span { b.ok { "|" } " retained backup" }
                    " " span { "▨ incomplete" }
                }
                div.row.end {
                    (choices("Move the window", [("← Earlier", step(-1), false), ("Later →", step(1), false)]))
                    (choices("Range", RANGES.map(|(text, value)| (text, link.with("range", value), value == minutes))))
                }
            }
            div.axis {
                ul aria-hidden="true" { @for label in ["Changes", "Deletions", "Backups"] { li { small { (label) } } } }
                svg.chart height="176" role="img" aria-label={ "Changes over time. " (scale) }
                    data-start=(start) data-seconds=(range_s) {
                    pattern #hatch width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" {
                        rect.quiet width="1" height="6" opacity=".55" {}
                    }
                    rect.window x=(x(window.from)) y="20" width=(width(window.from, window.to)) height="132" rx="4" {}
                    @for (from, to) in unknown {
                        rect x=(x(from)) y="20" width=(width(from, to)) height="132" fill="url(#hatch)" {}
                    }
                    @for y in ["100.5", "126.5", "152.5"] { line.rule x2="100%" y1=(y) y2=(y) {} }
                    @for (number, count) in (0..).zip(counts).filter(|(_, count)| *count > 0) {
                        @let (at, height) = (time(number * bar_s), (count * 72 / peak).max(2));
                        @let is_inside = shift(at, bar_s) > window.from && at <= window.to;
                        rect.accent[is_inside].quiet[!is_inside] x=(x(at)) y=(100 - height) width=".55%" height=(height) {
                            title { (count) " from " (context.clock(at)) }
                        }
                    }
                    @for change in deleted.into_iter().flatten() {
                        svg.bad x=(x(change.at)) y="113" {
                            title { (change.object.kind) " " (change.object.name) }
                            path.line d="m-3.5-3.5 7 7m0-7-7 7" {}
                        }
                    }
                    @for at in index.summary.backups.iter().filter(|at| bar(**at) < counts.len()) {
                        line.line.ok x1=(x(*at)) x2=(x(*at)) y1="134" y2="144" {}
                    }
                    line.dash.accent x1=(x(window.at)) x2=(x(window.at)) y1="20" y2="152" {}
                    text y="12" { (scale) }
                    @for (quarter, class) in (0..).zip(["", "mid wide", "mid", "mid wide", "right"]) {
                        @let at = time(range_s * quarter / 4);
                        text class=(class) x=(x(at)) y="170" {
                            (context.format(at, if minutes < 1440 { "%R" } else { "%a %R" }))
                        }
                    }
                }
            }
        }
    }
}

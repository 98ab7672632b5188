//! Renders the changes around a point in time.

use super::change_groups::{ChangeGroup, Origin, group};
use super::time_axis::{self, Window};
use crate::error::Result;
use crate::index::entries::{IndexedChange, IndexedObject, SearchTerms};
use crate::index::history::HistoryIndex;
use crate::source::node::Node;
use crate::view::change_list::{self, DetailedChange, NO_CLIENT, is_by_tool, verb};
use crate::view::context::{PageContext, shift};
use crate::view::layout::{Page, caveats, history_footer, notices};
use crate::view::link::Link;
use crate::view::markdown::{code, copy_button};
use crate::view::widgets::{PAGE_SIZE, choices, command, empty, hidden_inputs, paginate};
use maud::{Markup, html};
use queries::browse::{BrowseReply, BrowseRequest, LogSpan, NoiseClass, NoiseFilter};
use std::collections::{BTreeMap, BTreeSet};
use text::display::format_duration;
use text::escape::counted;
use text::shell::ShellCommand;

const TITLE: &str = "Changes";
const WINDOWS: [(&str, i64); 4] = [("2 min", 2), ("10 min", 10), ("1 h", 60), ("6 h", 360)];
const NOISE: [(NoiseClass, &str, &str); 4] = [
    (NoiseClass::Leases, "leases", "Lease renewals"),
    (NoiseClass::Status, "status", "Status updates"),
    (NoiseClass::Events, "events", "Events"),
    (NoiseClass::Reports, "reports", "Policy reports"),
];
const GROUPS_PER_PAGE: usize = 12;
const MAX_OPEN_GROUPS: usize = 3;
const ROWS_PER_GROUP: usize = 4;
const MAX_NAMESPACES: usize = 12;
const MAX_NOISE: usize = 2000;
/// Stands for no namespace or no client in a URL.
const NONE: &str = "-";

fn or_none(name: &str) -> &str {
    if name.is_empty() { NONE } else { name }
}

pub(crate) fn render(context: &PageContext) -> Result<Page> {
    let requested = context.requested_time()?;
    let Some(history) = context.history()? else {
        return Ok(Page::indexing(context, TITLE));
    };
    let (node, index) = (&history.node, history.index());
    let Some((since, until)) = index.period() else {
        return Ok(Page::without_change_log(TITLE));
    };
    let link = &context.link.without(&["page"]);
    let minutes = link.get("window").and_then(|minutes| minutes.parse().ok());
    let minutes = minutes
        .unwrap_or(if requested.is_some() { 10i64 } else { 60 })
        .clamp(1, 1440);
    let to = requested.map_or(shift(until, 0), |at| shift(at, minutes * 30));
    let window = Window {
        at: requested.unwrap_or(to),
        from: shift(to, -minutes * 60),
        to,
    };
    let terms = SearchTerms::new(link.get("q"));
    let selects = |change: &IndexedChange| {
        terms.matches(&change.object)
            && link
                .get("ns")
                .is_none_or(|namespace| namespace == or_none(change.object.scope()))
            && link
                .get("client")
                .is_none_or(|client| client == change.client.as_deref().unwrap_or(NONE))
    };

    let changes: Vec<_> = index
        .changes
        .iter()
        .filter(|change| window.may_contain(change) && selects(change))
        .cloned()
        .collect();
    let groups = group(changes.iter(), window.at);
    let mut caveats = caveats(
        context,
        &index,
        (window.from, requested.map_or(jiff::Timestamp::MAX, |_| to)),
    );
    let is_covered = window.to >= since && window.from <= until;
    let has_ended =
        !matches!(index.sync, Some(queries::browse::SyncResult::Current(_))) && to > until;
    if !is_covered || has_ended || requested.is_some() && window.from < since {
        caveats.push(format!(
            "changes before {} or after {} may be missing from the change log",
            context.clock(since),
            context.clock(until)
        ));
    }
    let is_partial = index.is_outdated(context.now.timestamp())
        || !index.is_full()
            && index
                .missing(&index.summary.spans)
                .is_some_and(|span| span.until >= window.from);
    let answer = answer(context, &index, &groups, window, &selects);
    let (axis, aside) = (
        time_axis::render(context, &index, window, &selects),
        aside(context, &index, &groups, window),
    );
    let (footer, spans) = (
        history_footer(context, &node.name, &index),
        index.summary.spans.clone(),
    );
    drop(index);

    let (list, mut report) = match NOISE
        .iter()
        .find(|(_, name, _)| link.get("noise") == Some(name))
    {
        Some((class, _, label)) => {
            let found = read_noise(
                context,
                node,
                &spans,
                NoiseFilter {
                    class: *class,
                    since: window.from,
                    until: to,
                },
                &selects,
            )?;
            if found.len() >= MAX_NOISE {
                caveats
                    .push("this list is incomplete; select a namespace or a shorter window".into());
            }
            flat_list(context, node, label, &found, false)?
        }
        None if changes.is_empty() => (
            empty(
                "No changes to show",
                "Try a longer window, another time or fewer filters.",
            ),
            Vec::new(),
        ),
        None => match link.get("client") {
            Some(client) => flat_list(
                context,
                node,
                if client == NONE { NO_CLIENT } else { client },
                &changes,
                true,
            )?,
            None => grouped_list(context, node, &groups)?,
        },
    };
    let total = format!(
        "{} from {} to {}",
        counted(changes.len(), "recorded change"),
        context.clock(window.from),
        context.clock(to)
    );
    let filters: Vec<_> = ["q", "ns", "client", "noise"]
        .into_iter()
        .filter_map(|name| Some((name, link.get(name)?)))
        .collect();
    report.push(format!("{} listed here; {total} in all", report.len()));
    report.extend(
        filters
            .iter()
            .map(|(_, value)| format!("Filter: {}", code(value))),
    );
    report.extend(caveats.iter().map(|caveat| code(caveat)));
    let question = match requested {
        Some(at) => {
            let clock = context.clock(at);
            format!(
                "What changed around {}?",
                clock.strip_suffix(":00").unwrap_or(&clock)
            )
        }
        None => format!(
            "What changed in the last {}?",
            format_duration(minutes * 60)
        ),
    };
    let body = html! {
        header.row.question {
            div { h1 { (question) } p.answer { (answer) " " span.soft { (total) "." } } }
            form.row.end action="./changes" {
                (hidden_inputs(&link.without(&["at"])))
                label.soft for="at" { "Around" }
                input #at name="at" placeholder="14:03, or 1h ago" value=[requested.map(|at| context.format(at, "%F %T"))];
                button { "Show" }
                (choices("Window", WINDOWS.map(|(text, value)| (text, link.with("window", value), value == minutes))))
            }
        }
        (notices(&caveats))
        (axis)
        div.split {
            div.stack.tight {
                @if !filters.is_empty() {
                    p.row {
                        "Filters:"
                        @for (name, value) in filters {
                            a.tag href=(link.without(&[name])) {
                                span.sr { "Remove " }
                                @match (name, value) {
                                    ("ns", NONE) => { "Cluster-scoped" }
                                    ("client", NONE) => { (NO_CLIENT) }
                                    _ => { bdi { (value) } }
                                }
                                " ✕"
                            }
                        }
                    }
                }
                (list)
            }
            aside.stack.tight aria-label="Filters" { (aside) div { (copy_button(context, &question, report)) } }
        }
    };
    Ok(Page {
        title: TITLE.into(),
        body,
        footer,
        is_partial,
    })
}

/// Names the closest change by a tool and the closest one without a client. This is a lead, and not
/// necessarily the cause of anything.
fn answer(
    context: &PageContext,
    index: &HistoryIndex,
    groups: &[ChangeGroup<'_>],
    window: Window,
    selects: &dyn Fn(&IndexedChange) -> bool,
) -> Markup {
    let first = |origin| {
        groups
            .iter()
            .find(|group| group.origin == origin)?
            .changes
            .first()
            .copied()
    };
    let describe = |change: &IndexedChange| {
        html! {
            a href=(Link::version(change)) {
                @if let Some(client) = &change.client { bdi { (client) } " " (verb(change.kind)) " " }
                (change.object.kind) " " bdi { (change.object.name) }
                @if change.client.is_none() { " was " (verb(change.kind)) }
            }
            @if change.is_exact { " at" }
            " " (context.change_time(change)) ". "
        }
    };
    let earlier = || {
        index.changes.iter().rfind(|change| {
            change.at < window.from && !change.is_routine && selects(change) && is_by_tool(change)
        })
    };
    html! {
        @if let Some(change) = first(Origin::Tool) { (describe(change)) }
        @else if let Some(change) = earlier() { "Before this window, " (describe(change)) }
        @if let Some(change) = first(Origin::Unattributed) { (describe(change)) }
    }
}

/// Returns the list, and its changes as Markdown.
fn flat_list(
    context: &PageContext,
    node: &Node,
    heading: &str,
    changes: &[IndexedChange],
    is_indexed: bool,
) -> Result<(Markup, Vec<String>)> {
    let changes = Vec::from_iter(changes.iter().rev());
    let (rows, pager) = paginate(&changes, PAGE_SIZE, &context.link, "page");
    let rows = change_list::fetch(node, rows, false)?;
    let list = html! {
        h2.row { bdi { (heading) } small { (counted(changes.len(), "change")) ", newest first" } }
        div.card { @for row in &rows { (row.row(context, is_indexed)) } (pager) }
    };
    Ok((list, rows.iter().map(|row| row.markdown(context)).collect()))
}

fn grouped_list(
    context: &PageContext,
    node: &Node,
    groups: &[ChangeGroup<'_>],
) -> Result<(Markup, Vec<String>)> {
    let (groups, pager) = paginate(groups, GROUPS_PER_PAGE, &context.link, "page");
    let shown = groups
        .iter()
        .flat_map(|group| group.changes.iter().copied().take(ROWS_PER_GROUP));
    let mut fetched = change_list::fetch(node, &Vec::from_iter(shown), false)?.into_iter();
    let groups: Vec<(_, Vec<_>)> = groups
        .iter()
        .map(|group| {
            (
                group,
                fetched
                    .by_ref()
                    .take(group.changes.len().min(ROWS_PER_GROUP))
                    .collect(),
            )
        })
        .collect();
    let list = html! {
        @for section in groups.chunk_by(|(group, _), (next, _)| group.origin == next.origin) {
            h2.row {
                @match section.first().map(|(group, _)| group.origin) {
                    Some(Origin::Tool) => { "Deployment tools and kubectl" small { "Closest in time first" } }
                    Some(Origin::Unattributed) => { "Deletions and other changes without a client" }
                    _ => { "Controllers and other clients" }
                }
            }
            div.card.groups {
                @for (position, (group, rows)) in section.iter().enumerate() {
                    @let is_open = group.origin != Origin::Controller && position < MAX_OPEN_GROUPS;
                    (group_details(context, group, rows, is_open))
                }
            }
        }
        (pager)
    };
    let unfolded = groups
        .iter()
        .filter(|(group, _)| group.origin != Origin::Controller);
    Ok((
        list,
        unfolded
            .flat_map(|(_, rows)| rows)
            .map(|row| row.markdown(context))
            .collect(),
    ))
}

fn group_details(
    context: &PageContext,
    group: &ChangeGroup<'_>,
    rows: &[DetailedChange<'_>],
    is_open: bool,
) -> Markup {
    let kinds = BTreeSet::from_iter(
        group
            .changes
            .iter()
            .map(|change| change.object.kind.as_str()),
    );
    let all = context
        .link
        .without(&["page"])
        .with("client", group.client.unwrap_or(NONE))
        .with("ns", or_none(group.namespace));
    html! {
        details open[is_open] {
            summary.row {
                b { (group.client.unwrap_or(NO_CLIENT)) }
                @if !group.namespace.is_empty() { span.soft { "in" } span.tag { (group.namespace) } }
                small { (Vec::from_iter(kinds.iter().copied().take(3)).join(", ")) @if kinds.len() > 3 { ", …" } }
                small.end { (counted(group.changes.len(), "change")) }
            }
            @for row in rows { (row.row(context, true)) }
            @if group.changes.len() > rows.len() {
                p.body { a href=(all) { "Show all " (group.changes.len()) " changes" } }
            }
        }
    }
}

/// Reads changes that the index only counts.
fn read_noise(
    context: &PageContext,
    node: &Node,
    spans: &[LogSpan],
    filter: NoiseFilter,
    selects: &dyn Fn(&IndexedChange) -> bool,
) -> Result<Vec<IndexedChange>> {
    let mut found = Vec::new();
    for &span in spans
        .iter()
        .rev()
        .filter(|span| span.until >= filter.since && span.since <= filter.until)
    {
        let mut request = BrowseRequest::Changes {
            span,
            first_key: String::new(),
            noise: Some(filter.clone()),
        };
        let mut has_more = true;
        while has_more && found.len() < MAX_NOISE && !context.is_abandoned() {
            let mut replies = Vec::new();
            has_more = node.read_slice(&mut request, &mut replies)?;
            for reply in replies {
                let BrowseReply::Object(object, records) = reply else {
                    continue;
                };
                let object = IndexedObject::new(0, object);
                found.extend(
                    records
                        .into_iter()
                        .map(|record| IndexedChange {
                            object: object.clone(),
                            record,
                        })
                        .filter(selects),
                );
            }
        }
    }
    found.sort_by_key(|change| change.id);
    Ok(found)
}

fn aside(
    context: &PageContext,
    index: &HistoryIndex,
    groups: &[ChangeGroup<'_>],
    window: Window,
) -> Markup {
    let link = context.link.without(&["page"]);
    let mut namespaces = BTreeMap::<_, usize>::new();
    for group in groups {
        *namespaces.entry(group.namespace).or_default() += group.changes.len();
    }
    let mut namespaces = Vec::from_iter(namespaces);
    namespaces.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let minutes = window.from.as_second() / 60..=window.to.as_second() / 60;
    let count = |class| {
        minutes
            .clone()
            .filter_map(|minute| index.noise.get(&(minute, class)))
            .sum::<u64>()
    };
    let query = ShellCommand::new(context.source.target.program)
        .literal("history all")
        .flag("--sum -p");
    let query = match link.get("ns") {
        None | Some(NONE) => query.flag("-A"),
        Some(namespace) => query.option("-n", namespace),
    };
    let query = context.for_target(
        query
            .option("--since", window.from)
            .option("--until", window.to),
    );
    html! {
        h2 { "Filter" }
        div.card {
            form.body action="./changes" {
                (hidden_inputs(&link.without(&["q"])))
                input type="search" name="q" value=[link.get("q")] aria-label="Filter changes"
                    placeholder="Name, kind or namespace";
            }
            @if !namespaces.is_empty() {
                section.body {
                    h3 { "Namespaces" }
                    dl.pairs {
                        @for (name, count) in namespaces.into_iter().take(MAX_NAMESPACES) {
                            dt { a href=(link.with("ns", or_none(name))) { @if name.is_empty() { "Cluster-scoped" } (name) } }
                            dd { (count) }
                        }
                    }
                }
            }
            section.body {
                h3 { "Hidden by default" }
                dl.pairs {
                    @for (class, name, label) in NOISE {
                        dt { a href=(link.without(&["client"]).with("noise", name)) { (label) } } dd { (count(class)) }
                    }
                }
                small { "Counted for the whole cluster. Events and Leases expire within two days." }
            }
            section.body {
                h3 { "About clients" }
                p.soft {
                    "A client is the field manager that wrote the change. To find the person, "
                    "search the API server's audit log."
                }
            }
            section.body { h3 { "Net changes in a terminal" } (command(&query, false)) }
        }
    }
}

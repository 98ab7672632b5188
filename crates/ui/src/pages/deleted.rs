//! Renders recent deletions, and the restore plan for the selected one.

use crate::error::{Result, UiError};
use crate::index::deletions::Deletion;
use crate::index::entries::SearchTerms;
use crate::index::history::HistoryIndex;
use crate::source::restore_preview::ProposedRestore;
use crate::view::context::PageContext;
use crate::view::layout::{ALL_TIME, Page, caveats, history_footer, is_updating, notices};
use crate::view::link::{Link, version_name};
use crate::view::restore_plan::{self, point_before};
use crate::view::widgets::{PAGE_SIZE, empty, hidden_inputs, notice, paginate};
use maud::{Markup, html};
use object_restore::cluster::counted_kind;
use queries::browse::ChangeKind;
use std::collections::BTreeMap;
use text::escape::counted;

const TITLE: &str = "Recently deleted";
const HINT: &str = "Only deletions in the period of the change log are listed. An older backup may \
    still have the object.";

pub(crate) fn render(context: &PageContext) -> Result<Page> {
    let Some(history) = context.history()? else {
        return Ok(Page::indexing(context, TITLE));
    };
    let index = history.index();
    let Some((since, until)) = index.period() else {
        return Ok(Page::without_change_log(TITLE));
    };
    let link = &context.link;
    let terms = SearchTerms::new(link.get("q"));
    // The contents of a namespace are listed individually only when the user searches for them.
    let is_listed = |deletion: &&Deletion| {
        terms.matches(&deletion.start.object) && (deletion.parent.is_none() || link.has("q"))
    };
    let mut listed: Vec<_> = index.deletions.iter().rev().filter(is_listed).collect();
    let total = listed.len();
    listed.retain(|deletion| {
        link.has("routine") || !deletion.start.is_routine || terms.has_name(&deletion.start.object)
    });
    listed.sort_by_key(|deletion| deletion.parent.is_some());
    let selected = match link.get("key") {
        Some(key) => index.deletions.iter().rfind(|Deletion { start, .. }| {
            start.object.key == key && link.get("version") == Some(&version_name(start))
        }),
        None => listed.first().copied(),
    };
    if selected.is_none() && link.has("key") && !index.is_loading() {
        return Err(UiError::NotFound(
            "this deletion is not in the change log".into(),
        ));
    }
    let list = list(context, &index, &listed, total - listed.len(), selected);
    let selected = selected.map(|deletion| {
        let point = point_before(&index, &deletion.start)
            .filter(|_| deletion.start.kind != ChangeKind::Finalized);
        (
            deletion.start.clone(),
            point,
            circumstances(context, &index, deletion),
        )
    });
    let (caveats, footer) = (
        caveats(context, &index, ALL_TIME),
        history_footer(context, &history.node.name, &index),
    );
    // A plan sends dry-run requests in the user's name, so it waits until the user chooses.
    let is_chosen = link.has("key");
    let is_partial = is_updating(context, &index) && !(is_chosen && selected.is_some());
    // Planning can take a minute, which must not block indexing.
    drop(index);

    let body = html! {
        header {
            h1 { (TITLE) }
            p.soft {
                "Deletions from " (context.clock(since)) " to " (context.clock(until))
                ". Backups hold objects, not the data on volumes."
            }
        }
        (notices(&caveats))
        div.split.bin {
            @if let Some((start, point, circumstances)) = &selected {
                section.card {
                    (circumstances)
                    @if let Some(at) = *point {
                        @let restore = ProposedRestore {
                            object: &start.object, at, time: start.before, overwrite: false,
                        };
                        (restore_plan::render(context, &restore, &Link::deletion(start), is_chosen))
                    } @else {
                        p.body {
                            "The start of this deletion is not in the change log, so the last "
                            "intact state is unknown. Restore from the time of an earlier backup."
                        }
                    }
                }
            } @else { (empty("No deletions found", HINT)) }
            nav.card aria-label="Deleted objects" {
                form.body action="./deleted" data-live="results" {
                    (hidden_inputs(&link.without(&["q", "page", "items", "key", "version"])))
                    input type="search" name="q" value=[link.get("q")] aria-label="Filter deletions"
                        placeholder="Filter by name, kind or namespace";
                }
                (list)
            }
        }
    };
    Ok(Page {
        title: TITLE.into(),
        body,
        footer,
        is_partial,
    })
}

fn list(
    context: &PageContext,
    index: &HistoryIndex,
    listed: &[&Deletion],
    routine: usize,
    selected: Option<&Deletion>,
) -> Markup {
    let link = context.link.without(&["items"]);
    let (rows, pager) = paginate(listed, PAGE_SIZE, &link, "page");
    let day = |deletion: &Deletion| context.format(deletion.start.at, "%A, %B %-d");
    html! {
        div #results .parts {
            @for rows in rows.chunk_by(|deletion, next| day(deletion) == day(next)) {
                @if let Some(first) = rows.first() { h2.day { (day(first)) } }
                @for deletion in rows {
                    @let (start, object) = (&deletion.start, &deletion.start.object);
                    @let is_selected = selected.is_some_and(|selected| std::ptr::eq(selected, *deletion));
                    a href=(link.with("key", &object.key).with("version", version_name(start)))
                        aria-current=[is_selected.then_some("true")] {
                        b { (object.name) }
                        time { @if !start.is_exact { "by " } (context.format(start.at, "%R")) }
                        small {
                            (object.kind)
                            @if object.is_namespace() { " · " (counted(deletion.children, "object")) }
                            @if !object.namespace.is_empty() { " in " (object.namespace) }
                        }
                        small {
                            @if !index.exists(object) { (context.ago(start.at)) }
                            @else if is_terminating(index, deletion) { "terminating" }
                            @else { "exists again" }
                        }
                    }
                }
            }
            @if rows.is_empty() { p.body.soft { "No matching deletions." } }
            (pager)
            @if routine > 0 {
                a.accent href=(link.with("routine", 1)) {
                    "Show " (counted(routine, "routine deletion")) ", such as Pods"
                }
            }
        }
    }
}

fn is_terminating(index: &HistoryIndex, deletion: &Deletion) -> bool {
    !deletion.is_finished
        && index.is_current(deletion.start.id)
        && index.exists(&deletion.start.object)
}

/// Renders the heading of a deletion, and what the index knows about it.
fn circumstances(context: &PageContext, index: &HistoryIndex, deletion: &Deletion) -> Markup {
    let (start, object) = (&deletion.start, &deletion.start.object);
    let (mut contents, mut parent) = (BTreeMap::<_, usize>::new(), None);
    for other in &index.deletions {
        if other.parent == Some(start.id) {
            *contents.entry(&other.start.object.kind).or_default() += 1;
        }
        if deletion.parent == Some(other.start.id) {
            parent = Some(&other.start);
        }
    }
    let contents = Vec::from_iter(
        contents
            .into_iter()
            .map(|(kind, count)| counted_kind(count, kind)),
    )
    .join(", ");
    html! {
        header.row {
            h2 { "Restore " bdi { (object.name) } }
            span.tag.soft { (object.kind) }
            small.end { "Deleted " (context.change_time(start)) ", " (context.ago(start.at)) }
        }
        div.body {
            @if is_terminating(index, deletion) {
                (notice("This deletion is still in progress, and any volumes may be about to lose \
                    their data. Run the command now: it reports such volumes and how to keep them."))
            } @else if index.exists(object) {
                (notice("An object with this name exists again. The command only creates objects \
                    that are missing; add --overwrite to revert existing ones."))
            }
            @if let Some(parent) = parent {
                (notice(html! {
                    "This object was deleted with its namespace. "
                    a href=(Link::deletion(parent)) { "Restore the whole namespace" } "."
                }))
            }
            p.soft {
                @if !contents.is_empty() { "Deleted with it: " (contents) ". " }
                "The recovery point is just before the deletion. See the "
                a href=(Link::version(start)) { "last version" } " or "
                a href=(Link::new("/changes").with("at", start.at)) { "what else changed at that time" } "."
            }
        }
    }
}

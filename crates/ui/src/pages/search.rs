//! Renders the search for objects, including deleted ones.

use crate::error::Result;
use crate::index::entries::SearchTerms;
use crate::view::change_list::verb;
use crate::view::context::PageContext;
use crate::view::layout::{ALL_TIME, Page, caveats, history_footer, is_updating, notices};
use crate::view::link::Link;
use crate::view::widgets::{PAGE_SIZE, Tone, empty, paginate};
use maud::html;
use std::cmp::Reverse;
use text::escape::counted;

const TITLE: &str = "Objects";
const HINT: &str = "Search by any part of a name, namespace or kind. Events, Leases and policy \
    reports are not indexed.";

pub(crate) fn render(context: &PageContext) -> Result<Page> {
    let Some(history) = context.history()? else {
        return Ok(Page::indexing(context, TITLE));
    };
    let index = history.index();
    let query = context.link.get("q");
    let terms = SearchTerms::new(query);
    let mut last_changes = vec![None; index.objects.len()];
    for change in &index.changes {
        if let Some(last) = last_changes.get_mut(change.object.number) {
            *last = Some(change);
        }
    }
    let found = index
        .objects
        .values()
        .filter(|object| terms.matches(object));
    let mut found: Vec<_> = found
        .map(|object| (object, last_changes.get(object.number).copied().flatten()))
        .collect();
    found.sort_by_cached_key(|(object, last)| {
        (
            !terms.has_name(object),
            last.is_some_and(|last| last.is_routine),
            Reverse(last.map(|last| last.id)),
        )
    });
    let (rows, pager) = paginate(&found, PAGE_SIZE, &context.link, "page");
    let body = html! {
        header.row {
            div { h1 { (TITLE) } p.soft { "Existing and deleted objects, except Events, Leases and policy reports." } }
            form.row.end action="./objects" data-live="results" {
                input.filter type="search" name="q" value=[query] aria-label="Filter objects"
                    placeholder="Name, kind or namespace";
                button { "Search" }
            }
        }
        div #results .stack {
            (notices(&caveats(context, &index, ALL_TIME)))
            @if rows.is_empty() { (empty("No objects found", HINT)) } @else {
                section.card {
                    header.row { h2 { (counted(found.len(), "object")) } small { "Exact names first, then recent changes" } }
                    table {
                        thead { tr { th { "Name" } th { "Kind" } th { "Namespace" } th { "Last change" } } }
                        tbody {
                            @for (object, last) in rows {
                                tr {
                                    th.full scope="row" {
                                        a.name href=(Link::object(object)) { (object.name) }
                                        @if !index.exists(object) { " " (Tone::Bad.label("Deleted")) }
                                    }
                                    td data-label="Kind" { (object.kind) }
                                    td data-label="Namespace" { (object.namespace) }
                                    td.full.soft data-label="Last change" {
                                        @if let Some(last) = last { (verb(last.kind)) " " time { (context.change_time(last)) } }
                                        @else { "none recorded" }
                                    }
                                }
                            }
                        }
                    }
                    (pager)
                }
            }
        }
    };
    Ok(Page {
        title: TITLE.into(),
        body,
        footer: history_footer(context, &history.node.name, &index),
        is_partial: is_updating(context, &index),
    })
}

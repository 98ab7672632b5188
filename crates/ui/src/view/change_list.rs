//! Fetches and renders individual changes with their diffs.

use super::context::PageContext;
use super::link::Link;
use super::markdown::{code, field_line};
use super::widgets::{diff, sentence};
use crate::error::Result;
use crate::index::entries::IndexedChange;
use crate::source::node::{Node, no_response};
use maud::{Markup, html};
use queries::browse::{BrowseReply, BrowseRequest, ChangeDetails, ChangeKind};
use text::escape::counted;

pub(crate) const NO_CLIENT: &str = "Client not recorded";

pub(crate) fn verb(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Created => "created",
        ChangeKind::Updated => "changed",
        ChangeKind::Terminating => "marked for deletion",
        ChangeKind::Deleted | ChangeKind::Finalized => "deleted",
    }
}

pub(crate) fn is_by_tool(change: &IndexedChange) -> bool {
    change
        .client
        .as_deref()
        .is_some_and(object_restore::plan::is_user_tool)
}

pub(crate) struct DetailedChange<'c> {
    pub(crate) change: &'c IndexedChange,
    pub(crate) details: ChangeDetails,
}

/// Fetches the details of changes in a single request.
pub(crate) fn fetch<'c>(
    node: &Node,
    changes: &[&'c IndexedChange],
    with_objects: bool,
) -> Result<Vec<DetailedChange<'c>>> {
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let request = BrowseRequest::Details {
        changes: changes
            .iter()
            .map(|change| (change.object.key.clone(), change.id))
            .collect(),
        with_objects,
    };
    let mut replies = node.ask(request)?.into_iter();
    changes
        .iter()
        .map(|change| match replies.next() {
            Some(BrowseReply::Details(details)) => Ok(DetailedChange { change, details }),
            _ => Err(no_response()),
        })
        .collect()
}

impl DetailedChange<'_> {
    /// `is_indexed` is false for noise, which has no page of its own.
    pub(crate) fn row(&self, context: &PageContext, is_indexed: bool) -> Markup {
        let DetailedChange { change, details } = self;
        let object = &change.object;
        html! {
            div.change {
                time { (context.change_time(change)) }
                p {
                    span.soft { (object.kind) } " "
                    @if is_indexed { a.name href=(Link::version(change)) { (object.name) } }
                    @else { bdi.name { (object.name) } " " small { (object.namespace) } }
                    " " small {
                        @if change.kind == ChangeKind::Updated && details.field_count > 0 {
                            (counted(details.field_count, "field"))
                        } @else { (verb(change.kind)) }
                        @if details.field_count > details.fields.len() {
                            ", " (details.fields.len()) " shown"
                        }
                    }
                }
                @if let Some(problem) = details.after.problem.as_ref().or(details.before.problem.as_ref()) {
                    p.diff.warn { (sentence(problem)) }
                }
                @if let Some(message) = &details.message { p.diff { (message) } }
                @else if change.kind == ChangeKind::Updated { (diff(&details.fields)) }
            }
        }
    }

    pub(crate) fn markdown(&self, context: &PageContext) -> String {
        let DetailedChange { change, details } = self;
        let object = &change.object;
        let name = format!("{}/{}", object.namespace, object.name);
        let client = change
            .client
            .as_ref()
            .map(|client| format!(" by {}", code(client)));
        let mut text = format!(
            "{}: {} {}{}",
            context.change_time(change),
            code(&format!("{} {}", object.kind, name.trim_start_matches('/'))),
            verb(change.kind),
            client.unwrap_or_default()
        );
        text.extend(
            details
                .fields
                .iter()
                .map(|field| format!("\n  - {}", field_line(field))),
        );
        if details.field_count > details.fields.len() {
            text += &format!("\n  - {} fields in all", details.field_count);
        }
        text
    }
}

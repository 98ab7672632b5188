//! Renders one object: its versions, the difference between two of them, and its YAML.

use crate::error::{Result, UiError};
use crate::index::entries::{IndexedChange, IndexedObject};
use crate::index::history::HistoryIndex;
use crate::source::node::{Node, no_response};
use crate::source::restore_preview::ProposedRestore;
use crate::view::change_list::{self, NO_CLIENT, is_by_tool, verb};
use crate::view::context::PageContext;
use crate::view::layout::{ALL_TIME, Page, caveats, history_footer, is_updating, notices};
use crate::view::link::{Link, version_name};
use crate::view::markdown::{code, copy_button, field_line};
use crate::view::restore_plan::{self, point_before};
use crate::view::widgets::{choices, diff, hidden_inputs, notice, paginate, prose};
use jiff::Timestamp;
use kubernetes_objects::{diff_fields, secrets};
use maud::{Markup, html};
use queries::PointInTime;
use queries::browse::{BrowseReply, BrowseRequest, ChangeKind, FieldExcerpt, ObjectState};
use serde_json::Value;
use text::escape::counted;

const VERSIONS_PER_PAGE: usize = 7;
const FIELDS_PER_PAGE: usize = 100;
const MAX_VALUE_CHARS: usize = 20_000;

#[derive(Clone)]
struct Version {
    label: String,
    object: Option<Value>,
    problem: Option<String>,
}

impl Version {
    fn new(label: String, state: ObjectState) -> Self {
        match state
            .json
            .map(|json| serde_json::from_str(&json))
            .transpose()
        {
            Ok(object) => Version {
                label,
                object,
                problem: state.problem,
            },
            Err(error) => Version {
                label,
                object: None,
                problem: Some(error.to_string()),
            },
        }
    }

    fn read(context: &PageContext, node: &Node, key: &str, at: Option<Timestamp>) -> Result<Self> {
        let label = at.map_or("the newest known state".into(), |at| {
            format!("the state at {}", context.clock(at))
        });
        match node
            .ask(BrowseRequest::State {
                key: key.into(),
                at,
            })
            .map(|mut replies| replies.pop())
        {
            Ok(Some(BrowseReply::State(state))) => Ok(Version::new(label, state)),
            Err(UiError::Query(problem)) => Ok(Version {
                label,
                object: None,
                problem: Some(problem),
            }),
            other => Err(other.err().unwrap_or_else(no_response)),
        }
    }

    /// Returns the versions before and after a change.
    fn around(context: &PageContext, node: &Node, change: &IndexedChange) -> Result<(Self, Self)> {
        let details = change_list::fetch(node, &[change], true)?
            .pop()
            .ok_or_else(no_response)?
            .details;
        let label = format!(
            "revision {}, {}",
            change.id.revision,
            context.change_time(change)
        );
        Ok((
            Version::new(format!("before {label}"), details.before),
            Version::new(label, details.after),
        ))
    }

    fn is_restorable(&self) -> bool {
        self.object
            .as_ref()
            .is_some_and(|object| object.pointer("/metadata/deletionTimestamp").is_none())
    }
}

pub(crate) fn render(context: &PageContext) -> Result<Page> {
    let (link, at) = (&context.link, context.requested_time()?);
    let Some(history) = context.history()? else {
        return Ok(Page::indexing(context, "Object"));
    };
    let (node, index) = (&history.node, history.index());
    let key = link.get("key").unwrap_or_default();
    let object = index.objects.get(key).cloned();
    let is_own = |change: &&IndexedChange| {
        object
            .as_ref()
            .is_some_and(|object| std::sync::Arc::ptr_eq(&change.object, object))
    };
    let versions: Vec<_> = index.changes.iter().rev().filter(is_own).cloned().collect();
    let find = |name| {
        link.get(name)
            .map(|name| {
                versions
                    .iter()
                    .find(|change| version_name(change) == name)
                    .ok_or(())
            })
            .transpose()
    };
    let (Some(object), Ok(a), Ok(b)) = (&object, find("a"), find("b")) else {
        if index.is_loading() {
            return Ok(Page::indexing(context, "Object"));
        }
        return Err(UiError::NotFound(
            "this object or version is not in the change log".into(),
        ));
    };
    // A controller's bookkeeping often follows the change that the user is looking for.
    let b = b
        .or(versions
            .iter()
            .find(|change| change.kind != ChangeKind::Updated || is_by_tool(change))
            .filter(|change| change.kind != ChangeKind::Created))
        .or(versions.first());
    let point = match a {
        Some(a) if index.is_current(a.id) => Some(PointInTime::Revision(a.id.revision)),
        Some(a) => Some(PointInTime::Time(a.at)),
        None => b.and_then(|b| point_before(&index, b)),
    };
    let heading = heading(context, &index, object);
    let (footer, is_partial, has_log) = (
        history_footer(context, &node.name, &index),
        is_updating(context, &index),
        index.period().is_some(),
    );
    drop(index);

    let read = |at| Version::read(context, node, key, at);
    let content = if let Some(b) = b {
        let (mut old, new) = Version::around(context, node, b)?;
        if let Some(a) = a {
            old = Version::around(context, node, a)?.1;
        }
        let tab = link
            .get("yaml")
            .unwrap_or(if new.object.is_some() { "b" } else { "a" });
        let shown = match (at, tab) {
            (None, "a") => old.clone(),
            (None, "b") => new.clone(),
            _ => read(at)?,
        };
        let compared = if link.has("newest") { read(None)? } else { new };
        let link = &link.with("b", version_name(b));
        let tabs = [("A", "a"), ("B", "b"), ("Newest", "newest")].map(|(text, name)| {
            (
                text,
                link.without(&["at"]).with("yaml", name),
                at.is_none() && tab == name,
            )
        });
        let restore = point
            .filter(|_| old.is_restorable())
            .map(|at| ProposedRestore {
                object,
                at,
                time: a.map(|a| a.at).or(b.before),
                overwrite: true,
            });
        html! {
            (timeline(context, node, &versions, a, b)?)
            div.split.compare {
                (comparison(context, link, object, &old, &compared))
                aside.card aria-label="Restore" {
                    header { h2 { "Restore version A" } }
                    @if let Some(restore) = restore {
                        @if versions.first().is_some_and(|newest| newest.id != b.id) {
                            div.body {
                                (notice("This object has changed again since B. Restoring A can \
                                    undo those changes too, so check the preview."))
                            }
                        }
                        @if object.is_namespace() {
                            div.body { (notice("This also reverts every object in the namespace.")) }
                        }
                        (restore_plan::render(context, &restore, link, false))
                    } @else {
                        p.body.soft { "In version A, the object is absent, terminating or unknown. Select another version." }
                    }
                }
                (yaml(context, object, shown, &choices("Version", tabs), has_log))
            }
        }
    } else {
        html! {
            @if has_log { p.answer { "No changes to this object are recorded, apart from any status updates." } }
            (yaml(context, object, read(at)?, &html! {}, has_log))
        }
    };
    Ok(Page {
        title: format!("{} {}", object.kind, object.name),
        body: html! { (heading) (content) },
        footer,
        is_partial,
    })
}

fn heading(context: &PageContext, index: &HistoryIndex, object: &IndexedObject) -> Markup {
    let deletion = (!index.exists(object)).then(|| {
        index
            .deletions
            .iter()
            .rfind(|deletion| deletion.start.object.number == object.number)
    });
    html! {
        header {
            p.soft {
                a href="./objects" { "Objects" } " / "
                @if !object.namespace.is_empty() {
                    a href=(Link::new("/objects").with("q", &object.namespace)) { (object.namespace) } " / "
                }
                (object.resource)
            }
            div.row {
                h1 { bdi { (object.name) } }
                span.tag.soft { (object.kind) }
                @if object.is_secret() {
                    p.end {
                        @if hides_values(context, object) { a href=(context.link.with("reveal", 1)) { "Show Secret values" } }
                        @else { a href=(context.link.without(&["reveal"])) { "Hide Secret values" } }
                    }
                }
            }
        }
        @if let Some(deletion) = deletion {
            (notice(html! {
                "This object no longer exists. "
                @if let Some(deletion) = deletion {
                    "It was deleted " (context.ago(deletion.start.at)) ". "
                    a href=(Link::deletion(&deletion.start)) { "Show the restore plan" } "."
                }
            }))
        }
        (notices(&caveats(context, index, ALL_TIME)))
    }
}

fn hides_values(context: &PageContext, object: &IndexedObject) -> bool {
    object.is_secret() && !context.link.has("reveal")
}

/// `versions` are ordered newest first.
fn timeline(
    context: &PageContext,
    node: &Node,
    versions: &[IndexedChange],
    a: Option<&IndexedChange>,
    b: &IndexedChange,
) -> Result<Markup> {
    let position = versions
        .iter()
        .position(|change| change.id == b.id)
        .unwrap_or_default();
    let a = a.or(versions.get(position + 1));
    let mut link = context.link.with("b", version_name(b));
    if !link.has("page") {
        link = link.with("page", position / VERSIONS_PER_PAGE + 1);
    }
    let (shown, pager) = paginate(versions, VERSIONS_PER_PAGE, &link, "page");
    let shown = change_list::fetch(node, &Vec::from_iter(shown.iter().rev()), false)?;
    Ok(html! {
        section.card {
            header.row {
                h2 { (counted(versions.len(), "change")) }
                small { "● tool or kubectl  ○ other" }
                small.end { "Status updates are not listed" }
            }
            ol.versions {
                @for row in &shown {
                    @let change = row.change;
                    @let pin = (change.id == b.id).then_some("B").or(a.filter(|a| a.id == change.id).map(|_| "A"));
                    li.tool[is_by_tool(change)] data-pin=[pin] {
                        a href=(Link::version(change)) aria-current=[(pin == Some("B")).then_some("true")] {
                            b { time { (context.change_time(change)) } }
                            bdi { (change.client.as_deref().unwrap_or(NO_CLIENT)) }
                            small {
                                @if let (ChangeKind::Updated, Some(first)) = (change.kind, row.details.fields.first()) {
                                    (first.field.trim_start_matches("spec.template.spec."))
                                    @if row.details.field_count > 1 { ", " (row.details.field_count - 1) " more" }
                                } @else { (verb(change.kind)) }
                            }
                        }
                        @if pin.is_none() { a.pin href=(link.with("a", version_name(change))) { "Use as A" } }
                    }
                }
            }
            (pager)
        }
    })
}

fn comparison(
    context: &PageContext,
    link: &Link,
    object: &IndexedObject,
    old: &Version,
    new: &Version,
) -> Markup {
    let changes = old
        .object
        .as_ref()
        .zip(new.object.as_ref())
        .map(|(old, new)| diff_fields(old, new));
    let excerpts = |hides_values| {
        FieldExcerpt::from_changes(
            changes.clone().unwrap_or_default(),
            hides_values,
            MAX_VALUE_CHARS,
        )
    };
    let fields = excerpts(hides_values(context, object));
    let problems = Vec::from_iter(old.problem.iter().chain(&new.problem).cloned());
    let heading = match (&old.object, &new.object) {
        (Some(_), Some(_)) => format!("{} changed", counted(fields.len(), "field")),
        _ if !problems.is_empty() => "The difference is unknown".into(),
        (None, Some(_)) => "The object was created".into(),
        (Some(_), None) => "The object was deleted".into(),
        (None, None) => "The object exists in neither version".into(),
    };
    let (rows, pager) = paginate(&fields, FIELDS_PER_PAGE, link, "fields");
    let period = format!(
        "From A ({}) to {}",
        old.label,
        if link.has("newest") {
            new.label.clone()
        } else {
            format!("B ({})", new.label)
        }
    );
    let targets = [
        ("A to B", link.without(&["newest"]), !link.has("newest")),
        ("A to newest", link.with("newest", 1), link.has("newest")),
    ];
    // A report never contains the values of a Secret, even if the page shows them.
    let lines = excerpts(object.is_secret())
        .into_iter()
        .map(|field| field_line(&field));
    let title = format!(
        "{}: {heading}",
        code(&format!(
            "{} {}/{}",
            object.kind, object.namespace, object.name
        ))
    );
    let copy = copy_button(context, &title, [period.clone()].into_iter().chain(lines));
    html! {
        section.card {
            header.row { h2 { (heading) } div.row.end { (choices("Compare", targets)) (copy) } }
            div.body { small { (period) } (notices(&problems)) (diff(rows)) }
            (pager)
        }
    }
}

fn yaml(
    context: &PageContext,
    object: &IndexedObject,
    version: Version,
    tabs: &Markup,
    has_log: bool,
) -> Markup {
    let text = version.object.map(|mut content| {
        if let Some(metadata) = content.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        if hides_values(context, object) {
            secrets::hide_values("", &mut content);
        }
        serde_saphyr::to_string(&content).unwrap_or_else(|_| format!("{content:#}"))
    });
    let at = context
        .requested_time()
        .ok()
        .flatten()
        .map(|at| context.format(at, "%F %T"));
    html! {
        section.card {
            header.row {
                h2 { "YAML" } small { (version.label) }
                form.row.end action="./object" {
                    (tabs)
                    @if has_log {
                        (hidden_inputs(&context.link.without(&["at"])))
                        label.soft for="at" { "At" }
                        input #at name="at" value=[at] placeholder="yesterday 22:00";
                        button { "Show" }
                    }
                }
            }
            @if let Some(problem) = &version.problem { div.body { (notice(prose(problem))) } }
            @if let Some(text) = text {
                pre.yaml tabindex="0" role="group" aria-label="YAML" {
                    code {
                        @for line in text.split_inclusive('\n') {
                            @let end = line.find(": ").or(line.find(":\n")).map_or(0, |colon| colon + 1);
                            @let (name, value) = line.split_at(end);
                            @if end > 0 { i { (name) } }
                            (value)
                        }
                    }
                }
            } @else if version.problem.is_none() { p.body.soft { "The object did not exist at that time." } }
        }
    }
}

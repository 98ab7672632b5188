//! Renders the small elements from which pages are built.

use super::link::Link;
use maud::{Markup, Render, html};
use queries::browse::FieldExcerpt;
use text::shell::ShellCommand;

pub(crate) const PAGE_SIZE: usize = 50;

/// A state. Each has its own shape, so that color is never the only cue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Good,
    Warning,
    Bad,
    Unknown,
}

impl Tone {
    pub(crate) fn label(self, text: impl Render) -> Markup {
        const CIRCLE: &str = "M1.5 8a6.5 6.5 0 1 0 13 0a6.5 6.5 0 1 0-13 0";
        let (class, outline, mark) = match self {
            Tone::Good => ("ok", CIRCLE, "M5.2 8.2l2 2 3.6-4.2"),
            Tone::Warning => ("warn", "M8 2 1.3 13.8h13.4z", "M8 6.5v3.2m0 2v.1"),
            Tone::Bad => (
                "bad",
                "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3z",
                "M6 6l4 4m0-4-4 4",
            ),
            Tone::Unknown => ("soft", CIRCLE, "M6.2 6.4a1.8 1.8 0 1 1 1.8 1.9v.7m0 2.2v.1"),
        };
        html! {
            b class=(class) {
                svg.i viewBox="0 0 16 16" aria-hidden="true" { path d={ (outline) (mark) } {} }
                " " (text)
            }
        }
    }
}

/// Turns a message that was written for a terminal into a sentence. It gets no period if it may end
/// with a command.
pub(crate) fn sentence(message: &str) -> String {
    let message = message.trim_start_matches("warning: ");
    let first_word = message.split(' ').next().unwrap_or_default();
    let is_name = first_word == "etcd" || !first_word.bytes().all(|byte| byte.is_ascii_lowercase());
    let mut text = message.to_string();
    if let Some(first) = text.get_mut(..1).filter(|_| !is_name) {
        first.make_ascii_uppercase();
    }
    if !text.ends_with('.') && !text.contains("kubectl") {
        text.push('.');
    }
    text
}

/// Renders a message, with its backtick-quoted parts as code.
pub(crate) fn prose(message: &str) -> Markup {
    html! {
        @for (position, part) in sentence(message).split('`').enumerate() {
            @if position % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

pub(crate) fn notice(content: impl Render) -> Markup {
    html! { p.notice { (Tone::Warning.label(html! { span.sr { "Warning:" } })) " " (content) } }
}

pub(crate) fn empty(heading: &str, explanation: impl Render) -> Markup {
    html! { section.card { div.body.empty { h2 { (heading) } p.soft { (explanation) } } } }
}

/// Renders a placeholder. Without the script, the user follows the link.
pub(crate) fn loading(what: &str, link: &Link) -> Markup {
    html! { p.loading role="status" { (what) "… " a.no-script href=(link) { "Show the result" } } }
}

pub(crate) fn command(command: &ShellCommand, is_main: bool) -> Markup {
    let text = command.to_string();
    html! {
        div.cmd.main[is_main] {
            code {
                // A line must not break inside a flag.
                @for (position, word) in text.split(' ').enumerate() {
                    @if position > 0 { " " }
                    span { (word) }
                }
            }
            button type="button" data-copy=(text) aria-label="Copy command" { "Copy" }
        }
    }
}

/// Renders links of which one is selected.
pub(crate) fn choices(
    label: &str,
    choices: impl IntoIterator<Item = (&'static str, Link, bool)>,
) -> Markup {
    html! {
        div.seg role="group" aria-label=(label) {
            @for (text, link, is_selected) in choices {
                a href=(link) aria-current=[is_selected.then_some("true")] { (text) }
            }
        }
    }
}

/// Makes a form keep the parameters of `link`.
pub(crate) fn hidden_inputs(link: &Link) -> Markup {
    html! { @for (name, value) in link.params() { input type="hidden" name=(name) value=(value); } }
}

/// Lets an image name or a URL wrap after a slash, instead of in the middle of a version number.
fn wrappable(value: &str) -> Markup {
    html! { @for part in value.split_inclusive('/') { (part) @if part.ends_with('/') { wbr; } } }
}

pub(crate) fn diff(fields: &[FieldExcerpt]) -> Markup {
    html! {
        dl.diff {
            @for FieldExcerpt { field, from, to } in fields {
                @let path = field.trim_start_matches("spec.template.spec.");
                div.long[from.iter().chain(to).any(|value| value.len() > 80)] {
                    dt title=(field) { @if path != field { "…" } b { (path) } }
                    dd { @if let Some(from) = from { del { (wrappable(from)) } } @else { small { "not set" } } }
                    dd { @if let Some(to) = to { ins { (wrappable(to)) } } @else { small { "removed" } } }
                }
            }
        }
    }
}

/// Returns the items on the page that the parameter `name` selects, and links to its neighbors.
pub(crate) fn paginate<'i, T>(
    items: &'i [T],
    size: usize,
    link: &Link,
    name: &str,
) -> (&'i [T], Markup) {
    let last = items.len().div_ceil(size).max(1);
    let page = link
        .get(name)
        .and_then(|page| page.parse().ok())
        .unwrap_or(1usize)
        .clamp(1, last);
    let links = html! {
        @if last > 1 {
            p.pager.row {
                small { "Page " (page) " of " (last) }
                @if page > 1 { a rel="prev" href=(link.with(name, page - 1)) { "Previous" } }
                @if page < last { a rel="next" href=(link.with(name, page + 1)) { "Next" } }
            }
        }
    };
    (items.chunks(size).nth(page - 1).unwrap_or_default(), links)
}

//! Renders the frame around every page, and the states that any page can be in.

use super::context::PageContext;
use super::widgets::{Tone, empty, loading, notice, prose};
use crate::error::UiError;
use crate::index::history::HistoryIndex;
use jiff::Timestamp;
use maud::{DOCTYPE, Markup, html};
use queries::browse::SyncResult;

const SECTIONS: [(&str, &str); 4] = [
    ("/", "Overview"),
    ("/changes", "Changes"),
    ("/objects", "Objects"),
    ("/deleted", "Deleted"),
];
const MAX_GAPS: usize = 3;

#[derive(Default)]
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) body: Markup,
    /// Where the data comes from.
    pub(crate) footer: String,
    /// Whether the script reloads the page shortly, because its data is still being indexed.
    pub(crate) is_partial: bool,
}

impl Page {
    pub(crate) fn indexing(context: &PageContext, title: &str) -> Self {
        let body = html! {
            h1 { (title) }
            div.card { div.body.empty { (loading("Reading the names of all objects", &context.link)) } }
        };
        Page {
            title: title.into(),
            body,
            is_partial: true,
            ..Page::default()
        }
    }

    pub(crate) fn without_change_log(title: &str) -> Self {
        let explanation = html! {
            "A backup or snapshot captures a single point in time. Changes are recorded while a "
            "backup server is running, starting with its first backup. You can still "
            a href="./objects" { "browse the objects" } "."
        };
        let body = html! { h1 { (title) } (empty("This source has no change log", explanation)) };
        Page {
            title: title.into(),
            body,
            ..Page::default()
        }
    }

    pub(crate) fn failed(context: &PageContext, error: &UiError) -> Self {
        let title = match error {
            UiError::Forbidden(_) => "History requires the pods/exec permission",
            UiError::Unreachable(_) => "Cannot reach a backup server",
            UiError::Query(_) => "Cannot read the history",
            UiError::InvalidInput(_) => "Invalid time",
            UiError::NotFound(_) => "Not found",
        };
        let advice = match error {
            UiError::Forbidden(_) => html! {
                "The history is read from the backup servers' pods. In their namespace, you need "
                "permission to get and create " code { "pods/exec" } ", and to list pods and "
                "DaemonSets. You also need to list NodeBackups. Exec access exposes all Secrets. The "
                a href="./" { "overview" } " works without it."
            },
            UiError::Unreachable(_) => html! {
                a href=(context.link) { "Try again" } ", or check the " a href="./" { "overview" }
                ". If the API server is down, run " code { "etcd-lifeboat ui" }
                " on a control-plane node."
            },
            UiError::Query(_) => html! { a href=(context.link) { "Try again" } },
            UiError::InvalidInput(_) => {
                html! { a href=(context.link.without(&["at"])) { "Go back" } }
            }
            UiError::NotFound(_) => html! { a href="./objects" { "Search all objects" } },
        };
        let body = html! {
            header.verdict { h1 { (Tone::Bad.label("")) (title) } }
            div.card { div.body { p { (prose(&error.to_string())) } p.soft { (advice) } } }
        };
        Page {
            title: title.into(),
            body,
            ..Page::default()
        }
    }

    pub(crate) fn into_html(self, context: &PageContext) -> String {
        let name = &context.source.target.name;
        let section = match context.link.path() {
            "/object" => "/objects",
            path => path,
        };
        let body = html! {
            a.skip href="#main" { "Skip to content" }
            header.top.row {
                div.brand.row {
                    img src="./assets/icon.svg" alt="" width="22" height="22";
                    b { "etcd-lifeboat" } span.soft { "/" } bdi.target title=(name) { (name) }
                    span.tag.soft { "Read-only" }
                }
                nav aria-label="Main" {
                    @for (path, text) in SECTIONS {
                        a href={ "." (path) } aria-current=[(path == section).then_some("page")] { (text) }
                    }
                }
                form.end role="search" action="./objects" {
                    input #search type="search" name="q" aria-label="Search objects"
                        placeholder="Search objects, including deleted";
                }
            }
            main #main data-partial[self.is_partial] {
                (self.body)
                footer { (self.footer) " Times are in " (context.now.strftime("%Z (UTC%:z)")) "." }
            }
            div #announcer .sr role="status" {}
        };
        document(&format!("{} · {name}", self.title), &body)
    }
}

fn document(title: &str, body: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                title { (title) " · etcd-lifeboat" }
                link rel="icon" href="./assets/icon.svg";
                link rel="stylesheet" href="./assets/lifeboat.css";
                script type="module" src="./assets/lifeboat.js" {}
            }
            body { (body) }
        }
    };
    // The templates escape markup. Control characters and direction marks are made visible here, so
    // that no page can forget to.
    Vec::from_iter(page.into_string().split('\t').map(text::escape::printable)).join("\t")
}

pub(crate) fn sign_in_page() -> String {
    let body = html! {
        main {
            h1 { "Sign in from your terminal" }
            p.answer {
                "Open the most recent link in the terminal in which you started the UI. Each link "
                "works only once."
            }
        }
    };
    document("Sign in", &body)
}

pub(crate) fn history_footer(context: &PageContext, node: &str, index: &HistoryIndex) -> String {
    let Some((since, until)) = index.period() else {
        return "This source has no change log.".into();
    };
    let owner = if node.is_empty() {
        String::new()
    } else {
        format!(" of {node}")
    };
    format!(
        "Change log{owner}, from {} to {}. Reload for newer changes. “By” marks a change whose \
         exact time is not recorded.",
        context.clock(since),
        context.clock(until)
    )
}

pub(crate) fn is_updating(context: &PageContext, index: &HistoryIndex) -> bool {
    index.is_loading() || index.is_outdated(context.now.timestamp())
}

/// Returns the reasons why changes in a period may be missing from the index.
pub(crate) fn caveats(
    context: &PageContext,
    index: &HistoryIndex,
    (from, to): (Timestamp, Timestamp),
) -> Vec<String> {
    let mut caveats = Vec::from_iter(index.warnings.iter().cloned());
    let Some((_, until)) = index.period() else {
        return caveats;
    };
    if let Some(span) = index
        .missing(&index.summary.spans)
        .filter(|span| span.until >= from)
    {
        let reason = if index.is_full() {
            "the index is full; use the history command"
        } else {
            "they are still being indexed"
        };
        caveats.push(format!(
            "changes before {} are not shown because {reason}",
            context.clock(span.until)
        ));
    }
    match &index.sync {
        Some(SyncResult::Failed(problem)) if to > until => caveats.push(format!(
            "changes after {} are missing: {problem}",
            context.clock(until)
        )),
        _ if index.is_outdated(context.now.timestamp()) => caveats.push(format!(
            "changes after {} are still being read",
            context.clock(until)
        )),
        _ => {}
    }
    let gaps: Vec<_> = index
        .gaps()
        .filter(|gap| gap.to >= from && gap.from <= to)
        .collect();
    for gap in gaps.iter().rev().take(MAX_GAPS) {
        let period = format!(
            "between {} and {}",
            context.clock(gap.from),
            context.clock(gap.to)
        );
        caveats.push(if gap.is_restore {
            format!("etcd was reset or restored {period}; earlier changes may have been undone")
        } else {
            format!("changes {period} are missing from this node's change log")
        });
    }
    if gaps.len() > MAX_GAPS {
        caveats.push(format!(
            "the change log has {} gaps in this period",
            gaps.len()
        ));
    }
    caveats
}

pub(crate) fn notices(messages: &[String]) -> Markup {
    html! { @for message in messages { (notice(prose(message))) } }
}

pub(crate) const ALL_TIME: (Timestamp, Timestamp) = (Timestamp::MIN, Timestamp::MAX);

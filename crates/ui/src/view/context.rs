//! Gives a page its request, its data source and the user's time zone.

use super::link::Link;
use crate::error::{Result, UiError};
use crate::source::indexer::NodeHistory;
use crate::source::restore_preview::{ProposedRestore, RestorePreview};
use crate::source::shared::Source;
use crate::source::target::UiBackend;
use jiff::{Timestamp, Zoned};
use policy::time_parser::parse_time;
use queries::browse::RecordedChange;
use text::display::format_duration;

use std::sync::Arc;
use text::shell::ShellCommand;
use tokio::sync::oneshot;

pub(crate) struct PageContext {
    pub(crate) source: Arc<Source>,
    pub(crate) link: Link,
    pub(crate) now: Zoned,
    /// Whether to wait for the slow parts of the page instead of rendering placeholders.
    pub(crate) waits: bool,
    pub(crate) is_reload: bool,
    /// Closed when the browser stops waiting for the response.
    browser: oneshot::Sender<()>,
}

impl PageContext {
    pub(crate) fn new(
        source: Arc<Source>,
        link: Link,
        is_reload: bool,
        browser: oneshot::Sender<()>,
    ) -> Self {
        PageContext {
            source,
            waits: link.has("wait"),
            link: link.without(&["wait", "token"]),
            now: Zoned::now(),
            is_reload,
            browser,
        }
    }

    pub(crate) fn history(&self) -> Result<Option<Arc<NodeHistory>>> {
        self.source.indexer.history(self.is_reload)
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.source.target.backend.client().is_some()
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.browser.is_closed()
    }

    pub(crate) fn preview(&self, restore: &ProposedRestore<'_>) -> Option<RestorePreview> {
        self.waits
            .then(|| self.source.preview(restore, || self.is_abandoned()))?
    }

    /// Makes a history or restore command read the same data as this UI.
    pub(crate) fn for_target(&self, command: ShellCommand) -> ShellCommand {
        let command = command.append(self.source.target.flags.clone());
        match &self.source.target.backend {
            UiBackend::Cluster { node, .. } => command.options("--node", node),
            _ => command,
        }
    }

    /// Returns the time in the `at` parameter.
    pub(crate) fn requested_time(&self) -> Result<Option<Timestamp>> {
        let parse = |text| {
            parse_time(text, &self.now).map_err(|error| UiError::InvalidInput(error.to_string()))
        };
        self.link.get("at").map(parse).transpose()
    }

    /// Rewrites a time such as `1h`, so that the URL still means the same tomorrow.
    pub(crate) fn link_with_absolute_time(&self) -> Option<Link> {
        let absolute = shift(self.requested_time().ok()??, 0).to_string();
        (self.link.get("at") != Some(&absolute)).then(|| self.link.with("at", absolute))
    }

    pub(crate) fn format(&self, time: Timestamp, format: &str) -> String {
        time.to_zoned(self.now.time_zone().clone())
            .strftime(format)
            .to_string()
    }

    /// Formats a time, with its date unless it is today.
    pub(crate) fn clock(&self, time: Timestamp) -> String {
        let date = time.to_zoned(self.now.time_zone().clone()).date();
        self.format(
            time,
            if date == self.now.date() {
                "%T"
            } else if date.year() == self.now.year() {
                "%b %-d, %T"
            } else {
                "%F %T"
            },
        )
    }

    pub(crate) fn change_time(&self, change: &RecordedChange) -> String {
        format!(
            "{}{}",
            if change.is_exact { "" } else { "by " },
            self.clock(change.at)
        )
    }

    pub(crate) fn ago(&self, time: Timestamp) -> String {
        format!(
            "{} ago",
            format_duration(self.now.timestamp().duration_since(time).as_secs())
        )
    }
}

/// Adds seconds to a time, and truncates it to the second.
pub(crate) fn shift(time: Timestamp, seconds: i64) -> Timestamp {
    Timestamp::from_second(time.as_second().saturating_add(seconds)).unwrap_or(time)
}

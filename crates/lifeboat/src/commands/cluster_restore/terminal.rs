//! Implements the terminal output and prompts of `cluster-restore` and `space`.

use crate::cli::output::{self, one_line, table};
use crate::cli::progress_bar::TerminalProgress;
use crate::cli::prompt::{Confirmation, choose, report_step};
use disk::progress::ProgressMonitor;
use kubernetes_objects::{PostRestoreConcern, VolumeAttachment};
use recovery::{Console, ConsoleMessage, NotConfirmed};
use restore::recovery_options::ranking::{RecoveryOption, best_recovery_option};

const MAX_LISTED_ATTACHMENTS: usize = 20;

pub(crate) struct TerminalConsole {
    pub(crate) confirmation: Confirmation,
    /// Prints plans and results. Lets a command keep standard output free for scripts.
    pub(crate) print: fn(&str),
}

impl Console for TerminalConsole {
    fn show(&self, message: ConsoleMessage<'_>) {
        match message {
            ConsoleMessage::Step(text) => report_step(text),
            ConsoleMessage::Warning(text) => report_step(&format!("warning: {text}")),
            ConsoleMessage::Reason(text) => output::note(text),
            ConsoleMessage::Result(text) => (self.print)(text),
            ConsoleMessage::Plan(rows) => (self.print)(&table(["PLAN", ""], rows.iter().cloned())),
            ConsoleMessage::Options(all) => (self.print)(&options_table(all)),
            ConsoleMessage::Concerns(all) => (self.print)(&format_concerns(all)),
            ConsoleMessage::Attachments(all) => (self.print)(&format_attachments(all)),
        }
    }

    fn confirm(&self, member: &str, message: &str) -> Result<(), NotConfirmed> {
        let result = self.confirmation.confirm_member(member, message);
        result.map_err(|error| NotConfirmed(output::with_causes(&error)))
    }

    fn choose<'o>(
        &self,
        question: &str,
        options: &[(&'o str, String)],
    ) -> Result<&'o str, NotConfirmed> {
        choose(question, options).map_err(|error| NotConfirmed(output::with_causes(&error)))
    }

    fn progress(&self) -> Box<dyn ProgressMonitor + Send + Sync> {
        Box::new(TerminalProgress::new())
    }
}

/// Formats the recovery options and a blank line, or nothing if there are none.
pub(crate) fn options_table(all: &[RecoveryOption]) -> String {
    if all.is_empty() {
        return String::new();
    }
    let best = best_recovery_option(all);
    let rows = all.iter().map(|option| {
        let mark = if Some(option) == best { " (best)" } else { "" };
        [
            format!("{}{mark}", option.source),
            option.recovery_point(),
            one_line(&option.verdict.to_string()),
        ]
    });
    table(["RECOVERY OPTION", "RECOVERY POINT", "STATUS"], rows) + "\n"
}

pub(super) fn format_attachments(all: &[VolumeAttachment]) -> String {
    let rows = all.iter().take(MAX_LISTED_ATTACHMENTS).map(|attachment| {
        [
            one_line(&attachment.node),
            one_line(attachment.volume.as_deref().unwrap_or("(inline volume)")),
            one_line(&attachment.name),
        ]
    });
    let more = match all.len().saturating_sub(MAX_LISTED_ATTACHMENTS) {
        0 => String::new(),
        more => format!("and {more} more\n"),
    };
    format!(
        "\nThe following volumes are still marked as attached to nodes that were lost or fenced \
         with --stand-down. Pods that use these volumes may be unable to start on other \
         nodes.\n{}{more}If a node is permanently gone, run `kubectl delete node NODE` to release \
         its volumes. If a VolumeAttachment still exists after 10 minutes, remove it with \
         `kubectl delete volumeattachment ATTACHMENT`.\n",
        table(["NODE", "VOLUME", "ATTACHMENT"], rows)
    )
}

pub(super) fn format_concerns(concerns: &[PostRestoreConcern]) -> String {
    let mut text = String::new();
    for concern in concerns {
        text += &match concern.reason.split_once(". ") {
            Some((headline, detail)) => format!("\n{headline} ({}). {detail}.\n", concern.count),
            None => format!("\n{} ({}).\n", concern.reason, concern.count),
        };
        for name in &concern.names {
            text += &format!("  {}\n", one_line(name));
        }
        let more = concern.count.saturating_sub(concern.names.len() as u64);
        if more > 0 && !concern.names.is_empty() {
            text += &format!("  and {more} more\n");
        }
    }
    text
}

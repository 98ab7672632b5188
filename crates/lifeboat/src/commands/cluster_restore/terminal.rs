//! Implements the terminal output and prompts of `cluster-restore` and `space`.

use crate::cli::ask::{Consent, choose, report_step};
use crate::cli::output::{self, one_line, table};
use crate::cli::progress_bar::Bar;
use disk::progress::Monitor;
use kubernetes_objects::{Concern, VolumeAttachment};
use recovery::{Console, NotConfirmed, Shown};
use restore::options::ranking::{RecoveryOption, best};

const MAX_ATTACHMENTS: usize = 20;

pub(crate) struct Terminal {
    pub(crate) consent: Consent,
    /// Prints plans and results. Lets a command keep standard output free for scripts.
    pub(crate) print: fn(&str),
}

impl Console for Terminal {
    fn show(&self, what: Shown<'_>) {
        match what {
            Shown::Step(text) => report_step(text),
            Shown::Reason(text) => output::note(text),
            Shown::Result(text) => (self.print)(text),
            Shown::Plan(rows) => (self.print)(&table(["PLAN", ""], rows.iter().cloned())),
            Shown::Options(all) => (self.print)(&options_table(all)),
            Shown::Concerns(all) => (self.print)(&concerns(all)),
            Shown::Attachments(all) => (self.print)(&attachments(all)),
        }
    }

    fn confirm(&self, member: &str, what: &str) -> Result<(), NotConfirmed> {
        let asked = self.consent.ask(member, what);
        asked.map_err(|error| NotConfirmed(output::with_causes(&error)))
    }

    fn choose<'o>(
        &self,
        question: &str,
        options: &[(&'o str, String)],
    ) -> Result<&'o str, NotConfirmed> {
        choose(question, options).map_err(|error| NotConfirmed(output::with_causes(&error)))
    }

    fn progress(&self) -> Box<dyn Monitor + Send + Sync> {
        Box::new(Bar::new())
    }
}

/// Formats the recovery options and a blank line, or nothing if there are none.
pub(crate) fn options_table(all: &[RecoveryOption]) -> String {
    if all.is_empty() {
        return String::new();
    }
    let best = best(all);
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

fn attachments(all: &[VolumeAttachment]) -> String {
    let rows = all.iter().take(MAX_ATTACHMENTS).map(|one| {
        [
            one_line(&one.node),
            one_line(one.volume.as_deref().unwrap_or("(inline volume)")),
            one_line(&one.name),
        ]
    });
    let more = match all.len().saturating_sub(MAX_ATTACHMENTS) {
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

fn concerns(all: &[Concern]) -> String {
    let mut text = String::new();
    for concern in all {
        text += &match concern.reason.split_once(". ") {
            Some((what, why)) => format!("\n{what} ({}). {why}.\n", concern.count),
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

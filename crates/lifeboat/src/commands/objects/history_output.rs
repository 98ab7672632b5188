//! Prints object changes as a table, a patch or JSON.

use super::object_output::stream;
use crate::cli::exit_code;
use crate::cli::output::{self, JsonArray};
use queries::ResultLineSink;
use queries::result_line::{ObjectChangeEvent, ResultLine, display_name};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use text::display::format_local;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum HistoryFormat {
    /// Human-readable table
    Table,
    /// Machine-readable JSON
    Json,
    /// The format in which `kubectl lifeboat` reads results from a node.
    #[value(hide = true)]
    Lines,
}

/// Longer table cells are truncated.
const MAX_CELL_CHARS: usize = 200;
const MAX_REASONS: usize = 5;
/// Rows are printed in batches of this size so that their columns align.
const ROWS_PER_BATCH: usize = 2000;

/// Prints the changes that a query finds, and returns the exit code.
pub(super) fn print<E: Into<anyhow::Error>>(
    format: HistoryFormat,
    with_values: bool,
    query: impl FnOnce(ResultLineSink<'_>) -> Result<(), E>,
) -> anyhow::Result<u8> {
    let mut printer = LogPrinter {
        format,
        with_values,
        array: JsonArray::default(),
        has_printed: false,
        rows: Vec::new(),
        reasons: BTreeSet::new(),
        coverage: String::new(),
    };
    stream(query, |line| {
        printer.print_line(line).map(ControlFlow::Continue)
    })?;
    Ok(printer.finish())
}

/// Prints results as they arrive, because a large cluster's changes do not fit in memory.
struct LogPrinter {
    format: HistoryFormat,
    with_values: bool,
    array: JsonArray,
    has_printed: bool,
    rows: Vec<[String; 4]>,
    /// The few distinct reasons why changes are unreadable, such as a missing key.
    reasons: BTreeSet<String>,
    coverage: String,
}

impl LogPrinter {
    fn print_line(&mut self, line: ResultLine) -> anyhow::Result<()> {
        match self.format {
            HistoryFormat::Json => {
                let item = output::json(&line)?.trim_end().replace('\n', "\n  ");
                self.array.print(item);
            }
            HistoryFormat::Lines => output::print(&(serde_json::to_string(&line)? + "\n")),
            HistoryFormat::Table => self.show(&line),
        }
        Ok(())
    }

    fn show(&mut self, line: &ResultLine) {
        if let ResultLine::Event(event) = line {
            self.reasons.extend(event.reason.clone());
            if self.reasons.len() > MAX_REASONS {
                self.reasons.pop_last();
            }
        }
        self.coverage = format_coverage(line);
        if self.with_values {
            output::print(&format_patch(line));
            return;
        }
        self.rows.extend(row(line));
        if self.rows.len() >= ROWS_PER_BATCH {
            self.print_rows();
        }
    }

    fn print_rows(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        output::print(&output::table(["TIME", "BY", "OBJECT", "CHANGE"], rows));
        self.has_printed = true;
    }

    fn finish(mut self) -> u8 {
        match self.format {
            HistoryFormat::Json => self.array.finish(),
            HistoryFormat::Lines => {}
            HistoryFormat::Table => {
                if !self.rows.is_empty() {
                    self.print_rows();
                } else if !self.has_printed && !self.with_values {
                    output::print("No changes found. Check the name and namespace.\n");
                }
                for reason in &self.reasons {
                    output::print(&format!(
                        "Some changes could not be read: {}\n",
                        output::one_line(reason)
                    ));
                }
                output::print(&self.coverage);
            }
        }
        exit_code::SUCCESS
    }
}

fn format_time(event: &ObjectChangeEvent) -> String {
    match event.at {
        Some(at) if event.is_exact => format_local(at),
        Some(at) => format!("before {}", format_local(at)),
        None => "?".into(),
    }
}

/// Returns display text for an event's `what`, whose values are part of the JSON and `lines` formats.
fn describe_change(event: &ObjectChangeEvent) -> &str {
    match event.what.as_str() {
        "changed, and is unreadable" => "changed (unreadable)",
        "changed, from an unknown state" => "changed (previous state unknown)",
        description => description,
    }
}

fn row(line: &ResultLine) -> Option<[String; 4]> {
    match line {
        ResultLine::Event(event) => {
            let fields: Vec<_> = event
                .fields
                .iter()
                .map(|change| change.field.as_str())
                .collect();
            let description = if fields.is_empty() {
                describe_change(event).to_string()
            } else {
                fields.join(", ")
            };
            Some([
                format_time(event),
                output::or_dash(event.by.as_ref()),
                output::one_line(&display_name(&event.name)),
                output::one_line(&output::truncate(&description, MAX_CELL_CHARS)),
            ])
        }
        ResultLine::Gap { from, to, ended } => Some([
            format_local(*to),
            "-".into(),
            "-".into(),
            match ended {
                Some(incarnation) => describe_reset(incarnation),
                None => format!(
                    "gap in the change log: changes from {} to {} were not recorded",
                    format_local(*from),
                    format_local(*to)
                ),
            },
        ]),
        _ => None,
    }
}

fn describe_reset(incarnation: &str) -> String {
    format!(
        "etcd was reset or restored (earlier history: {})",
        output::one_line(incarnation)
    )
}

/// Formats the footer that states which time range is covered.
fn format_coverage(line: &ResultLine) -> String {
    match line {
        ResultLine::Reach { since, until, .. } if since > until => format!(
            "The change log ends at {}, before the requested period\n",
            format_local(*until)
        ),
        ResultLine::Reach {
            since,
            until,
            left_out,
        } => {
            let (since, until) = (format_local(*since), format_local(*until));
            match left_out {
                0 => format!("Showing all changes from {since} to {until}\n"),
                more => format!(
                    "Showing the most recent changes up to {until} ({more} more not shown). \
                     Increase --limit to see changes as far back as {since}\n"
                ),
            }
        }
        _ => String::new(),
    }
}

fn format_patch(line: &ResultLine) -> String {
    let mut text = String::new();
    match line {
        ResultLine::Event(event) => {
            let name = output::one_line(&display_name(&event.name));
            let description = output::one_line(describe_change(event));
            text += &format!(
                "{}  {}  {name}  {description}\n",
                format_time(event),
                output::or_dash(event.by.as_ref())
            );
            for change in &event.fields {
                text += &format!("  {}\n", output::one_line(&change.field));
                for (sign, value) in [("-", &change.from), ("+", &change.to)] {
                    text += &format_patch_value(sign, value.as_ref());
                }
            }
            text.push('\n');
        }
        ResultLine::Gap { from, to, ended } => {
            let (from, to) = (format_local(*from), format_local(*to));
            text += &match ended {
                Some(incarnation) => format!("{to}  {}\n\n", describe_reset(incarnation)),
                None => format!(
                    "Gap in the change log: changes from {from} to {to} were not recorded\n\n"
                ),
            };
        }
        _ => {}
    }
    text
}

fn format_patch_value(sign: &str, value: Option<&Value>) -> String {
    let text = match value {
        None => return String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(value) => serde_json::to_string(value).unwrap_or_default(),
    };
    let lines = text
        .lines()
        .map(|line| format!("    {sign} {}\n", output::one_line(line)));
    if text.is_empty() {
        format!("    {sign} \"\"\n")
    } else {
        lines.collect()
    }
}

//! Prints object changes as a table, a patch or JSON.

use super::print::stream;
use crate::cli::exit_code;
use crate::cli::output;
use queries::Sink;
use queries::line::{Event, Line, display_name};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use text::time::local;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable table
    Table,
    /// Machine-readable JSON
    Json,
    /// The format in which `kubectl lifeboat` reads results from a node.
    #[value(hide = true)]
    Lines,
}

/// Longer table cells are truncated.
const MAX_SHOWN: usize = 200;
const MAX_REASONS: usize = 5;
/// Rows are printed in batches of this size so that their columns align.
const MAX_ROWS: usize = 2000;

/// Prints the changes that a query finds, and returns the exit code.
pub(super) fn print<E: Into<anyhow::Error>>(
    format: LogFormat,
    with_values: bool,
    query: impl FnOnce(Sink<'_>) -> Result<(), E>,
) -> anyhow::Result<u8> {
    let mut printer = LogPrinter::new(format, with_values);
    stream(query, |line| printer.take(line).map(ControlFlow::Continue))?;
    Ok(printer.finish())
}

/// Prints results as they arrive, because a large cluster's changes do not fit in memory.
struct LogPrinter {
    format: LogFormat,
    with_values: bool,
    has_printed: bool,
    rows: Vec<[String; 4]>,
    /// The few distinct reasons why changes are unreadable, such as a missing key.
    reasons: BTreeSet<String>,
    reach: String,
}

impl LogPrinter {
    fn new(format: LogFormat, with_values: bool) -> Self {
        LogPrinter {
            format,
            with_values,
            has_printed: false,
            rows: Vec::new(),
            reasons: BTreeSet::new(),
            reach: String::new(),
        }
    }

    fn take(&mut self, line: Line) -> anyhow::Result<()> {
        match self.format {
            LogFormat::Json => {
                let before = if self.has_printed { ',' } else { '[' };
                let item = output::json(&line)?.trim_end().replace('\n', "\n  ");
                output::print(&format!("{before}\n  {item}"));
                self.has_printed = true;
            }
            LogFormat::Lines => output::print(&(serde_json::to_string(&line)? + "\n")),
            LogFormat::Table => self.show(&line),
        }
        Ok(())
    }

    fn show(&mut self, line: &Line) {
        if let Line::Event(event) = line {
            self.reasons.extend(event.reason.clone());
            if self.reasons.len() > MAX_REASONS {
                self.reasons.pop_last();
            }
        }
        self.reach = reach(line);
        if self.with_values {
            output::print(&with_all_values(line));
            return;
        }
        self.rows.extend(row(line));
        if self.rows.len() >= MAX_ROWS {
            self.print_rows();
        }
    }

    fn print_rows(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        output::print(&output::table(["TIME", "BY", "OBJECT", "CHANGE"], rows));
        self.has_printed = true;
    }

    /// Flushes the remaining output and returns the exit code.
    fn finish(mut self) -> u8 {
        match self.format {
            LogFormat::Json if self.has_printed => output::print("\n]\n"),
            LogFormat::Json => output::print("[]\n"),
            LogFormat::Lines => {}
            LogFormat::Table => {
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
                output::print(&self.reach);
            }
        }
        exit_code::DONE
    }
}

fn time_of(event: &Event) -> String {
    match event.at {
        Some(at) if event.is_exact => local(at),
        Some(at) => format!("before {}", local(at)),
        None => "?".into(),
    }
}

/// Returns display text for [`Event::what`], whose values are part of the JSON and `lines` formats.
fn what_of(event: &Event) -> &str {
    match event.what.as_str() {
        "changed, and is unreadable" => "changed (unreadable)",
        "changed, from an unknown state" => "changed (previous state unknown)",
        what => what,
    }
}

fn by(event: &Event) -> String {
    event
        .by
        .as_deref()
        .map_or_else(|| "-".into(), output::one_line)
}

fn row(line: &Line) -> Option<[String; 4]> {
    match line {
        Line::Event(event) => {
            let fields: Vec<_> = event
                .fields
                .iter()
                .map(|change| change.field.as_str())
                .collect();
            let what = match fields.is_empty() {
                true => what_of(event).to_string(),
                false => fields.join(", "),
            };
            Some([
                time_of(event),
                by(event),
                output::one_line(&display_name(&event.name)),
                output::one_line(&cut(&what)),
            ])
        }
        Line::Gap { from, to, ended } => Some([
            local(*to),
            "-".into(),
            "-".into(),
            match ended {
                Some(life) => other_life(life),
                None => format!(
                    "gap in the change log: changes since {} are missing",
                    local(*from)
                ),
            },
        ]),
        _ => None,
    }
}

fn other_life(ended: &str) -> String {
    format!(
        "etcd was reset or restored (earlier history: {})",
        output::one_line(ended)
    )
}

/// Formats the footer that states which time range is covered.
fn reach(line: &Line) -> String {
    match line {
        Line::Reach {
            since,
            until,
            left_out,
        } => {
            let (since, until) = (local(*since), local(*until));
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

fn with_all_values(line: &Line) -> String {
    let mut text = String::new();
    match line {
        Line::Event(event) => {
            let name = output::one_line(&display_name(&event.name));
            let what = output::one_line(what_of(event));
            text += &format!("{}  {}  {name}  {what}\n", time_of(event), by(event));
            for change in &event.fields {
                text += &format!("  {}\n", output::one_line(&change.field));
                for (sign, value) in [("-", &change.from), ("+", &change.to)] {
                    text += &shown(sign, value.as_ref());
                }
            }
            text.push('\n');
        }
        Line::Gap { from, to, ended } => {
            let (from, to) = (local(*from), local(*to));
            text += &match ended {
                Some(life) => format!("{to}  {}\n\n", other_life(life)),
                None => format!(
                    "Gap in the change log: changes from {from} to {to} were not recorded\n\n"
                ),
            };
        }
        _ => {}
    }
    text
}

/// Formats a value with `sign` before each line.
fn shown(sign: &str, value: Option<&Value>) -> String {
    let text = match value {
        None => return String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(value) => serde_json::to_string(value).unwrap_or_default(),
    };
    let lines = text
        .lines()
        .map(|line| format!("    {sign} {}\n", output::one_line(line)));
    match text.is_empty() {
        true => format!("    {sign} \"\"\n"),
        false => lines.collect(),
    }
}

fn cut(text: &str) -> String {
    match text.char_indices().nth(MAX_SHOWN) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.into(),
    }
}

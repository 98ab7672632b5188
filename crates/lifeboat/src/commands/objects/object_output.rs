//! Prints objects in the formats of `kubectl get -o`.

use crate::cli::{exit_code, output};
use anyhow::Context;
use clap::ValueEnum;
use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use jiff::{SpanRound, Timestamp, Unit};
#[cfg(feature = "kubernetes")]
use kubernetes_objects::jsonpath::JsonPathTemplate;
use kubernetes_objects::last_writer;
use object_restore::plan::{str_at, strip_server_fields};
use queries::result_line::{
    ResultLine, display_name, earlier_state_warning, incomplete_message, unknown_state_message,
};
use queries::{ClusterHistory, GetQuery, ResultLineSink, WarningHandler};
use serde_json::Value;
use std::ffi::OsStr;
use std::io::{IsTerminal, Write};
use std::ops::ControlFlow;
use std::sync::Arc;
use text::display::format_local;
use text::escape::printable;

/// Flags that control how objects are printed.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ObjectOutputArgs {
    /// Output format. Also accepts `jsonpath=TEMPLATE`, as in `kubectl get`
    #[arg(short, long, value_parser = FormatParser, default_value = "table")]
    pub(super) output: ObjectFormat,
    /// Omit server-populated fields such as uid and status. Use this to pass the output to `kubectl
    /// create` or `kubectl diff`
    #[arg(long)]
    clean: bool,
}

#[derive(Debug, Clone, PartialEq, clap::ValueEnum)]
pub(crate) enum ObjectFormat {
    /// Human-readable table
    Table,
    /// Table that also shows the last writer and the revision
    Wide,
    Yaml,
    Json,
    /// Kinds and names only
    Name,
    /// The format in which `kubectl lifeboat` reads results from a node.
    #[value(hide = true)]
    Lines,
    #[cfg(feature = "kubernetes")]
    #[value(skip)]
    Jsonpath(JsonPathTemplate),
}

/// Parses an output format, including `jsonpath=TEMPLATE`.
#[derive(Clone)]
struct FormatParser;

impl TypedValueParser for FormatParser {
    type Value = ObjectFormat;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<ObjectFormat, clap::Error> {
        #[cfg(feature = "kubernetes")]
        if let Some(template) = value
            .to_str()
            .and_then(|text| text.strip_prefix("jsonpath="))
        {
            let invalid = |problem| {
                let text = format!("invalid --output template: {problem}\n");
                clap::Error::raw(clap::error::ErrorKind::ValueValidation, text).with_cmd(command)
            };
            let template = JsonPathTemplate::parse(template).map_err(invalid)?;
            return Ok(ObjectFormat::Jsonpath(template));
        }
        EnumValueParser::<ObjectFormat>::new().parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let all = ObjectFormat::value_variants().iter();
        Some(Box::new(all.filter_map(ValueEnum::to_possible_value)))
    }
}

/// Limits memory use, because a template needs all objects at once.
#[cfg(feature = "kubernetes")]
const MAX_TEMPLATE_BYTES: usize = 256 << 20;

/// Rows are printed in batches of this size so that their columns align.
const ROWS_PER_BATCH: usize = 500;

struct ObjectPrinter {
    format: ObjectFormat,
    is_clean: bool,
    /// Set if the user named a single object, which is not wrapped in a list.
    is_single: bool,
    at: Option<Timestamp>,
    rows: Vec<[String; 6]>,
    /// Objects buffered for a JSONPath template.
    #[cfg(feature = "kubernetes")]
    items: Vec<Value>,
    #[cfg(feature = "kubernetes")]
    item_bytes: usize,
    printed: u64,
    exit_code: u8,
}

/// Returns the name in kubectl's form, such as `deployment.apps/web`.
fn full_name(object: &Value) -> String {
    let group = str_at(object, "/apiVersion").split_once('/');
    let group = group.map_or_else(String::new, |(group, _)| format!(".{group}"));
    let kind = str_at(object, "/kind").to_lowercase();
    format!("{kind}{group}/{}", str_at(object, "/metadata/name"))
}

/// Formats an age with at most two units, such as `5d` or `3h20m`.
fn age(from: Timestamp, to: Timestamp) -> String {
    let span = to.since((Unit::Hour, from)).unwrap_or_default();
    let round = SpanRound::new().largest(Unit::Day).days_are_24_hours();
    let Ok(span) = span.round(round) else {
        return "?".into();
    };
    match (span.get_days(), span.get_hours(), span.get_minutes()) {
        (0, 0, 0) => format!("{}s", span.get_seconds().max(0)),
        (0, 0, minutes) => format!("{minutes}m"),
        (0, hours, 0) => format!("{hours}h"),
        (0, hours, minutes) => format!("{hours}h{minutes}m"),
        (days, hours, _) if days < 3 && hours != 0 => format!("{days}d{hours}h"),
        (days, ..) => format!("{days}d"),
    }
}

/// Returns a handler that prints query warnings to standard error.
pub(crate) fn warning_printer() -> WarningHandler {
    Arc::new(|warning| output::note(&warning.to_string()))
}

/// Passes the results of a query to `print`, and stops the query if printing fails.
pub(super) fn stream<E: Into<anyhow::Error>>(
    query: impl FnOnce(ResultLineSink<'_>) -> Result<(), E>,
    mut print: impl FnMut(ResultLine) -> anyhow::Result<ControlFlow<()>>,
) -> anyhow::Result<()> {
    let mut printed = Ok(());
    let result = query(&mut |line| {
        print(line).unwrap_or_else(|error| {
            printed = Err(error);
            ControlFlow::Break(())
        })
    });
    result.map_err(Into::into).and(printed)
}

/// Prints the objects that a query finds, and returns the exit code.
pub(super) fn objects(
    history: &impl ClusterHistory,
    query: &GetQuery,
    args: ObjectOutputArgs,
    is_single: bool,
) -> anyhow::Result<u8> {
    let mut printer = ObjectPrinter {
        format: args.output,
        is_clean: args.clean,
        #[cfg(feature = "kubernetes")]
        items: Vec::new(),
        #[cfg(feature = "kubernetes")]
        item_bytes: 0,
        is_single,
        at: None,
        rows: Vec::new(),
        printed: 0,
        exit_code: exit_code::SUCCESS,
    };
    stream(
        |sink| history.get(query, sink),
        |line| printer.print_line(line),
    )?;
    printer.finish()
}

impl ObjectPrinter {
    fn print_line(&mut self, line: ResultLine) -> anyhow::Result<ControlFlow<()>> {
        if self.format == ObjectFormat::Lines {
            return write(&(serde_json::to_string(&line)? + "\n"));
        }
        match line {
            ResultLine::AsOf {
                revision,
                at,
                incarnation,
                unrecorded,
                warnings,
                ..
            } => {
                self.at = at;
                for warning in warnings {
                    output::note(&output::one_line(&warning));
                }
                if let Some(cause) = unrecorded {
                    output::note(&earlier_state_warning(&cause));
                }
                if let Some(incarnation) = incarnation {
                    output::note(&format!(
                        "warning: showing data from before etcd was reset or restored ({})",
                        output::one_line(&incarnation)
                    ));
                }
                if let Some(at) = at {
                    output::note(&format!("as of {} (revision {revision})", format_local(at)));
                }
            }
            ResultLine::Object {
                revision,
                mut object,
                unknown,
            } => {
                if self.is_clean {
                    strip_server_fields(&mut object);
                }
                for field in unknown {
                    output::note(&format!(
                        "{}: omitted an unknown protobuf field in {:?} (field number {}, value \
                         {}); upgrade etcd-lifeboat to decode it",
                        full_name(&object),
                        field.within,
                        field.number,
                        field.content
                    ));
                }
                return self.print_object(object, revision);
            }
            ResultLine::Unreadable { name, reason } => {
                self.exit_code = exit_code::FAILURE;
                let name = display_name(&name);
                output::error(&format!("cannot show {name}: {reason}"));
            }
            ResultLine::Unsure { names, count } => {
                self.exit_code = exit_code::FAILURE;
                output::error(&unknown_state_message(&names, count));
            }
            ResultLine::Incomplete { of } => {
                self.exit_code = exit_code::FAILURE;
                output::error(&incomplete_message(&of));
            }
            // Only other queries produce these.
            ResultLine::Event(_)
            | ResultLine::Gap { .. }
            | ResultLine::Reach { .. }
            | ResultLine::Top(_)
            | ResultLine::UpgradeCheck(_) => {}
        }
        Ok(ControlFlow::Continue(()))
    }

    fn print_object(&mut self, object: Value, revision: i64) -> anyhow::Result<ControlFlow<()>> {
        let is_first = self.printed == 0;
        self.printed += 1;
        #[cfg(feature = "kubernetes")]
        if let ObjectFormat::Jsonpath(_) = self.format {
            self.item_bytes += object.to_string().len();
            if self.item_bytes > MAX_TEMPLATE_BYTES {
                anyhow::bail!(
                    "too many objects for a JSONPath template; select fewer, or use --output json"
                );
            }
            self.items.push(object);
            return Ok(ControlFlow::Continue(()));
        }
        let object = &object;
        match self.format {
            ObjectFormat::Name => write(&(printable(&full_name(object)) + "\n")),
            ObjectFormat::Yaml => {
                let yaml = yaml(object)?;
                let text = match (self.is_single, is_first) {
                    (true, _) => yaml,
                    (false, true) => {
                        format!("apiVersion: v1\nkind: List\nitems:\n{}", as_item(&yaml))
                    }
                    (false, false) => as_item(&yaml),
                };
                write(&escape_if_terminal(text))
            }
            ObjectFormat::Json => {
                let json = output::json(object)?;
                let json = json.trim_end();
                write(&match (self.is_single, is_first) {
                    (true, _) => format!("{json}\n"),
                    (false, true) => {
                        format!(
                            "{{\"apiVersion\": \"v1\", \"kind\": \"List\", \"items\": [\n{json}"
                        )
                    }
                    (false, false) => format!(",\n{json}"),
                })
            }
            ObjectFormat::Table | ObjectFormat::Wide => {
                let created = str_at(object, "/metadata/creationTimestamp").parse().ok();
                let writer = last_writer(object);
                let namespace = str_at(object, "/metadata/namespace");
                self.rows.push([
                    output::or_dash(Some(namespace).filter(|name| !name.is_empty())),
                    output::one_line(&full_name(object)),
                    output::or_dash(created.zip(self.at).map(|(from, to)| age(from, to))),
                    output::or_dash(writer.map(|(_, time)| format_local(time))),
                    output::or_dash(writer.map(|(by, _)| by)),
                    revision.to_string(),
                ]);
                if self.rows.len() < ROWS_PER_BATCH {
                    Ok(ControlFlow::Continue(()))
                } else {
                    self.flush_table()
                }
            }
            _ => Ok(ControlFlow::Continue(())),
        }
    }

    fn flush_table(&mut self) -> anyhow::Result<ControlFlow<()>> {
        let columns = match self.format {
            ObjectFormat::Wide => 6,
            _ => 4,
        };
        let header = ["NAMESPACE", "NAME", "AGE", "CHANGED", "BY", "REVISION"];
        let rows = std::mem::take(&mut self.rows);
        let rows = rows.into_iter().map(|row| row.into_iter().take(columns));
        write(&output::table(header.into_iter().take(columns), rows))
    }

    fn finish(mut self) -> anyhow::Result<u8> {
        match &self.format {
            #[cfg(feature = "kubernetes")]
            ObjectFormat::Jsonpath(template) => {
                let all = match (self.is_single, self.items.pop()) {
                    (true, Some(item)) => item,
                    (_, last) => {
                        self.items.extend(last);
                        serde_json::json!({"apiVersion": "v1", "kind": "List", "items": self.items})
                    }
                };
                let _ = write(&escape_if_terminal(template.render(&all)))?;
            }
            ObjectFormat::Table | ObjectFormat::Wide if !self.rows.is_empty() => {
                let _ = self.flush_table()?;
            }
            ObjectFormat::Json if !self.is_single => {
                let _ = write(match self.printed {
                    0 => "{\"apiVersion\": \"v1\", \"kind\": \"List\", \"items\": []}\n",
                    _ => "\n]}\n",
                })?;
            }
            ObjectFormat::Yaml if !self.is_single && self.printed == 0 => {
                let _ = write("apiVersion: v1\nkind: List\nitems: []\n")?;
            }
            _ => {}
        }
        if self.printed == 0
            && self.exit_code == exit_code::SUCCESS
            && self.format != ObjectFormat::Lines
        {
            output::note("no objects found");
            if self.is_single {
                return Ok(exit_code::FAILURE);
            }
        }
        Ok(self.exit_code)
    }
}

/// Escapes control characters for a terminal, which would interpret them. Redirected output must
/// remain unchanged.
pub(crate) fn escape_if_terminal(text: String) -> String {
    if std::io::stdout().is_terminal() {
        printable(&text)
    } else {
        text
    }
}

pub(crate) fn yaml(object: &Value) -> anyhow::Result<String> {
    let yaml = serde_saphyr::to_string(object).context("cannot encode object as YAML")?;
    Ok(yaml.trim_end().to_string() + "\n")
}

/// Indents a YAML document as a list item.
fn as_item(yaml: &str) -> String {
    let mut item = String::with_capacity(yaml.len() + yaml.len() / 8);
    for (number, line) in yaml.lines().enumerate() {
        item += match (number, line.is_empty()) {
            (0, _) => "- ",
            (_, false) => "  ",
            (_, true) => "",
        };
        item += line;
        item.push('\n');
    }
    item
}

/// Writes to standard output. Returns `Break` if the reader has closed the pipe.
fn write(text: &str) -> anyhow::Result<ControlFlow<()>> {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(error).context("cannot write the output"),
    }
}

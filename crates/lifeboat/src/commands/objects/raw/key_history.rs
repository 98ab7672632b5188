//! Implements `etcd-lifeboat history --raw`.

use super::key_value_format::{JsonArray, base64, escape_bytes};
use crate::cli::{exit_code, output};
use crate::commands::objects::history_output::HistoryFormat;
use crate::commands::objects::object_output::warning_printer;
use jiff::Timestamp;
use queries::raw_keys::{KeyLog, KeyLogEntry, KeyRange};
use serde_json::{Value, json};
use std::path::Path;
use text::time::format_local;

pub(crate) struct KeyLogOptions {
    pub(crate) since: Timestamp,
    pub(crate) limit: u16,
    pub(crate) has_values: bool,
    pub(crate) format: HistoryFormat,
}

/// Prints the changes, most recent first.
pub(crate) fn run(keys: &KeyRange, root: &Path, options: &KeyLogOptions) -> anyhow::Result<u8> {
    let mut log = KeyLog::open(
        root,
        keys,
        options.since,
        options.has_values,
        &warning_printer(),
    )?;
    let is_json = !matches!(options.format, HistoryFormat::Table);
    let (mut array, mut count) = (JsonArray::default(), 0u64);
    while let Some(change) = log.next_change()? {
        count += 1;
        if count > options.limit.into() {
            continue;
        }
        if is_json {
            array.print(&change_to_json(&change));
        } else {
            output::print(&format_change(&change));
        }
    }
    if is_json {
        array.finish();
    }
    let (first, last) = (format_local(log.period.0), format_local(log.period.1));
    let shown = count.min(options.limit.into());
    output::note(&format!(
        "showing {shown} of {count} changes from {first} to {last}"
    ));
    for gap in &log.gaps {
        let (from, to) = (format_local(gap.from), format_local(gap.to));
        output::note(&match gap.ended {
            Some(_) => format!("warning: etcd was reset or restored between {from} and {to}"),
            None => format!("warning: changes from {from} to {to} were not recorded"),
        });
    }
    Ok(exit_code::SUCCESS)
}

fn change_kind(change: &KeyLogEntry<'_>) -> &'static str {
    match change.version {
        _ if change.is_deletion => "deleted",
        1 => "created",
        _ => "changed",
    }
}

fn change_to_json(change: &KeyLogEntry<'_>) -> Value {
    json!({
        "revision": change.revision,
        "at": change.at,
        "is_exact": change.is_exact,
        "what": change_kind(change),
        "key": base64(change.key),
        "value": change.value.map(base64),
    })
}

fn format_change(change: &KeyLogEntry<'_>) -> String {
    let (kind, value) = (change_kind(change), change.value);
    let at = change
        .at
        .map_or_else(|| "unknown time".into(), format_local);
    let before = if change.is_exact || change.at.is_none() {
        ""
    } else {
        "before "
    };
    let value = value.map_or_else(String::new, |value| format!("  {}\n", escape_bytes(value)));
    let (revision, key) = (change.revision, escape_bytes(change.key));
    format!("{before}{at}  revision {revision}  {kind}  {key}\n{value}")
}

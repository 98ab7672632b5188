//! Implements `etcd-lifeboat history --raw`.

use super::text::{JsonArray, base64, shown};
use crate::cli::{exit_code, output};
use crate::commands::objects::log_table::LogFormat;
use crate::commands::objects::print::warnings;
use jiff::Timestamp;
use queries::raw::{KeyChange, KeyLog, KeyRange};
use serde_json::{Value, json};
use std::path::Path;
use text::time::local;

pub(crate) struct Shown {
    pub(crate) since: Timestamp,
    pub(crate) limit: u16,
    pub(crate) has_values: bool,
    pub(crate) format: LogFormat,
}

/// Prints the changes, most recent first.
pub(crate) fn run(keys: &KeyRange, root: &Path, how: &Shown) -> anyhow::Result<u8> {
    let mut log = KeyLog::open(root, keys, how.since, how.has_values, &warnings())?;
    let is_json = !matches!(how.format, LogFormat::Table);
    let (mut array, mut count) = (JsonArray::default(), 0u64);
    while let Some(change) = log.next_change()? {
        count += 1;
        match count <= how.limit.into() {
            true if is_json => array.print(&item(&change)),
            true => output::print(&line(&change)),
            false => {}
        }
    }
    if is_json {
        array.finish();
    }
    let (first, last) = (local(log.period.0), local(log.period.1));
    let shown = count.min(how.limit.into());
    output::note(&format!(
        "showing {shown} of {count} changes from {first} to {last}"
    ));
    for gap in &log.gaps {
        let (from, to) = (local(gap.from), local(gap.to));
        output::note(&match gap.ended {
            Some(_) => format!("warning: etcd was reset or restored between {from} and {to}"),
            None => format!("warning: changes from {from} to {to} were not recorded"),
        });
    }
    Ok(exit_code::DONE)
}

fn what(change: &KeyChange<'_>) -> &'static str {
    match change.version {
        _ if change.is_deletion => "deleted",
        1 => "created",
        _ => "changed",
    }
}

fn item(change: &KeyChange<'_>) -> Value {
    json!({
        "revision": change.revision,
        "at": change.at,
        "is_exact": change.is_exact,
        "what": what(change),
        "key": base64(change.key),
        "value": change.value.map(base64),
    })
}

fn line(change: &KeyChange<'_>) -> String {
    let (what, value) = (what(change), change.value);
    let at = change.at.map_or_else(|| "at an unknown time".into(), local);
    let before = if change.is_exact || change.at.is_none() {
        ""
    } else {
        "before "
    };
    let value = value.map_or_else(String::new, |value| format!("  {}\n", shown(value)));
    let (revision, key) = (change.revision, shown(change.key));
    format!("{before}{at}  revision {revision}  {what}  {key}\n{value}")
}

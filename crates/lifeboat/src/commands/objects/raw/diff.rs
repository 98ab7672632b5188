//! Implements `etcd-lifeboat diff --raw`.

use super::key_value_format::{JsonArray, base64, escape_bytes};
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use crate::commands::objects::object_output;
use queries::raw_keys::{self, KeyRange};
use serde_json::json;
use state_view::RequestedPoint;
use std::path::Path;
use text::escape::counted;

/// Prints the keys whose values differ between two points in time.
pub(crate) fn run(
    keys: &KeyRange,
    between: [RequestedPoint; 2],
    root: &Path,
    format: Format,
) -> anyhow::Result<u8> {
    let (mut array, mut count) = (JsonArray::default(), 0u64);
    let warn = object_output::warning_printer();
    let (described, warnings) =
        raw_keys::diff(root, keys, between, &warn, &mut |(key, [old, new])| {
            count += 1;
            let (old, new) = (old.as_deref(), new.as_deref());
            if format == Format::Json {
                let (key, old, new) = (base64(&key), old.map(base64), new.map(base64));
                return array.print(&json!({"key": key, "old": old, "new": new}));
            }
            let line = |sign, value: Option<&[u8]>| {
                value.map(|bytes| format!("{sign} {}\n", escape_bytes(bytes)))
            };
            let lines: String = [line('-', old), line('+', new)]
                .into_iter()
                .flatten()
                .collect();
            output::print(&format!("{}\n{lines}", escape_bytes(&key)));
        })?;
    if format == Format::Json {
        array.finish();
    }
    output::note(&format!(
        "found {} between {}",
        counted(count, "difference"),
        described.join(" and ")
    ));
    warnings
        .iter()
        .for_each(|warning| output::error(&warning.to_string()));
    Ok(exit_code::success_if(warnings.is_empty()))
}

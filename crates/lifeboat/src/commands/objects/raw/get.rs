//! Implements `etcd-lifeboat get --raw`.

use super::key_selection::{describe_key_range, open_key_state, parse_point_in_time};
use super::key_value_format::{JsonArray, base64, escape_bytes};
use crate::cli::{exit_code, output};
use crate::commands::objects::object_output::ObjectFormat;
use crate::commands::objects::selector_args::{HistorySourceArgs, PointInTimeArgs};
use anyhow::ensure;
use queries::raw_keys::KeyRange;
use serde_json::json;
use std::io::Write;

pub(crate) fn run(
    keys: &KeyRange,
    point: &PointInTimeArgs,
    input: &HistorySourceArgs,
    (format, is_value_only): (&ObjectFormat, bool),
) -> anyhow::Result<u8> {
    ensure!(
        matches!(
            format,
            ObjectFormat::Table | ObjectFormat::Name | ObjectFormat::Json
        ),
        "with --raw, --output must be table, name or json"
    );
    let from = input.from.as_deref().map(|from| (from, &input.source));
    let (state, _download) =
        open_key_state(keys, parse_point_in_time(point)?, &input.backup_path, from)?;
    let (mut array, mut count) = (JsonArray::default(), 0u64);
    let uncertain = state.each(keys, &mut |entry| {
        count += 1;
        match format {
            _ if is_value_only => std::io::stdout().write_all(entry.value)?,
            ObjectFormat::Json => array.print(&json!({
                "key": base64(entry.key),
                "value": base64(entry.value),
                "mod_revision": entry.revision,
                "version": entry.version,
                "lease": entry.lease,
            })),
            ObjectFormat::Name => output::print(&format!("{}\n", escape_bytes(entry.key))),
            _ => output::print(&format!(
                "{}\n{}\n",
                escape_bytes(entry.key),
                escape_bytes(entry.value)
            )),
        }
        anyhow::Ok(())
    })?;
    std::io::stdout().flush()?;
    if *format == ObjectFormat::Json {
        array.finish();
    }
    if let Some(warning) = uncertain {
        output::error(&warning.to_string());
        return Ok(exit_code::FAILURE);
    }
    let (keys, state) = (describe_key_range(keys), state.describe());
    ensure!(count > 0, "no key {keys} found in {state}");
    output::note(&format!("read from {state}"));
    Ok(exit_code::SUCCESS)
}

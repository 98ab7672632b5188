//! Implements `etcd-lifeboat get --raw`.

use super::select::{describe_key_range, open_key_state, parse_point_in_time};
use super::text::{JsonArray, base64, escape_bytes};
use crate::cli::{exit_code, output};
use crate::commands::objects::print::ObjectFormat;
use crate::commands::objects::selector_args::{HistorySourceArgs, PointInTimeArgs};
use anyhow::ensure;
use queries::raw::KeyRange;
use serde_json::json;
use std::io::Write;

pub(crate) fn run(
    keys: &KeyRange,
    when: &PointInTimeArgs,
    place: &HistorySourceArgs,
    (format, is_value_only): (&ObjectFormat, bool),
) -> anyhow::Result<u8> {
    ensure!(
        matches!(
            format,
            ObjectFormat::Table | ObjectFormat::Name | ObjectFormat::Json
        ),
        "with --raw, --output must be table, name or json"
    );
    let from = place.from.as_deref().map(|from| (from, &place.source));
    let (state, _download) =
        open_key_state(keys, parse_point_in_time(when)?, &place.backup_path, from)?;
    let (mut array, mut count) = (JsonArray::default(), 0u64);
    let uncertain = state.each(keys, &mut |one| {
        count += 1;
        match format {
            _ if is_value_only => std::io::stdout().write_all(one.value)?,
            ObjectFormat::Json => array.print(&json!({
                "key": base64(one.key),
                "value": base64(one.value),
                "mod_revision": one.revision,
                "version": one.version,
                "lease": one.lease,
            })),
            ObjectFormat::Name => output::print(&format!("{}\n", escape_bytes(one.key))),
            _ => output::print(&format!(
                "{}\n{}\n",
                escape_bytes(one.key),
                escape_bytes(one.value)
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

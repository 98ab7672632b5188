//! `etcd-lifeboat diff --raw`.

use super::select::{Keys, State};
use super::text::{JsonArray, base64, shown};
use crate::cli::exit_code;
use crate::cli::output::{self, Format};
use disk::scratch_file::ScratchDir;
use etcd_file::sorter::Sorter;
use history::state_view::When;
use serde_json::json;
use std::path::Path;
use text::escape::counted;

const OLD: u8 = 0;
const NEW: u8 = 1;

/// Prints the keys whose values differ between two points in time.
pub(crate) fn run(
    keys: &Keys,
    between: [When; 2],
    root: &Path,
    format: Format,
) -> anyhow::Result<u8> {
    let scratch = ScratchDir::new(root);
    let mut sorter = Sorter::of_all(&scratch);
    let (mut described, mut warnings) = (Vec::new(), Vec::new());
    for (side, when) in [OLD, NEW].into_iter().zip(between) {
        let state = State::open(keys, when, root, None)?;
        warnings.extend(state.each(keys, &mut |one| {
            Ok(sorter.push(one.key, &[&[side], one.value].concat())?)
        })?);
        described.push(state.described());
    }
    let (mut array, mut count) = (JsonArray::default(), 0u64);
    let mut print = |(key, [old, new]): (Vec<u8>, [Option<Vec<u8>>; 2])| {
        if old == new {
            return;
        }
        count += 1;
        let (old, new) = (old.as_deref(), new.as_deref());
        if format == Format::Json {
            let (key, old, new) = (base64(&key), old.map(base64), new.map(base64));
            return array.print(&json!({"key": key, "old": old, "new": new}));
        }
        let line = |sign, value: Option<&[u8]>| value.map(|one| format!("{sign} {}\n", shown(one)));
        let lines: String = [line('-', old), line('+', new)]
            .into_iter()
            .flatten()
            .collect();
        output::print(&format!("{}\n{lines}", shown(&key)));
    };
    let (mut sorted, mut current) = (sorter.finish()?, None::<(Vec<u8>, [_; 2])>);
    while let Some((key, value)) = sorted.next()? {
        current.take_if(|(known, _)| known != key).map(&mut print);
        let (_, [old, new]) = current.get_or_insert_with(|| (key.into(), [None, None]));
        match value.split_first() {
            Some((&OLD, value)) => *old = Some(value.to_vec()),
            other => *new = other.map(|(_, value)| value.to_vec()),
        }
    }
    current.map(&mut print);
    if format == Format::Json {
        array.finish();
    }
    output::note(&format!(
        "found {} between {}",
        counted(count, "difference"),
        described.join(" and ")
    ));
    warnings.iter().for_each(|warning| output::error(warning));
    Ok(match warnings.is_empty() {
        true => exit_code::DONE,
        false => exit_code::FAILED,
    })
}

//! `etcd-lifeboat log --raw`.

use super::select::Keys;
use super::text::{JsonArray, base64, shown};
use crate::cli::{exit_code, output};
use crate::commands::objects::log_table::LogFormat;
use crate::commands::objects::now::catch_up;
use crate::commands::objects::print::local;
use anyhow::Context;
use etcd_file::sorter::{Sorter, descending};
use history::state_view::{Change, Changes};
use jiff::Timestamp;
use repository::directory::Repository;
use serde_json::json;
use std::ops::ControlFlow;
use std::path::Path;

/// How changes are shown.
pub(crate) struct Shown {
    pub(crate) since: Timestamp,
    pub(crate) limit: u16,
    pub(crate) has_values: bool,
    pub(crate) format: LogFormat,
}

/// Prints the newest changes first.
pub(crate) fn run(keys: &Keys, root: &Path, how: &Shown) -> anyhow::Result<u8> {
    let repository = Repository::open_own(root)?;
    catch_up(&repository, None);
    let changes = Changes::of(&repository)?;
    let (first, last) = changes.reach().with_context(|| {
        let root = root.display();
        format!(
            "no change log found in {root}; changes are recorded only while `etcd-lifeboat \
             backup-server` is running"
        )
    })?;
    let is_json = !matches!(how.format, LogFormat::Table);
    let (mut sorter, mut failure) = (Sorter::of_all(changes.scratch()), Ok(()));
    changes.each(&keys.start, (how.since, Timestamp::MAX), &mut |change| {
        if !change.is_before && keys.contain(change.key) {
            let order = [change.life as i64, change.revision].map(descending);
            let line = line(&change, how.has_values, is_json);
            failure = sorter.push(order.as_flattened(), line.as_bytes());
        }
        failure
            .as_ref()
            .map_or(ControlFlow::Break(()), |()| ControlFlow::Continue(()))
    })?;
    let sorted = failure.and_then(|()| sorter.finish());
    let mut sorted = sorted.context("cannot sort changes in a temporary file")?;
    let (mut array, mut count) = (JsonArray::default(), 0u64);
    while let Some((_, line)) = sorted.next()? {
        count += 1;
        match count <= how.limit.into() {
            true if is_json => array.print(&serde_json::from_slice(line)?),
            true => output::print(&String::from_utf8_lossy(line)),
            false => {}
        }
    }
    if is_json {
        array.finish();
    }
    let (first, last) = (local(first.max(how.since)), local(last));
    let shown = count.min(how.limit.into());
    output::note(&format!(
        "showing {shown} of {count} changes from {first} to {last}"
    ));
    for gap in changes.gaps().iter().filter(|gap| gap.to >= how.since) {
        let (from, to) = (local(gap.from), local(gap.to));
        output::note(&match gap.ended {
            Some(_) => format!("warning: etcd was reset or restored between {from} and {to}"),
            None => format!("warning: changes from {from} to {to} were not recorded"),
        });
    }
    Ok(exit_code::DONE)
}

fn line(change: &Change<'_>, has_values: bool, is_json: bool) -> String {
    let what = match change.version {
        _ if change.is_deletion => "deleted",
        1 => "created",
        _ => "changed",
    };
    let value = change.value.filter(|_| has_values && !change.is_deletion);
    if is_json {
        let item = json!({
            "revision": change.revision,
            "at": change.at,
            "is_exact": change.is_exact,
            "what": what,
            "key": base64(change.key),
            "value": value.map(base64),
        });
        return item.to_string();
    }
    let at = change.at.map_or_else(|| "at an unknown time".into(), local);
    let before = if change.is_exact { "" } else { "before " };
    let value = value.map_or_else(String::new, |value| format!("  {}\n", shown(value)));
    let (revision, key) = (change.revision, shown(change.key));
    format!("{before}{at}  revision {revision}  {what}  {key}\n{value}")
}

//! Summarizes a keyspace diff for display, or writes it as JSON.

use crate::diff::compare::{ChangedKey, DiffSide, KeyspaceDiff};
use crate::error::RestoreError;
use disk::progress::ProgressMonitor;
use etcd_file::keyspace::KeyDifferenceKind;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{self, Write};
use text::escape::{json_line, one_line};

/// Maximum number of keys in the table. The JSON output has all of them.
const MAX_ROWS: usize = 50;
/// Maximum number of summary rows. Further groups share one row.
const MAX_GROUPS: usize = 1000;
/// Kinds that change constantly. They are counted but not listed in the table.
const COUNTED_ONLY: [&str; 2] = ["Event", "Lease"];

/// The number of keys for each type of change.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct DiffTotals {
    /// Keys that exist only before the restore.
    pub vanish: u64,
    /// Keys that exist only after the restore.
    pub r#return: u64,
    pub differ: u64,
}

impl DiffTotals {
    fn count(&mut self, change: KeyDifferenceKind) {
        match change {
            KeyDifferenceKind::Vanishes => self.vanish += 1,
            KeyDifferenceKind::Returns => self.r#return += 1,
            KeyDifferenceKind::Differs => self.differ += 1,
        }
    }

    #[must_use]
    pub fn sum(self) -> u64 {
        self.vanish + self.r#return + self.differ
    }
}

#[derive(Debug, thiserror::Error)]
pub enum DiffWriteError {
    #[error(transparent)]
    Read(#[from] RestoreError),
    #[error(transparent)]
    Write(#[from] io::Error),
}

impl From<serde_json::Error> for DiffWriteError {
    fn from(error: serde_json::Error) -> Self {
        DiffWriteError::Write(error.into())
    }
}

/// Streams the changes as JSON, because there can be millions. A closed pipe is not an error.
pub fn write_diff_json(
    diff: &KeyspaceDiff,
    out: &mut dyn Write,
    monitor: &dyn ProgressMonitor,
) -> Result<(), DiffWriteError> {
    let mut out = io::BufWriter::new(out);
    let (from, to) = (json_line(&diff.from)?, json_line(&diff.to)?);
    let mut totals = DiffTotals::default();
    let mut written = write!(out, "{{\"from\":{from},\n\"to\":{to},\n\"changes\":[");
    let mut separator = "\n";
    let unchanged = diff.for_each_change(
        &mut |key| {
            totals.count(key.change);
            if written.is_ok() {
                written = json_line(&key)
                    .map_err(Into::into)
                    .and_then(|key| write!(out, "{separator}{key}"));
            }
            separator = ",\n";
        },
        monitor,
    )?;
    monitor.finish();
    let totals = json_line(&totals)?;
    let end = format!("\n],\n\"totals\":{totals},\n\"unchanged\":{unchanged}}}");
    let written = written.and_then(|()| writeln!(out, "{end}"));
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// A bounded summary of a diff, for table output.
#[derive(Debug, Clone, Default)]
pub struct DiffSummary {
    /// The source before the restore.
    pub from: DiffSide,
    /// The source after the restore.
    pub to: DiffSide,
    pub unchanged: u64,
    /// Totals by kind and namespace.
    pub groups: BTreeMap<[String; 2], DiffTotals>,
    /// Totals of the groups beyond the row limit.
    pub others: DiffTotals,
    pub totals: DiffTotals,
    /// The first changes, excluding Events and Leases.
    pub changes: Vec<ChangedKey>,
    /// Number of changes that are not in `changes`.
    pub not_shown: u64,
}

impl DiffSummary {
    pub fn from_diff(
        diff: &KeyspaceDiff,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Self, RestoreError> {
        let mut summary = DiffSummary {
            from: diff.from.clone(),
            to: diff.to.clone(),
            ..DiffSummary::default()
        };
        let mut add = |key: ChangedKey| {
            summary.totals.count(key.change);
            let object = key.object.as_ref();
            let namespace = object.and_then(|object| object.namespace.as_deref());
            let group = [display_kind(&key), namespace.unwrap_or_default()].map(one_line);
            if summary.groups.len() < MAX_GROUPS || summary.groups.contains_key(&group) {
                summary.groups.entry(group).or_default().count(key.change);
            } else {
                summary.others.count(key.change);
            }
            let is_shown = !COUNTED_ONLY.contains(&display_kind(&key));
            if is_shown && summary.changes.len() < MAX_ROWS {
                summary.changes.push(key);
            } else {
                summary.not_shown += 1;
            }
        };
        summary.unchanged = diff.for_each_change(&mut add, monitor)?;
        monitor.finish();
        Ok(summary)
    }
}

/// Returns the kind of the key's object, falling back to its resource.
#[must_use]
pub fn display_kind(key: &ChangedKey) -> &str {
    let object = key.object.as_ref();
    object.map_or("(not an object)", |object| {
        object.kind.as_ref().unwrap_or(&object.resource)
    })
}

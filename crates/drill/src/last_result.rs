//! Stores a node's last drills next to its backups, so that the result survives a restart and a
//! manual drill can clear a failure.

use crate::schedule::LastDrills;
use disk::durable_file;
use disk::regular_file::read_small;
use jiff::Timestamp;
use repository::directory::Repository;
use repository::logbook::drill_event::{DrillEvent, DrillOutcome};
use repository::logbook::file::Logbook;
use repository::logbook::format::utc_date;
use repository::logbook::{LogbookEvent, Timestamped};
use std::io;
use std::path::Path;

const FILE: &str = ".drill.json";
const MAX_BYTES: u64 = 64 << 10;

/// An unreadable file counts as empty, which leads to a new drill.
pub fn read(root: &Path) -> LastDrills {
    let json = read_small(&root.join(FILE), MAX_BYTES).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

/// Records a drill as the last one, and in the logbook.
pub fn record(root: &Path, event: DrillEvent) -> io::Result<()> {
    let (repository, at) = (
        Repository::open_as_owner(root).map_err(io::Error::other)?,
        Timestamp::now(),
    );
    let mut last = read(root);
    // A daily summary has room for only a few events.
    let is_repeated = event.outcome == DrillOutcome::Skipped
        && last
            .skipped
            .as_ref()
            .is_some_and(|skip| utc_date(skip.at) == utc_date(at));
    last.add(Timestamped {
        at,
        what: event.clone(),
    });
    durable_file::replace(&root.join(FILE), &serde_json::to_vec(&last)?)?;
    let events = |_: &_| Vec::from_iter((!is_repeated).then_some(LogbookEvent::Drill(event)));
    Logbook::for_repository(&repository)
        .write(at, events)
        .map_err(io::Error::other)
}

/// Records a manual drill in the logbook if this node took the backup.
///
/// A manual drill can fail because of its own arguments, so it never raises the alert. It clears
/// the alert only if it has started etcd on the backup that failed, or on a later one.
pub fn record_manual(root: &Path, backup: &Path, event: DrillEvent) -> io::Result<()> {
    let (Ok(repository), Ok(backup)) = (Repository::open(root), backup.canonicalize()) else {
        return Ok(());
    };
    let entries = repository.local_entries().unwrap_or_default();
    let is_tested = |name: &str| {
        root.join(name)
            .canonicalize()
            .is_ok_and(|path| path == backup)
    };
    if !entries.iter().any(|entry| is_tested(&entry.name)) {
        return Ok(());
    }
    let last = read(root);
    let failed = last.completed.as_ref().filter(|_| last.has_failed());
    let supersedes =
        failed.is_none_or(|failed| event.etcd_started && event.backup >= failed.what.backup);
    if event.outcome == DrillOutcome::Passed && supersedes {
        return record(root, event);
    }
    let repository = Repository::open_as_owner(root).map_err(io::Error::other)?;
    Logbook::for_repository(&repository)
        .write(Timestamp::now(), |_| vec![LogbookEvent::Drill(event)])
        .map_err(io::Error::other)
}

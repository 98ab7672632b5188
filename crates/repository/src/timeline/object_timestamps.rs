//! Maps a timestamp to a revision more precisely than the change log's read interval allows.
//!
//! Objects record when they were written, and each kubelet renews its Lease every 10 s.

use change_log::{LogHistory, MultiSegmentError, TimestampedRevision};
use jiff::Timestamp;
use kubernetes_objects::{NODE_LEASE_PREFIXES, renewed_at_s, stored, written_at};
use std::ops::ControlFlow;

/// A prefix list that matches every key.
pub const ALL_KEYS: &[Vec<u8>] = &[Vec::new()];

/// Returns the time of a change according to the stored object.
fn change_time(key: &[u8], value: &[u8]) -> Option<Timestamp> {
    let is_lease = NODE_LEASE_PREFIXES
        .iter()
        .any(|prefix| key.starts_with(prefix.as_bytes()));
    match is_lease.then(|| renewed_at_s(value)).flatten() {
        Some(second) => Timestamp::from_second(second).ok(),
        None => written_at(value),
    }
}

/// Returns the timestamped `managedFields` entries of an object. Some changes, such as scaling
/// alone, add no timestamp and cannot be dated.
fn field_managers(value: &[u8]) -> Vec<[Option<serde_json::Value>; 4]> {
    let stored = stored::read(value, 0).ok();
    let writers = stored.and_then(|stored| {
        let writers = stored.object.pointer("/metadata/managedFields")?;
        Some(writers.as_array()?.clone())
    });
    let writers = writers.unwrap_or_default().into_iter();
    let writers = writers.filter(|writer| writer.get("time").is_some());
    // Removing a field leaves no trace except a shorter list of other managers' entries.
    let name = |writer: serde_json::Value| {
        ["manager", "operation", "subresource", "time"].map(|part| writer.get(part).cloned())
    };
    writers.map(name).collect()
}

/// Returns the last change in `(after, until]` that was made at or before `time`, judging by node
/// Leases and the objects under `prefixes`. Returns `None` if none of them dates such a change.
///
/// The clocks of API servers and nodes differ. Once a change is dated after `time`, all changes
/// that follow it count as later too.
pub(super) fn last_change_until(
    history: &LogHistory<'_>,
    (after, until): (i64, i64),
    time: Timestamp,
    prefixes: &[Vec<u8>],
) -> Result<Option<TimestampedRevision>, MultiSegmentError> {
    let (mut last, mut first_later) = (None::<TimestampedRevision>, i64::MAX);
    let mut scan = |prefix: &[u8]| {
        let mut before: Option<(Vec<u8>, Vec<u8>)> = None;
        history.for_each_version(prefix, after, until, &mut |version| {
            let record = version.record;
            let revision = record.revision.main;
            let at = record
                .value()
                .and_then(|value| change_time(record.key, value));
            let value = record.value().unwrap_or_default().to_vec();
            let previous = before.replace((record.key.to_vec(), value));
            let previous = previous.filter(|(key, _)| key == record.key);
            let is_new = previous.is_none_or(|(key, previous)| {
                let last = change_time(&key, &previous);
                at > last
                    || at == last
                        && field_managers(&previous)
                            != field_managers(record.value().unwrap_or_default())
            });
            let at = at.filter(|_| is_new);
            match at.filter(|_| revision > after) {
                Some(at) if at > time => first_later = first_later.min(revision),
                Some(at) if last.is_none_or(|last| last.revision <= revision) => {
                    last = Some(TimestampedRevision { revision, at });
                }
                _ => {}
            }
            ControlFlow::Continue(())
        })
    };
    if prefixes != ALL_KEYS {
        for prefix in NODE_LEASE_PREFIXES {
            scan(prefix.as_bytes())?;
        }
    }
    for prefix in prefixes {
        scan(prefix)?;
    }
    if last.is_some_and(|last| last.revision >= first_later) {
        // Changes arrive in key order. A second pass that stops before the first later change
        // avoids buffering them all.
        return last_change_until(history, (after, first_later - 1), time, prefixes);
    }
    Ok(last)
}

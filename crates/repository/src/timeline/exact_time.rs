//! The revision of a time, more exactly than the log was read. Objects say when they were written, and each kubelet writes the time into its Lease every
//! 10 s.

use change_log::{History, InSegment, Mark};
use jiff::Timestamp;
use kubernetes_objects::{NODE_LEASES, renewed_at_s, stored, written_at};
use std::ops::ControlFlow;

/// What all keys begin with.
pub const ALL: &[Vec<u8>] = &[Vec::new()];

/// When a change was made, as its value says.
fn time_in(key: &[u8], value: &[u8]) -> Option<Timestamp> {
    let is_lease = NODE_LEASES
        .iter()
        .any(|prefix| key.starts_with(prefix.as_bytes()));
    match is_lease.then(|| renewed_at_s(value)).flatten() {
        Some(second) => Timestamp::from_second(second).ok(),
        None => written_at(value),
    }
}

/// Who wrote an object, with the times. Some changes have none, such as those of the replicas alone: then nothing says when they were made.
fn writers(value: &[u8]) -> Vec<[Option<serde_json::Value>; 4]> {
    let stored = stored::read(value, 0).ok();
    let writers = stored.and_then(|stored| {
        let writers = stored.object.pointer("/metadata/managedFields")?;
        Some(writers.as_array()?.clone())
    });
    let writers = writers.unwrap_or_default().into_iter();
    let writers = writers.filter(|writer| writer.get("time").is_some());
    // Who removes a field leaves nothing but a shorter list of what others have written.
    let name = |writer: serde_json::Value| {
        ["manager", "operation", "subresource", "time"].map(|part| writer.get(part).cloned())
    };
    writers.map(name).collect()
}

/// The last change between two readings of the log that was made at the latest at `time`. Keys that begin with one of `prefixes` are asked, and the Leases of
/// nodes. `None` if none of them says so.
///
/// Clocks of API servers and nodes differ. What one of them wrote later counts as later, with all that follows.
pub(super) fn last_until(
    history: &History<'_>,
    (after, until): (i64, i64),
    time: Timestamp,
    prefixes: &[Vec<u8>],
) -> Result<Option<Mark>, InSegment> {
    let (mut last, mut first_later) = (None::<Mark>, i64::MAX);
    let mut look = |prefix: &[u8]| {
        let mut before: Option<(Vec<u8>, Vec<u8>)> = None;
        history.versions(prefix, after, until, &mut |version| {
            let record = version.record;
            let revision = record.revision.main;
            let at = record.value().and_then(|value| time_in(record.key, value));
            let value = record.value().unwrap_or_default().to_vec();
            let known = before.replace((record.key.to_vec(), value));
            let known = known.filter(|(key, _)| key == record.key);
            let is_new = known.is_none_or(|(key, known)| {
                let last = time_in(&key, &known);
                at > last
                    || at == last && writers(&known) != writers(record.value().unwrap_or_default())
            });
            let at = at.filter(|_| is_new);
            match at.filter(|_| revision > after) {
                Some(at) if at > time => first_later = first_later.min(revision),
                Some(at) if last.is_none_or(|last| last.revision <= revision) => {
                    last = Some(Mark { revision, at });
                }
                _ => {}
            }
            ControlFlow::Continue(())
        })
    };
    if prefixes != ALL {
        for prefix in NODE_LEASES {
            look(prefix.as_bytes())?;
        }
    }
    for prefix in prefixes {
        look(prefix)?;
    }
    if last.is_some_and(|last| last.revision >= first_later) {
        // Changes come by key. A second pass, which ends before the first later one, saves
        // remembering all of them.
        return last_until(history, (after, first_later - 1), time, prefixes);
    }
    Ok(last)
}

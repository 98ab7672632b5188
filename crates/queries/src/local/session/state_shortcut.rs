//! Looks up a key at a time in the segments that are already open. A full query would parse the
//! header of every later segment again, which takes most of a second for a week.

use super::open_segments::OpenSegments;
use change_log::LoggedKeyState;
use jiff::Timestamp;

/// Returns a revision from that time and the key's state at it. `NotChanged` holds up to the end of
/// the log. Returns `None` whenever a full query is needed: near a change to the key, before a gap
/// or a restore, and after an error.
pub(super) fn look_up(
    segments: &mut OpenSegments,
    key: &[u8],
    at: Timestamp,
) -> Option<(i64, LoggedKeyState)> {
    let position = segments
        .listed()
        .iter()
        .rposition(|name| name.since <= at)?;
    let names = segments.listed().get(position..)?.to_vec();
    if names
        .iter()
        .zip(names.iter().skip(1))
        .any(|(name, next)| !name.is_followed_by(next))
    {
        return None;
    }
    let mut revision = None;
    for name in names {
        let after = name.after.last_complete_revision();
        let history = segments
            .covering(name.incarnation.number, after, name.to.main())
            .ok()?;
        let state = if revision.is_some() {
            history.state(key, after).ok()?
        } else {
            let marks = history.marks_around_time(at);
            let earliest = history
                .state(key, *revision.insert(marks.after?.revision))
                .ok()?;
            history
                .state(key, marks.until?.revision)
                .ok()
                .filter(|latest| *latest == earliest)?
        };
        if state != LoggedKeyState::NotChanged {
            return Some((revision?, state));
        }
    }
    Some((revision?, LoggedKeyState::NotChanged))
}

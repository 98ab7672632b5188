//! Chooses which retained backup to scrub, that is, to read again in order to detect disk
//! corruption.
//!
//! One per day is enough: with the usual 34 backups, each is scrubbed about monthly, and that also
//! covers the blocks that it shares with others.

use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

const SCRUB_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

#[derive(Debug, Clone)]
pub struct ScrubCandidate {
    pub name: String,
    /// When the backup was verified.
    pub finished_at: Timestamp,
    /// Whether the backup is known to be corrupt. A later backup may be able to repair it.
    pub is_damaged: bool,
}

/// The backups to scrub today.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScrubPlan {
    /// The least recently read backup.
    pub next: Option<String>,
    /// The other backups that are believed intact. They are scrubbed if `next` is corrupt, because
    /// they may share the bad block or the disk may be failing.
    pub others: Vec<String>,
    /// The corrupt backups, least recently read first. After one failed repair, the rest wait for
    /// another day.
    pub damaged: Vec<String>,
}

/// Returns the backups to scrub now, or none if one was scrubbed within a day. `read` holds the
/// time of each backup's last scrub.
#[must_use]
pub fn plan_scrub(
    kept: &[ScrubCandidate],
    read: &BTreeMap<String, Timestamp>,
    now: Timestamp,
) -> ScrubPlan {
    // Ignore future timestamps, which come from a wrong clock.
    let known = |at: &Timestamp| *at <= now;
    let is_recent = |at: Timestamp| now.duration_since(at) < SCRUB_INTERVAL;
    if read.values().copied().filter(known).any(is_recent) {
        return ScrubPlan::default();
    }
    let last_read = |backup: &ScrubCandidate| {
        let times = [Some(backup.finished_at), read.get(&backup.name).copied()];
        times.into_iter().flatten().filter(known).max()
    };
    let mut order: Vec<_> = kept.iter().collect();
    order.sort_by_key(|backup| last_read(backup));
    let (damaged, intact): (Vec<_>, Vec<_>) =
        order.into_iter().partition(|backup| backup.is_damaged);
    let names =
        |backups: &[&ScrubCandidate]| backups.iter().map(|backup| backup.name.clone()).collect();
    let mut due = ScrubPlan {
        damaged: names(&damaged),
        ..ScrubPlan::default()
    };
    if let Some((next, others)) = intact.split_first()
        && !last_read(next).is_some_and(is_recent)
    {
        due.next = Some(next.name.clone());
        due.others = names(others);
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(hour: i64) -> Timestamp {
        Timestamp::from_second(hour * 3600).unwrap()
    }

    fn kept(backups: &[(&str, i64)]) -> Vec<ScrubCandidate> {
        let backups = backups.iter().map(|(name, finished)| ScrubCandidate {
            name: (*name).into(),
            finished_at: hour(*finished),
            is_damaged: false,
        });
        backups.collect()
    }

    #[test]
    fn scrubs_one_backup_per_day_in_rotation() {
        let kept = kept(&[("a", 0), ("b", 1), ("c", 2)]);
        let mut read = BTreeMap::new();
        let mut order = Vec::new();
        for now in 3..24 * 8 {
            if let Some(name) = plan_scrub(&kept, &read, hour(now)).next {
                read.insert(name.clone(), hour(now));
                order.push((name, now));
            }
        }
        let names: String = order.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, "abcabca", "{order:?}");
        assert!(order.windows(2).all(|two| two[1].1 - two[0].1 == 24));
    }

    #[test]
    fn recent_and_corrupt_backups_are_not_next() {
        let mut backups = kept(&[("a", 30), ("b", 47), ("c", 40)]);
        let nothing = BTreeMap::new();
        assert_eq!(
            plan_scrub(&backups, &nothing, hour(48)),
            ScrubPlan::default()
        );
        backups[2].is_damaged = true;
        let found = plan_scrub(&backups, &nothing, hour(54));
        assert_eq!(found.next.as_deref(), Some("a"));
        assert_eq!(
            (found.others, found.damaged),
            (vec!["b".into()], vec!["c".into()])
        );
    }

    #[test]
    fn future_timestamps_do_not_block_scrubbing() {
        let backups = kept(&[("a", 9000)]);
        let read = BTreeMap::from([("a".to_string(), hour(9001))]);
        assert_eq!(
            plan_scrub(&backups, &read, hour(48)).next.as_deref(),
            Some("a")
        );
    }
}

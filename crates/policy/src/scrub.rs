//! Which kept backups are read again, because a disk can lose what it has kept.
//!
//! One backup a day is enough: with the usual 34, each has its turn about once a month, and reading one also covers all blocks that others
//! share with it.

use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// One backup a day is read again.
const EVERY: SignedDuration = SignedDuration::from_hours(24);

/// A backup, as this choice needs it.
#[derive(Debug, Clone)]
pub struct KeptBackup {
    /// Its name in the repository.
    pub name: String,
    /// When it was proven.
    pub finished_at: Timestamp,
    /// Whether it was found damaged. A later backup may have what it lacks.
    pub is_damaged: bool,
}

/// What is read today.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Due {
    /// The backup that was read longest ago.
    pub next: Option<String>,
    /// All others that are whole, as far as is known. They are read if `next` is found damaged: they can share a block, or their disk fails.
    pub others: Vec<String>,
    /// Those that are damaged, the one that was read longest ago first. As soon as one cannot be repaired, the rest waits for another day.
    pub damaged: Vec<String>,
}

/// What to read now. Nothing if a backup was read within a day. `read` has when each was last read again.
#[must_use]
pub fn due(kept: &[KeptBackup], read: &BTreeMap<String, Timestamp>, now: Timestamp) -> Due {
    // A clock may have been wrong.
    let known = |at: &Timestamp| *at <= now;
    let is_recent = |at: Timestamp| now.duration_since(at) < EVERY;
    if read.values().copied().filter(known).any(is_recent) {
        return Due::default();
    }
    let last_read = |one: &KeptBackup| {
        let times = [Some(one.finished_at), read.get(&one.name).copied()];
        times.into_iter().flatten().filter(known).max()
    };
    let mut order: Vec<_> = kept.iter().collect();
    order.sort_by_key(|one| last_read(one));
    let (damaged, whole): (Vec<_>, Vec<_>) = order.into_iter().partition(|one| one.is_damaged);
    let names = |all: &[&KeptBackup]| all.iter().map(|one| one.name.clone()).collect();
    let mut due = Due {
        damaged: names(&damaged),
        ..Due::default()
    };
    if let Some((next, others)) = whole.split_first()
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

    fn kept(all: &[(&str, i64)]) -> Vec<KeptBackup> {
        let all = all.iter().map(|(name, finished)| KeptBackup {
            name: (*name).into(),
            finished_at: hour(*finished),
            is_damaged: false,
        });
        all.collect()
    }

    #[test]
    fn each_kept_backup_gets_its_turn_one_a_day() {
        let kept = kept(&[("a", 0), ("b", 1), ("c", 2)]);
        let mut read = BTreeMap::new();
        let mut order = Vec::new();
        for now in 3..24 * 8 {
            if let Some(name) = due(&kept, &read, hour(now)).next {
                read.insert(name.clone(), hour(now));
                order.push((name, now));
            }
        }
        let names: String = order.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, "abcabca", "{order:?}");
        assert!(order.windows(2).all(|two| two[1].1 - two[0].1 == 24));
    }

    #[test]
    fn what_was_proven_today_is_not_read_again_and_a_damaged_one_keeps_no_other_from_its_turn() {
        let mut all = kept(&[("a", 30), ("b", 47), ("c", 40)]);
        let nothing = BTreeMap::new();
        assert_eq!(due(&all, &nothing, hour(48)), Due::default());
        all[2].is_damaged = true;
        let found = due(&all, &nothing, hour(54));
        assert_eq!(found.next.as_deref(), Some("a"));
        assert_eq!(
            (found.others, found.damaged),
            (vec!["b".into()], vec!["c".into()])
        );
    }

    #[test]
    fn a_clock_that_was_wrong_keeps_no_backup_from_being_read() {
        let all = kept(&[("a", 9000)]);
        let read = BTreeMap::from([("a".to_string(), hour(9001))]);
        assert_eq!(due(&all, &read, hour(48)).next.as_deref(), Some("a"));
    }
}

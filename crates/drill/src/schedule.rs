//! Decides which node runs a drill on which night, and what it restores.
//!
//! The nodes do not coordinate. Each derives its turn from the date and etcd's member list.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use repository::logbook::Timestamped;
use repository::logbook::drill_event::{DrillEvent, DrillOutcome};
use serde::{Deserialize, Serialize};

const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;
/// Drills start between 03:00 and 06:00 in the time zone of the backup schedule.
const WINDOW_START_S: i64 = 3 * HOUR_S;
const WINDOW_LENGTH_S: i64 = 3 * HOUR_S;
const RETRY_AFTER_SKIP: SignedDuration = SignedDuration::from_hours(1);

/// A node's most recent drills. A skipped one does not hide the last result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastDrills {
    pub completed: Option<Timestamped<DrillEvent>>,
    /// Set if a drill has been skipped since `completed`.
    pub skipped: Option<Timestamped<DrillEvent>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrillSubject {
    NewestBackup,
    OldestBackup,
    PointInTime,
}

/// A member's position among the voting members.
#[derive(Debug, Clone, Copy)]
pub struct MemberRank {
    pub index: i64,
    pub members: i64,
}

impl LastDrills {
    pub fn add(&mut self, drill: Timestamped<DrillEvent>) {
        if drill.what.outcome == DrillOutcome::Skipped {
            self.skipped = Some(drill);
        } else {
            *self = LastDrills {
                completed: Some(drill),
                skipped: None,
            };
        }
    }

    pub fn has_failed(&self) -> bool {
        self.completed
            .as_ref()
            .is_some_and(|last| last.what.outcome == DrillOutcome::Failed)
    }

    /// Returns what to restore if a drill is due. A node's first drill does not wait for the night,
    /// and a node whose drill has failed does not wait for its turn.
    pub fn due(&self, rank: MemberRank, zone: &TimeZone, now: Timestamp) -> Option<DrillSubject> {
        let clock = |at: Timestamp| {
            at.as_second() + i64::from(zone.to_offset(at).seconds()) - WINDOW_START_S
        };
        let (night, members) = (clock(now).div_euclid(DAY_S), rank.members.max(1));
        let is_turn = night.rem_euclid(members) == rank.index;
        if self
            .skipped
            .as_ref()
            .is_some_and(|last| now.duration_since(last.at).abs() < RETRY_AFTER_SKIP)
        {
            return None;
        }
        let Some(last) = &self.completed else {
            return is_turn.then_some(DrillSubject::NewestBackup);
        };
        if clock(now).rem_euclid(DAY_S) >= WINDOW_LENGTH_S
            || clock(last.at).div_euclid(DAY_S) == night
        {
            return None;
        }
        if self.has_failed() {
            // Usually all nodes fail alike, and they must not all load their disks at once.
            if clock(now).rem_euclid(DAY_S) < WINDOW_LENGTH_S / members * rank.index {
                return None;
            }
            let was_point_in_time = last.what.point_in_time.is_some();
            return Some(if was_point_in_time {
                DrillSubject::PointInTime
            } else {
                DrillSubject::NewestBackup
            });
        }
        is_turn.then_some(match (night / members + rank.index).rem_euclid(4) {
            1 => DrillSubject::PointInTime,
            3 => DrillSubject::OldestBackup,
            _ => DrillSubject::NewestBackup,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drill(at: Timestamp, outcome: DrillOutcome) -> Timestamped<DrillEvent> {
        Timestamped {
            at,
            what: DrillEvent {
                outcome,
                ..DrillEvent::default()
            },
        }
    }

    #[test]
    fn exactly_one_node_drills_each_night_and_every_node_tests_every_subject() {
        for (members, zone) in [
            (1, "UTC"),
            (3, "Europe/Helsinki"),
            (4, "America/New_York"),
            (5, "Asia/Kathmandu"),
        ] {
            let zone = TimeZone::get(zone).unwrap();
            let start = jiff::civil::date(2027, 1, 1)
                .at(12, 0, 0, 0)
                .to_zoned(zone.clone())
                .unwrap();
            let mut nodes = vec![(LastDrills::default(), Vec::new()); members as usize];
            let mut dates = Vec::new();
            for step in 0..365 * 48 {
                let now = &start + SignedDuration::from_mins(30 * step);
                for (index, (last, subjects)) in (0..).zip(&mut nodes) {
                    if let Some(subject) =
                        last.due(MemberRank { index, members }, &zone, now.timestamp())
                    {
                        assert!(step == 0 || (3..6).contains(&now.hour()), "{now}");
                        last.add(drill(now.timestamp(), DrillOutcome::Passed));
                        subjects.push(subject);
                        dates.push(now.date());
                    }
                }
            }
            assert!(
                dates.len() == 366 && dates.is_sorted_by(|a, b| a < b),
                "{dates:?}"
            );
            for subject in [DrillSubject::OldestBackup, DrillSubject::PointInTime] {
                assert!(
                    nodes
                        .iter()
                        .all(|(_, subjects)| subjects.contains(&subject))
                );
            }
        }
    }

    #[test]
    fn a_failure_is_retried_the_next_night_and_a_skip_does_not_clear_it() {
        let at = |text: &str| format!("2027-01-{text}:00Z").parse().unwrap();
        for (index, hour) in [(0, 3), (1, 4)] {
            let due = |last: &LastDrills, time: &str| {
                last.due(MemberRank { index, members: 3 }, &TimeZone::UTC, at(time))
                    .is_some()
            };
            let mut last = LastDrills::default();
            last.add(drill(at("01T03:00"), DrillOutcome::Failed));
            assert!(!due(&last, "01T05:00") && due(&last, &format!("02T0{hour}:00")));
            assert!(!due(&last, &format!("02T0{}:59", hour - 1)));
            last.add(drill(at("02T03:00"), DrillOutcome::Skipped));
            assert!(last.has_failed() && !due(&last, "02T03:30") && due(&last, "02T04:00"));
        }
    }
}

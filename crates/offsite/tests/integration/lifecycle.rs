//! Tests the generated bucket lifecycle rules against years of simulated uploads.

use jiff::{SignedDuration, Timestamp};
use offsite::format::{FilledRetentionPeriods, OffsiteRetention, RetentionClass};
use offsite::lifecycle_rules::expiration_days;

const DAY: SignedDuration = SignedDuration::from_hours(24);
const UNITS: usize = 12;

/// The class and lifetime of a simulated pack.
#[derive(Clone, Copy)]
struct Pack {
    class: RetentionClass,
    created: Timestamp,
    expires: Timestamp,
}

/// Simulates two years of uploads every `hours`. Returns how many backups lose a pack early if the
/// store deletes objects after `days`.
fn broken(keep: OffsiteRetention, hours: i64, days: impl Fn(RetentionClass) -> i64) -> usize {
    let mut now: Timestamp = "2026-11-01T00:30:00Z".parse().unwrap();
    let end = now + DAY * 800;
    let mut marks = FilledRetentionPeriods::default();
    let mut packs: [Option<Pack>; UNITS] = [None; UNITS];
    let mut random = 1_u64;
    let mut broken = 0;
    while now < end {
        let lifetime = keep.assign_lifetime(now, &mut marks);
        let new = Pack {
            class: lifetime.class,
            created: now,
            expires: lifetime.packs_expire,
        };
        for (unit, pack) in packs.iter_mut().enumerate() {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            // Some parts of a database change each hour, others nearly never.
            let is_changed = (random >> 33).is_multiple_of(1 << unit);
            let is_lasting = pack.is_some_and(|pack| pack.expires >= lifetime.manifest_expires);
            if is_changed || !is_lasting {
                *pack = Some(new);
            }
        }
        let is_lost = |pack: &Pack| {
            pack.created + DAY * i32::try_from(days(pack.class)).unwrap()
                < lifetime.manifest_expires
        };
        let all = packs.iter().flatten().chain([&new]);
        broken += usize::from(all.into_iter().any(is_lost));
        now += SignedDuration::from_hours(hours);
    }
    broken
}

#[test]
fn lifecycle_rules_never_delete_a_needed_object() {
    for keep in ["h=48,d=14,w=8,m=12", "h=3", "d=90", "w=2,h=500", "m=2"] {
        let keep: OffsiteRetention = keep.parse().unwrap();
        for hours in [1, 5, 40] {
            let broken = broken(keep, hours, |class| expiration_days(keep, class).unwrap());
            assert_eq!(broken, 0, "{keep}, each {hours} hours");
        }
    }
}

#[test]
fn rules_based_only_on_class_duration_would_break_backups() {
    let keep = OffsiteRetention::default();
    let of_class = |class| match class {
        RetentionClass::Hour => 2,
        RetentionClass::Day => 14,
        RetentionClass::Week => 56,
        RetentionClass::Month => 372,
    };
    assert!(broken(keep, 1, of_class) > 1000);
}

#[test]
fn lost_cluster_keeps_recent_backups_a_month_and_one_a_year() {
    let days = RetentionClass::ALL.map(|class| expiration_days(OffsiteRetention::default(), class));
    assert_eq!(days, [Some(32), Some(32), Some(71), Some(466)]);
    // Backups of previous clusters use the last class, regardless of the retention setting.
    let keep = "h=3".parse().unwrap();
    let days =
        RetentionClass::ALL.map(|class| offsite::lifecycle_rules::expiration_days(keep, class));
    assert_eq!(days, [Some(32), None, None, Some(404)]);
}

//! Tests that times, durations and sizes mean what the user typed, or are rejected.

use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp, Zoned};
use policy::duration_parser::parse_duration;
use policy::size_parser::{MIB, parse_size};
use policy::time_parser::parse_time;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

const ZONES: &[&str] = &[
    "Europe/Berlin",
    "America/St_Johns",
    "America/Santiago",
    "Australia/Lord_Howe",
];

#[test]
fn unusual_times_are_exact_or_rejected() {
    let now: Zoned = "2026-10-25T09:30+01:00[Europe/Berlin]".parse().unwrap();
    for (text, expected) in [
        ("2:30 CEST", "10-25 00:30"),
        ("2:30 cet", "10-25 01:30"),
        ("02:30 UTC", "10-25 02:30"),
        ("02:30Z", "10-25 02:30"),
        ("2:30:00 ago", "10-25 06:00"),
        ("yesterday\u{a0}9:00", "10-24 07:00"),
        ("yesterday 22", "10-24 20:00"),
        ("yesterday 22:00-02:00", "10-25 00:00"),
        ("20261020T2200", "10-20 20:00"),
        ("2026-10-20 UTC", "10-20 00:00"),
        ("2026-10-20 22:00:00 +0200 CEST", "10-20 20:00"),
        ("1H30M", "10-25 07:00"),
        ("1d", "10-24 07:30"),
        ("1mo", "09-25 07:30"),
        ("P1M", "09-25 07:30"),
    ] {
        let found = parse_time(text, &now).unwrap().strftime("%m-%d %H:%M");
        assert_eq!(found.to_string(), expected, "{text}");
    }
    for text in [
        "2:30",
        "2026-03-29 02:30",
        "2026-07-01 12:00 CET",
        "8:00 IST",
        "8:00 UTC+2",
        "8:00+02:00 UTC",
        "8:00 pm",
        "8:00pm",
        "8:00 Europe/Nowhere",
        "25:00:00",
        "today -10",
        "1M",
        "1Y2M ago",
        "+1h",
        "1800000000",
        "19000y",
    ] {
        assert!(parse_time(text, &now).is_err(), "{text}");
    }
}

#[test]
fn unusual_durations_and_sizes_are_exact_or_rejected() {
    for (text, seconds) in [
        ("0s", 0),
        ("1.5h", 5400),
        ("PT1M", 60),
        ("2:30:00", 9000),
        ("1w", 604_800),
    ] {
        assert_eq!(parse_duration(text).unwrap().as_secs(), seconds, "{text}");
    }
    for text in [
        "",
        "5",
        "1M",
        "1mo",
        "1y",
        "-1h",
        "1h ago",
        "99999999999999999999s",
    ] {
        assert!(parse_duration(text).is_err(), "{text}");
    }
    for (text, bytes) in [
        ("0", 0),
        ("+2", 2 * MIB),
        ("1.5 gib", 1536 * MIB),
        ("1M", 1_000_000),
    ] {
        assert_eq!(parse_size(text, Some(MIB)), Ok(bytes), "{text}");
    }
    for text in [
        "", "GiB", "1m", "1Mb", "1,5GiB", "1.5", "1.2.3G", "-1G", "1e3",
    ] {
        assert!(parse_size(text, Some(MIB)).is_err(), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_spelling_of_a_time_near_a_clock_change_is_exact(
        (local, other) in (select(ZONES), select(ZONES)),
        start in 1_600_000_000..1_900_000_000i64,
        (distance, age) in (-7200..7200i64, 0..79_000i64),
        quarters in -48..56i32,
        format in select(&["%F %T", "%FT%T", "%F %-H:%M:%S", "%T", "%-H:%M:%S"][..]),
    ) {
        let (local, other) = (TimeZone::get(local).unwrap(), TimeZone::get(other).unwrap());
        let change = local.following(Timestamp::from_second(start).unwrap()).next().unwrap();
        let at = change.timestamp() + SignedDuration::from_secs(distance);
        let now = (at + SignedDuration::from_secs(age)).to_zoned(local.clone());
        let fixed = TimeZone::fixed(Offset::from_seconds(quarters * 900).unwrap());
        for (zone, suffix, can_repeat) in [
            (&local, "", true),
            (&local, " %Z", false),
            (&other, " %Q", true),
            (&other, "[%Q]", true),
            (&fixed, "%:z", false),
            (&fixed, " %z", false),
            (&TimeZone::UTC, " UTC", false),
        ] {
            let zoned = at.to_zoned(zone.clone());
            let text = zoned.strftime(&format!("{format}{suffix}")).to_string();
            let repeats = can_repeat && zone.to_ambiguous_timestamp(zoned.datetime()).is_ambiguous();
            match parse_time(&text, &now) {
                Ok(found) => prop_assert_eq!(found, at, "{} at {}", text, now),
                Err(error) => prop_assert!(repeats, "{} at {}", error, now),
            }
        }
    }

    #[test]
    fn a_duration_means_the_same_as_a_time_that_long_ago(
        (days, hours, minutes) in (0..999u64, 0..99u64, 1..999u64),
        space in select(&["", " "][..]),
    ) {
        let text = format!("{days}{space}d{space}{hours}h{space}{minutes}m");
        let duration = parse_duration(&text).unwrap();
        prop_assert_eq!(duration.as_secs(), ((days * 24 + hours) * 60 + minutes) * 60);
        let now = Timestamp::UNIX_EPOCH;
        prop_assert_eq!(parse_time(&text, &now.to_zoned(TimeZone::UTC)), Ok(now - duration));
    }

    #[test]
    fn a_size_is_exact_or_too_large(
        (number, shift) in (any::<u64>(), 0..64),
        (unit, bytes) in select(&[("B", 1), ("kB", 1000), ("Mi", MIB), (" TiB", 1 << 40)][..]),
    ) {
        let number: u64 = number >> shift;
        let found = parse_size(&format!("{number}{unit}"), None);
        prop_assert_eq!(found.ok(), number.checked_mul(bytes));
    }

    #[test]
    fn no_input_causes_a_panic(text in "([0-9]{1,20}|9999-12-31|23:59|today|ago|[-+:. TZMdyé/\\[\\]]){0,8}") {
        let _ = parse_time(&text, &Timestamp::UNIX_EPOCH.to_zoned(TimeZone::UTC));
        let _ = (parse_duration(&text), parse_size(&text, Some(MIB)));
    }
}

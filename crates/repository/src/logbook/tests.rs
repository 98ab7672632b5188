//! Tests the logbook's folding, size limits and tolerance of corrupt or unknown lines.

use super::event::{Backup, Because, Copied, CopyFailure, Failure, NewIncarnation, line_of};
use super::{At, Day, Event};
use crate::logbook::daily_summary::{MAX_BYTES, Object};
use crate::logbook::format::{End, KEPT_DAYS, date_of, days, end, folded};
use crate::logbook::resource_sizes::Sizes;
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

const DAY_S: i64 = 24 * 3600;

fn start() -> Timestamp {
    "2026-01-01T00:00:00Z".parse().unwrap()
}

fn after(seconds: i64) -> Timestamp {
    start() + SignedDuration::from_secs(seconds)
}

fn backup(revision: i64) -> Event {
    Event::Backup(Backup {
        name: "2026-11-22_031500".into(),
        took_ms: 1234,
        bytes: 1_234_567_890,
        written_bytes: 12_345_678,
        revision,
        keys: 123_456,
        cluster_id: "7953e40dc976563a".into(),
        life: Some("2026-11-20_031500".into()),
        etcd: "3.6.6".into(),
        program: "0.1.0".into(),
        kubernetes: Some("v1.35.0".into()),
    })
}

fn failure() -> Event {
    Event::Failure(Failure {
        reason: "member".into(),
        problem: "cannot connect to https://127.0.0.1:2379: connection refused".into(),
    })
}

fn life() -> Event {
    Event::Life(NewIncarnation {
        because: Because::RevisionFell,
        revision: 7,
        cluster_id: "7953e40dc976563a".into(),
    })
}

fn sizes(resources: usize) -> Event {
    let mut sizes = Sizes::default();
    for number in 0..resources {
        let key = format!("/registry/example.com/customresources{number:04}/namespace/name");
        for _ in 0..3 {
            sizes.count(key.as_bytes(), 123_456_789 + number as u64);
        }
    }
    Event::Sizes(sizes)
}

fn text(lines: impl IntoIterator<Item = (i64, Event)>) -> Vec<u8> {
    let lines = lines.into_iter();
    lines
        .flat_map(|(seconds, what)| {
            line_of(&At {
                at: after(seconds),
                what,
            })
        })
        .collect()
}

/// Sums each counter over all days.
fn totals(text: &[u8]) -> [u64; 9] {
    let mut totals = [0; 9];
    for day in days(text, date_of(start())).values() {
        let of_day = [
            day.backups.count,
            day.backups.took_ms,
            day.backups.written_bytes,
            day.failures.count,
            day.failures.reasons.values().sum(),
            day.copies.count,
            day.copies.failures,
            day.events.len() as u64 + day.more_events,
            day.damaged_lines,
        ];
        for (total, one) in totals.iter_mut().zip(of_day) {
            *total += one;
        }
    }
    totals
}

fn any_line() -> impl Strategy<Value = Vec<u8>> {
    let events = prop_oneof![
        (1..i64::MAX).prop_map(backup),
        Just(failure()),
        Just(life()),
        (0..20usize).prop_map(sizes),
        Just(Event::Copy(Copied {
            backup: "2026-11-22_031500".into(),
            place: "s3://backups/etcd".into(),
            sent_bytes: u64::MAX / 3,
        })),
        Just(Event::CopyFailure(CopyFailure {
            place: "s3://backups/etcd".into(),
            problem: "no answer".into(),
        })),
    ];
    let known = (0..40 * DAY_S, events).prop_map(|line| text([line]));
    let later = (0..40 * DAY_S).prop_map(|seconds| {
        format!(
            "{{\"at\":\"{}\",\"kind\":\"comet\",\"tail\":[1]}}\n",
            after(seconds)
        )
        .into_bytes()
    });
    let damaged = "[^\n]{1,40}".prop_map(|line| format!("{line}\n").into_bytes());
    prop_oneof![8 => known, 1 => later, 1 => damaged]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn what_happened_is_counted_the_same_before_and_after_folding(
        lines in proptest::collection::vec(any_line(), 0..60),
        split in 0..60usize,
        now in (0..50 * DAY_S).prop_map(after),
    ) {
        let all = lines.concat();
        let once = folded(&all, now);
        prop_assert_eq!(totals(&once), totals(&all));
        // Folding partway through must give the same totals.
        let (first, rest) = lines.split_at(split.min(lines.len()));
        let twice = folded(&[folded(&first.concat(), now), rest.concat()].concat(), now);
        prop_assert_eq!(totals(&twice), totals(&all));
        prop_assert_eq!(folded(&once, now), once);
    }

    #[test]
    fn any_bytes_can_be_read_and_folded(bytes: Vec<u8>, now in (0..50 * DAY_S).prop_map(after)) {
        let _ = end(&bytes, now);
        let _ = days(&folded(&bytes, now), date_of(now));
    }
}

#[test]
fn thirteen_months_stay_and_a_wrong_clock_removes_none_of_them() {
    let written = text((0..500).map(|day| (day * DAY_S + 60, backup(day))));
    let kept = folded(&written, after(500 * DAY_S));
    let dates: Vec<_> = days(&kept, date_of(start())).into_keys().collect();
    assert_eq!(dates.len(), KEPT_DAYS);
    assert_eq!(*dates.last().unwrap(), date_of(after(499 * DAY_S)));
    // The clock's battery dies, and then it is set to a year far in the future.
    for wrong in ["1970-01-01T00:00:10Z", "2045-01-01T00:00:00Z"] {
        let wrong: Timestamp = wrong.parse().unwrap();
        let line = line_of(&At {
            at: wrong,
            what: backup(1),
        });
        let now = folded(&[folded(&kept, wrong), line].concat(), after(500 * DAY_S));
        let stay = days(&now, date_of(start())).into_keys();
        let lost = dates.len() - stay.filter(|date| dates.contains(date)).count();
        assert!(lost <= 1, "{wrong}: {lost}");
    }
}

#[test]
fn thirteen_months_of_backups_every_five_minutes_have_less_than_4_mib() {
    let mut lines = text((0..288).map(|run| (run * 300, backup(1_234_567_890 + run))));
    lines.extend(text([(1, sizes(400)), (2, failure()), (3, life())]));
    let day = String::from_utf8(folded(&lines, after(DAY_S))).unwrap();
    // Each day is like the first one.
    let book = (0..KEPT_DAYS as i64).map(|number| {
        let date = date_of(after(number * DAY_S)).to_string();
        day.replace("2026-01-01", &date)
    });
    let book = book.collect::<String>().into_bytes();
    let book = folded(&book, after(KEPT_DAYS as i64 * DAY_S));
    println!("{KEPT_DAYS} days have {} bytes", book.len());
    assert!(book.len() < 4 << 20, "{}", book.len());
    let days = days(&book, date_of(start()));
    assert_eq!(days.len(), KEPT_DAYS);
    for day in days.values() {
        assert_eq!(day.backups.count, 288);
        let sizes = &day.sizes.as_ref().unwrap().what;
        assert!(sizes.resources.len() > 60, "{}", sizes.resources.len());
        assert_eq!(sizes.total().objects, 1200);
    }
}

#[test]
fn a_day_with_a_failure_each_second_has_a_limit_before_it_ends() {
    let line = text([(5, failure())]).len();
    let many = text((0..DAY_S / 20).map(|second| (second, failure())));
    let noon = after(DAY_S / 2);
    assert!(many.len() > 256 << 10 && end(&many, noon).must_fold);
    let folded = folded(&many, noon);
    assert!(folded.len() < line * 4, "{}", folded.len());
    assert!(!end(&folded, noon).must_fold);
    assert_eq!(totals(&folded)[3], DAY_S as u64 / 20);
}

#[test]
fn the_end_says_what_the_next_line_needs() {
    assert_eq!(end(b"", start()), End::default());
    let before = text([(0, backup(1)), (1, sizes(1)), (2, failure())]);
    let found = end(&before, after(3));
    assert_eq!(found.last_backup.as_ref().unwrap().revision, 1);
    assert!(found.has_sizes && !found.must_fold && !found.is_torn);
    let tomorrow = after(DAY_S);
    assert!(end(&before, tomorrow).must_fold && !end(&before, tomorrow).has_sizes);
    // The tail can start mid-line, and its last line can be torn.
    let torn = &before[10..before.len() - 5];
    assert!(end(torn, after(3)).is_torn);
    let folded = folded(&before, tomorrow);
    assert_eq!(end(&folded, tomorrow).last_backup, found.last_backup);
}

#[test]
fn a_damaged_line_takes_no_other_with_it() {
    let mut lines = text([(0, backup(1)), (1, backup(2)), (2, backup(3))]);
    let middle = lines.len() / 2;
    lines[middle] = 0;
    lines.extend(b"{\"at\":\"2026-01-01T00:0");
    for text in [lines.clone(), folded(&lines, after(DAY_S))] {
        assert_eq!((totals(&text)[0], totals(&text)[8]), (2, 2));
    }
}

#[test]
fn what_a_later_version_has_written_stays() {
    let day = "{\"at\":\"2026-01-01T00:00:00Z\",\"kind\":\"day\",\"comets\":7,\"backups\":{\"count\":1,\"comets\":8}}\n";
    assert_eq!(folded(day.as_bytes(), after(DAY_S)), day.as_bytes());
    let rare = "{\"at\":\"2026-01-01T00:00:01Z\",\"kind\":\"restore\",\"operation\":\"restore\",\"comets\":9}";
    let both = folded(format!("{day}{rare}\n").as_bytes(), after(DAY_S));
    let day: Object = serde_json::from_slice(&both).unwrap();
    assert_eq!(day["comets"], 7);
    assert_eq!(
        day["events"][0],
        serde_json::from_str::<serde_json::Value>(rare).unwrap()
    );
}

#[test]
fn a_day_is_short_whatever_its_lines_have() {
    let long = "x".repeat(5000);
    let mut day = Day::default();
    for at in 0..40 {
        let event = Event::Failure(Failure {
            reason: format!("{at}{long}"),
            problem: long.clone(),
        });
        day.add(serde_json::from_slice(&text([(at, event)])).unwrap());
        day.add(serde_json::from_slice(&text([(at, life())])).unwrap());
    }
    let line = day.line(start());
    assert!(line.len() <= MAX_BYTES);
    assert_eq!((totals(&line)[3], totals(&line)[7]), (40, 40));
}

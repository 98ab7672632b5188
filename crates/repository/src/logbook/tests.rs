//! Tests the logbook's folding, size limits and tolerance of corrupt or unknown lines.

use super::event::{
    BackupFailureEvent, BackupSuccessEvent, NewIncarnationCause, NewIncarnationEvent, UploadEvent,
    UploadFailureEvent, encode_line,
};
use super::{DailySummary, LogbookEvent, Timestamped};
use crate::logbook::daily_summary::{MAX_SUMMARY_BYTES, RawLogbookLine};
use crate::logbook::format::{
    LogbookTail, RETAINED_DAYS, daily_summaries, fold_days, parse_tail, utc_date,
};
use crate::logbook::resource_sizes::ResourceSizes;
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

const DAY_S: i64 = 24 * 3600;

fn start() -> Timestamp {
    "2026-01-01T00:00:00Z".parse().unwrap()
}

fn after(seconds: i64) -> Timestamp {
    start() + SignedDuration::from_secs(seconds)
}

fn backup(revision: i64) -> LogbookEvent {
    LogbookEvent::Backup(BackupSuccessEvent {
        name: "2026-11-22_031500".into(),
        took_ms: 1234,
        bytes: 1_234_567_890,
        written_bytes: 12_345_678,
        revision,
        keys: 123_456,
        cluster_id: "7953e40dc976563a".into(),
        incarnation: Some("2026-11-20_031500".into()),
        etcd: "3.6.6".into(),
        program: "0.1.0".into(),
        kubernetes: Some("v1.35.0".into()),
    })
}

fn failure() -> LogbookEvent {
    LogbookEvent::Failure(BackupFailureEvent {
        reason: "member".into(),
        problem: "cannot connect to https://127.0.0.1:2379: connection refused".into(),
    })
}

fn incarnation() -> LogbookEvent {
    LogbookEvent::Life(NewIncarnationEvent {
        because: NewIncarnationCause::RevisionFell,
        revision: 7,
        cluster_id: "7953e40dc976563a".into(),
    })
}

fn sizes(resources: usize) -> LogbookEvent {
    let mut sizes = ResourceSizes::default();
    for number in 0..resources {
        let key = format!("/registry/example.com/customresources{number:04}/namespace/name");
        for _ in 0..3 {
            sizes.count(key.as_bytes(), 123_456_789 + number as u64);
        }
    }
    LogbookEvent::Sizes(sizes)
}

fn text(lines: impl IntoIterator<Item = (i64, LogbookEvent)>) -> Vec<u8> {
    let lines = lines.into_iter();
    lines
        .flat_map(|(seconds, what)| {
            encode_line(&Timestamped {
                at: after(seconds),
                what,
            })
        })
        .collect()
}

/// Sums each counter over all days.
fn totals(text: &[u8]) -> [u64; 9] {
    let mut totals = [0; 9];
    for day in daily_summaries(text, utc_date(start())).values() {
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
        Just(incarnation()),
        (0..20usize).prop_map(sizes),
        Just(LogbookEvent::Copy(UploadEvent {
            backup: "2026-11-22_031500".into(),
            place: "s3://backups/etcd".into(),
            sent_bytes: u64::MAX / 3,
        })),
        Just(LogbookEvent::CopyFailure(UploadFailureEvent {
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
    fn folding_preserves_totals(
        lines in proptest::collection::vec(any_line(), 0..60),
        split in 0..60usize,
        now in (0..50 * DAY_S).prop_map(after),
    ) {
        let all = lines.concat();
        let once = fold_days(&all, now);
        prop_assert_eq!(totals(&once), totals(&all));
        // Folding partway through must give the same totals.
        let (first, rest) = lines.split_at(split.min(lines.len()));
        let twice = fold_days(&[fold_days(&first.concat(), now), rest.concat()].concat(), now);
        prop_assert_eq!(totals(&twice), totals(&all));
        prop_assert_eq!(fold_days(&once, now), once);
    }

    #[test]
    fn any_bytes_can_be_read_and_folded(bytes: Vec<u8>, now in (0..50 * DAY_S).prop_map(after)) {
        let _ = parse_tail(&bytes, now);
        let _ = daily_summaries(&fold_days(&bytes, now), utc_date(now));
    }
}

#[test]
fn retains_thirteen_months_despite_wrong_clock() {
    let written = text((0..500).map(|day| (day * DAY_S + 60, backup(day))));
    let kept = fold_days(&written, after(500 * DAY_S));
    let dates: Vec<_> = daily_summaries(&kept, utc_date(start()))
        .into_keys()
        .collect();
    assert_eq!(dates.len(), RETAINED_DAYS);
    assert_eq!(*dates.last().unwrap(), utc_date(after(499 * DAY_S)));
    // The clock's battery dies, and then it is set to a year far in the future.
    for wrong in ["1970-01-01T00:00:10Z", "2045-01-01T00:00:00Z"] {
        let wrong: Timestamp = wrong.parse().unwrap();
        let line = encode_line(&Timestamped {
            at: wrong,
            what: backup(1),
        });
        let now = fold_days(
            &[fold_days(&kept, wrong), line].concat(),
            after(500 * DAY_S),
        );
        let stay = daily_summaries(&now, utc_date(start())).into_keys();
        let lost = dates.len() - stay.filter(|date| dates.contains(date)).count();
        assert!(lost <= 1, "{wrong}: {lost}");
    }
}

#[test]
fn full_logbook_stays_under_4_mib() {
    let mut lines = text((0..288).map(|run| (run * 300, backup(1_234_567_890 + run))));
    lines.extend(text([(1, sizes(400)), (2, failure()), (3, incarnation())]));
    let day = String::from_utf8(fold_days(&lines, after(DAY_S))).unwrap();
    // Each day is like the first one.
    let book = (0..RETAINED_DAYS as i64).map(|number| {
        let date = utc_date(after(number * DAY_S)).to_string();
        day.replace("2026-01-01", &date)
    });
    let book = book.collect::<String>().into_bytes();
    let book = fold_days(&book, after(RETAINED_DAYS as i64 * DAY_S));
    println!("{RETAINED_DAYS} days have {} bytes", book.len());
    assert!(book.len() < 4 << 20, "{}", book.len());
    let days = daily_summaries(&book, utc_date(start()));
    assert_eq!(days.len(), RETAINED_DAYS);
    for day in days.values() {
        assert_eq!(day.backups.count, 288);
        let sizes = &day.sizes.as_ref().unwrap().what;
        assert!(sizes.resources.len() > 60, "{}", sizes.resources.len());
        assert_eq!(sizes.total().objects, 1200);
    }
}

#[test]
fn busy_day_is_folded_early() {
    let line = text([(5, failure())]).len();
    let many = text((0..DAY_S / 20).map(|second| (second, failure())));
    let noon = after(DAY_S / 2);
    assert!(many.len() > 256 << 10 && parse_tail(&many, noon).must_fold);
    let folded = fold_days(&many, noon);
    assert!(folded.len() < line * 4, "{}", folded.len());
    assert!(!parse_tail(&folded, noon).must_fold);
    assert_eq!(totals(&folded)[3], DAY_S as u64 / 20);
}

#[test]
fn tail_reports_writer_state() {
    assert_eq!(parse_tail(b"", start()), LogbookTail::default());
    let before = text([(0, backup(1)), (1, sizes(1)), (2, failure())]);
    let found = parse_tail(&before, after(3));
    assert_eq!(found.last_backup.as_ref().unwrap().revision, 1);
    assert!(found.has_sizes && !found.must_fold && !found.is_torn);
    let tomorrow = after(DAY_S);
    assert!(parse_tail(&before, tomorrow).must_fold && !parse_tail(&before, tomorrow).has_sizes);
    // The tail can start mid-line, and its last line can be torn.
    let torn = &before[10..before.len() - 5];
    assert!(parse_tail(torn, after(3)).is_torn);
    let folded = fold_days(&before, tomorrow);
    assert_eq!(parse_tail(&folded, tomorrow).last_backup, found.last_backup);
}

#[test]
fn corrupt_line_affects_no_others() {
    let mut lines = text([(0, backup(1)), (1, backup(2)), (2, backup(3))]);
    let middle = lines.len() / 2;
    lines[middle] = 0;
    lines.extend(b"{\"at\":\"2026-01-01T00:0");
    for text in [lines.clone(), fold_days(&lines, after(DAY_S))] {
        assert_eq!((totals(&text)[0], totals(&text)[8]), (2, 2));
    }
}

#[test]
fn unknown_fields_are_preserved() {
    let day = "{\"at\":\"2026-01-01T00:00:00Z\",\"kind\":\"day\",\"comets\":7,\"backups\":{\"count\":1,\"comets\":8}}\n";
    assert_eq!(fold_days(day.as_bytes(), after(DAY_S)), day.as_bytes());
    let rare = "{\"at\":\"2026-01-01T00:00:01Z\",\"kind\":\"restore\",\"operation\":\"restore\",\"comets\":9}";
    let both = fold_days(format!("{day}{rare}\n").as_bytes(), after(DAY_S));
    let day: RawLogbookLine = serde_json::from_slice(&both).unwrap();
    assert_eq!(day["comets"], 7);
    assert_eq!(
        day["events"][0],
        serde_json::from_str::<serde_json::Value>(rare).unwrap()
    );
}

#[test]
fn summary_size_is_bounded() {
    let long = "x".repeat(5000);
    let mut day = DailySummary::default();
    for at in 0..40 {
        let event = LogbookEvent::Failure(BackupFailureEvent {
            reason: format!("{at}{long}"),
            problem: long.clone(),
        });
        day.add(serde_json::from_slice(&text([(at, event)])).unwrap());
        day.add(serde_json::from_slice(&text([(at, incarnation())])).unwrap());
    }
    let line = day.into_line(start());
    assert!(line.len() <= MAX_SUMMARY_BYTES);
    assert_eq!((totals(&line)[3], totals(&line)[7]), (40, 40));
}

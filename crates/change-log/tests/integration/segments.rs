//! Tests that segments handle corruption, new cluster incarnations, and large values and
//! transactions.

use crate::model::{Cluster, Log};
use change_log::{
    IngestStart, LogHistory, LoggedKeyState, Segment, SegmentError, SourceDatabase,
    is_same_incarnation, merge,
};

/// Returns a cluster whose keys have several versions, and a log that has read it twice.
fn logged() -> (Cluster, Log) {
    let (mut cluster, mut log) = (Cluster::default(), Log::default());
    for round in 0..20u8 {
        for key in 0..9 {
            cluster.put(&Cluster::key(key), &[round ^ key; 300]);
        }
        if round % 10 == 9 {
            log.read(&cluster);
        }
    }
    (cluster, log)
}

#[test]
fn corrupt_or_truncated_segment_is_rejected() {
    let (_, log) = logged();
    let (name, _, file) = log.in_order()[1];
    let records = |file: Vec<u8>| {
        let segment = Segment::open(name, Box::new(file)).ok()?;
        let mut records = segment.records(b"").ok()?;
        let mut all = Vec::new();
        while let Some(record) = records.current() {
            all.push((record.key.to_vec(), record.stored.to_vec()));
            records.advance().ok()?;
        }
        Some(all)
    };
    let whole = records(file.clone()).unwrap();
    // Nine keys with ten changes, and the record before them.
    assert_eq!(whole.len(), 99);
    for at in (0..file.len()).step_by(3) {
        let mut changed = file.clone();
        changed[at] ^= 0x10;
        assert_eq!(records(changed), None, "byte {at}");
        assert_eq!(records(file[..at].to_vec()), None, "cut at {at}");
    }
}

#[test]
fn newer_format_is_not_reported_as_corruption() {
    let (_, log) = logged();
    let (name, _, file) = log.in_order()[1];
    let mut later = file.clone();
    assert_eq!(later.pop(), Some(b'1'));
    later.push(b'2');
    let error = Segment::open(name, Box::new(later)).err().unwrap();
    assert!(
        matches!(error, SegmentError::Newer { found: 2, known: 1 }),
        "{error}"
    );
}

#[test]
fn invalid_database_is_reported_as_corrupt() {
    for file in [Vec::new(), vec![0; 1 << 16]] {
        let error = SourceDatabase::open(&file).err().unwrap();
        assert!(error.is_corruption(), "{error}");
    }
}

#[test]
fn a_segment_with_the_name_of_another_one_is_refused() {
    let (_, log) = logged();
    let all = log.in_order();
    let error = Segment::open(&all[0].0, Box::new(all[1].2.clone()))
        .err()
        .unwrap();
    assert!(
        error
            .to_string()
            .contains("the file name does not match the contents"),
        "{error}"
    );
}

#[test]
fn reset_or_diverged_cluster_starts_a_new_incarnation() {
    let (mut cluster, log) = logged();
    let newest = |log: &Log| {
        let (name, head, _) = log.in_order().pop().unwrap();
        (*name, head.clone())
    };
    let start = |cluster: &Cluster, id: u64| {
        let file = cluster.database();
        IngestStart::for_database(
            &SourceDatabase::open(&file).unwrap(),
            id,
            Some(&newest(&log)),
        )
        .unwrap()
    };
    assert_eq!(start(&cluster, 0).incarnation.number, 1);
    cluster.put(b"more", b"");
    cluster.compact(cluster.revision - 1);
    assert_eq!(start(&cluster, 0).incarnation.number, 1, "it continues");
    assert_eq!(
        start(&cluster, 7).incarnation.number,
        2,
        "another cluster ID"
    );
    assert_eq!(
        start(&Cluster::default(), 0).incarnation.number,
        2,
        "emptied"
    );
    // A cluster that was restored from a backup and then diverged.
    let (mut restored, _) = logged();
    restored.put(b"other", b"");
    assert_eq!(
        start(&restored, 0).incarnation.number,
        1,
        "the same up to here"
    );
    let mut restored = Cluster::default();
    while restored.revision < cluster.revision + 5 {
        restored.put(b"other", b"value");
    }
    assert_eq!(
        start(&restored, 0).incarnation.number,
        2,
        "another record there"
    );
}

#[test]
fn rebuilt_cluster_has_a_different_history() {
    let same = |one: &Cluster, other: &Cluster| {
        let (one, other) = (one.database(), other.database());
        let [one, other] = [&one, &other].map(|file| SourceDatabase::open(file).unwrap());
        let same = is_same_incarnation(&one, &other).unwrap();
        assert_eq!(is_same_incarnation(&other, &one).unwrap(), same);
        same
    };
    let grow = |cluster: &mut Cluster, changes: usize, value: &[u8]| {
        for number in 0..changes {
            let key = [&b"key"[..], number.to_string().as_bytes()].concat();
            cluster.put(&key, value);
        }
    };
    // The larger sizes span several pages.
    for size in [1, 6, 7, 8, 50, 300] {
        let mut old = Cluster::default();
        assert_eq!(same(&old, &old), None);
        grow(&mut old, size, b"old");
        let before = old.database();
        let before = SourceDatabase::open(&before).unwrap();
        for (later, compacted) in [(0, 0), (5, 0), (40, 20), (40, 320)] {
            grow(&mut old, later, b"later");
            old.compact(compacted.min(old.revision));
            let file = old.database();
            let now = SourceDatabase::open(&file).unwrap();
            // Compaction can remove every record that the two databases have in common.
            let is_comparable = compacted == 0;
            let found = is_same_incarnation(&now, &before).unwrap();
            assert_ne!(found, Some(false), "{size} {later}");
            assert!(found.is_some() || !is_comparable, "{size} {later}");
            for rebuilt in [size, size + 1, 1000] {
                let mut new = Cluster::default();
                grow(&mut new, rebuilt, b"new");
                let found = same(&old, &new);
                assert_ne!(found, Some(true), "{size} {later} {rebuilt}");
                assert!(found.is_some() || !is_comparable, "{size} {later}");
            }
        }
    }
}

#[test]
fn complete_log_continues_an_empty_database() {
    let empty = Cluster::default().database();
    let leads = |log: &Log| {
        let history = LogHistory::new(log.segments());
        history
            .continues(&SourceDatabase::open(&empty).unwrap())
            .unwrap()
    };
    assert!(!leads(&Log::default()), "there is no log");
    let (mut cluster, log) = logged();
    assert!(leads(&log));
    // The first changes were compacted before they were read.
    cluster.compact(50);
    let mut later = Log::default();
    later.read(&cluster);
    assert!(!leads(&later));
}

#[test]
fn large_values_round_trip_and_oversized_ones_are_omitted() {
    let (mut cluster, mut log) = (Cluster::default(), Log::default());
    let random = |mut seed: u64, len: usize| -> Vec<u8> {
        let mut next = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 56) as u8
        };
        (0..len).map(|_| next()).collect()
    };
    cluster.put(b"a", b"old");
    let (long, longer) = (random(1, 3 << 19), random(2, 9 << 20));
    cluster.put(b"long", &long);
    log.read(&cluster);
    for key in [b"a", b"b", b"c"] {
        cluster.put(key, &long);
    }
    cluster.put(b"longer", &longer);
    cluster.put(b"longer", b"short");
    log.read(&cluster);
    let history = LogHistory::new(log.segments());
    let at = |key: &[u8], revision| history.state(key, revision).unwrap();
    for key in [&b"a"[..], b"b", b"c", b"long"] {
        let (revision, stored) = cluster.at(key, cluster.revision).unwrap();
        assert!(at(key, cluster.revision) == LoggedKeyState::Exists { revision, stored });
    }
    let revision = cluster.revision - 1;
    let without_value = LoggedKeyState::Exists {
        revision,
        stored: None,
    };
    assert!(at(b"longer", revision) == without_value);
    assert!(matches!(
        at(b"longer", revision + 1),
        LoggedKeyState::Exists {
            stored: Some(_),
            ..
        }
    ));
}

#[test]
fn a_transaction_that_does_not_fit_in_memory_is_read_in_parts() {
    let (mut cluster, mut log) = (Cluster::default(), Log::default());
    let names: Vec<_> = (0..8000)
        .map(|number| format!("/registry/events/{number:01000}"))
        .collect();
    cluster.change_all(
        names
            .iter()
            .map(|name| (name.as_bytes(), Some(&b"value"[..]))),
    );
    cluster.change_all(names.iter().map(|name| (name.as_bytes(), None)));
    log.read(&cluster);
    let segments = log.segments();
    assert!(segments.len() > 2, "{}", segments.len());
    let history = LogHistory::new(log.segments());
    for name in names.iter().step_by(999) {
        assert!(matches!(
            history.state(name.as_bytes(), 2).unwrap(),
            LoggedKeyState::Exists { .. }
        ));
        assert_eq!(
            history.state(name.as_bytes(), 3).unwrap(),
            LoggedKeyState::Deleted { revision: 3 }
        );
    }
    let mut out = Vec::new();
    let head = merge(&segments, &["/registry/events/"], 1, &mut out).unwrap();
    assert_eq!((head.records, head.to.as_str()), (0, "3"));
}

//! Tests that a log fed by random watch events dates each change correctly and accepts no gap.

use change_log::key_index::{KeyIndex, KeyIndexTable};
use change_log::{
    IngestStart, LogHistory, RaftProgress, Segment, SegmentWriteOptions, SourceDatabase,
    WatchBatch, WatchContinuityCheck, WatchResponse, WatchedChange, build_key_index,
};
use etcd_file::ScratchStorage;
use jiff::Timestamp;
use proptest::prelude::*;
use std::ops::ControlFlow;
use test_support::bolt_file::{BoltFileOptions, write};
use test_support::etcd_content::{MvccModel, key_value};

fn at(millisecond: i64) -> Timestamp {
    Timestamp::from_millisecond(1_800_000_000_000 + millisecond).unwrap()
}

/// The changes of a revision that creates `keys` keys, as a watcher that is in sync receives them.
fn changes(revision: i64, keys: usize, received_at: Timestamp) -> Vec<WatchedChange> {
    let put = |index| {
        let key = format!("{revision}/{index}");
        key_value(key.as_bytes(), revision, revision, 1, b"value", 0)
    };
    let events: Vec<_> = (0..keys).map(put).collect();
    let response = WatchResponse {
        revision,
        created_at_revision: 1,
        received_at,
    };
    let mut all = Vec::new();
    let events = events.iter().map(|event| (false, event.as_slice()));
    response.decode(events, &mut |one| all.push(one)).unwrap();
    all
}

/// Returns the start of a log for an empty etcd, and its key index.
fn empty_log() -> (IngestStart, KeyIndex<'static>) {
    let file = write(
        &MvccModel::default().database(),
        &BoltFileOptions::default(),
    );
    let database = SourceDatabase::open(&file).unwrap();
    let start = IngestStart::for_database(&database, 7, None).unwrap();
    let scratch = || Ok(Box::new(Vec::new()) as Box<dyn ScratchStorage>);
    let (mut table, mut go_on) = (Vec::new(), |_| ControlFlow::Continue(()));
    let (incarnation, after) = (start.incarnation, start.after);
    build_key_index(
        &database,
        incarnation,
        after,
        [1, 2],
        &scratch,
        &mut go_on,
        &mut table,
    )
    .unwrap();
    let places = KeyIndex::open(KeyIndexTable::open(Box::new(table)).unwrap(), None).unwrap();
    (start.unchanged_at(1, at(0)), places)
}

proptest! {
    #[test]
    fn every_change_is_dated_to_its_second_wherever_segments_end(
        steps in prop::collection::vec((prop_oneof![0..700i64, 0..9000i64], 1..4usize, 0..12usize), 1..40),
    ) {
        let (start, mut places) = empty_log();
        let mut batch = WatchBatch::new(start);
        let (mut segments, mut times, mut now) = (Vec::new(), Vec::new(), 0);
        for (index, &(pause_ms, keys, cut_after)) in steps.iter().enumerate() {
            now += pause_ms;
            times.push(at(now / 1000 * 1000));
            for (sub, change) in changes(index as i64 + 2, keys, at(now)).iter().enumerate() {
                batch.push(change, None).unwrap();
                if sub == cut_after || change.ends_revision && index + 1 == steps.len() {
                    let writing = SegmentWriteOptions { excluded: &[], level: 1 };
                    let mut file = Vec::new();
                    let raft = (0, RaftProgress::default());
                    let head = batch.write(raft, &mut places, writing, &mut file).unwrap();
                    let name = head.name().unwrap();
                    segments.push(Segment::open(&name, Box::new(file)).unwrap());
                    batch = WatchBatch::new(IngestStart::after_segment(&name, &head));
                }
            }
        }
        let history = LogHistory::new(segments);
        for pair in history.segments().windows(2) {
            prop_assert_eq!((pair[0].to, pair[0].until), (pair[1].after, pair[1].since));
        }
        for (time, revision) in times.iter().zip(2..) {
            prop_assert_eq!(history.marks_around_revision(revision).second(), Some(*time));
        }
        // A point in time includes every change before it, and none after it.
        for second in 0..=now / 1000 + 1 {
            let time = at(second * 1000);
            let expected = 1 + times.iter().filter(|made| **made < time).count() as i64;
            prop_assert_eq!(history.marks_around_time(time).after.unwrap().revision, expected);
        }
    }

    #[test]
    fn a_change_is_accepted_only_directly_after_its_predecessor(
        sizes in prop::collection::vec(1..4usize, 2..12),
        snapshot in 1..6i64,
        lost in any::<prop::sample::Index>(),
    ) {
        let revisions = sizes.iter().zip(2..);
        let all: Vec<_> = revisions.flat_map(|(keys, main)| changes(main, *keys, at(0))).collect();
        let mut delivered = all.clone();
        delivered.remove(lost.index(all.len()));
        let mut continuity = WatchContinuityCheck::after_snapshot(snapshot);
        let results = delivered.iter().map_while(|one| Some((one, continuity.accept(one).ok()?)));
        let accepted: Vec<_> = results.filter_map(|(one, is_new)| is_new.then_some(one)).collect();
        let new = all.iter().filter(|one| one.revision.main > snapshot);
        let expected: Vec<_> = new.take_while(|one| delivered.contains(one)).collect();
        prop_assert_eq!(accepted, expected);
    }
}

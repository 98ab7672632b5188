//! Tests that the log agrees with a model of the cluster for random histories.

use crate::model::{Cluster, Log};
use change_log::{LogHistory, LoggedKeyState};
use proptest::prelude::*;

#[derive(Debug, Clone)]
enum Step {
    /// One transaction. Each entry is a key, and whether it is put or deleted.
    Change(Vec<(u8, bool)>),
    DeleteAll,
    /// Compacts up to this many revisions before the newest one.
    Compact(i64),
    Read,
    LosePlaces,
    Merge,
}

fn step() -> impl Strategy<Value = Step> {
    let change = (0..12u8, prop::bool::weighted(0.7));
    prop_oneof![
        20 => prop::collection::vec(change, 1..6).prop_map(Step::Change),
        1 => Just(Step::DeleteAll),
        3 => (0..12i64).prop_map(Step::Compact),
        6 => Just(Step::Read),
        1 => Just(Step::LosePlaces),
        2 => Just(Step::Merge),
    ]
}

/// Compares the answers for each key at each revision.
fn compare(cluster: &Cluster, log: &Log) {
    let history = LogHistory::new(log.segments());
    let names = history.segments();
    let has_gap = names.windows(2).any(|two| !two[0].is_followed_by(&two[1]));
    // A compaction can remove the newest deletions before they are read: the log ends before them.
    let end = names.last().map_or(0, |name| name.to.main());
    for number in 0..12u8 {
        let key = Cluster::key(number);
        for revision in 1..=log.read_up_to {
            let expected = cluster.at(&key, revision);
            match history.state(&key, revision).unwrap() {
                LoggedKeyState::Exists {
                    revision: at,
                    stored,
                } => assert_eq!(Some((at, stored)), expected, "{number} at {revision}"),
                LoggedKeyState::Deleted { .. } | LoggedKeyState::NotCreated => {
                    assert_eq!(expected, None, "{number} at {revision}");
                }
                LoggedKeyState::NotChanged => {
                    assert_eq!(cluster.at(&key, end), expected, "{number} at {revision}");
                }
                LoggedKeyState::Unknown => assert!(
                    has_gap || revision > end || revision < names[0].after.main(),
                    "{number} at {revision}"
                ),
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    #[test]
    fn key_states_match_the_model_or_are_unknown(steps in prop::collection::vec(step(), 1..50)) {
        let mut cluster = Cluster::default();
        let mut log = Log::default();
        for step in steps {
            match step {
                Step::Change(changes) => cluster.change(&changes),
                Step::DeleteAll => cluster.change(&(0..12).map(|key| (key, false)).collect::<Vec<_>>()),
                Step::Compact(before) => cluster.compact(cluster.revision - before),
                Step::Read => log.read(&cluster),
                Step::LosePlaces => log.places = None,
                Step::Merge => {
                    log.merge();
                }
            }
        }
        log.read(&cluster);
        compare(&cluster, &log);
        while log.merge() {}
        compare(&cluster, &log);
    }
}

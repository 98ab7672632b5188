//! Tests that in random histories with several incarnations, `get` and `restore` return the state
//! that a real etcd had at the requested time, or report that it is unknown.

use crate::incarnations::scenario::random::{
    IncarnationStart, QUESTIONS, history, shrink_failure, wrong_answers,
};

fn assert_right(seed: u64, starts: &[IncarnationStart]) {
    if let Some(wrong) = wrong_answers(&history(seed, starts), &QUESTIONS) {
        panic!("{wrong}");
    }
}

#[test]
fn random_history_with_one_incarnation() {
    assert_right(1, &[]);
}

#[test]
fn random_history_with_emptied_etcd() {
    assert_right(1, &[IncarnationStart::Emptied]);
}

#[test]
fn random_history_with_etcdutl_restores() {
    assert_right(1, &[IncarnationStart::Etcdutl]);
}

#[test]
fn random_history_with_bumped_etcdutl_restores() {
    assert_right(1, &[IncarnationStart::EtcdutlWithBump]);
}

#[test]
fn random_history_with_lifeboat_restores() {
    assert_right(1, &[IncarnationStart::Lifeboat]);
}

#[test]
fn random_history_with_point_in_time_restores() {
    assert_right(1, &[IncarnationStart::LifeboatToTime]);
}

#[test]
fn random_history_with_reverted_data_dirs() {
    assert_right(1, &[IncarnationStart::CopyPutBack]);
}

#[test]
#[ignore = "takes about ten minutes: five histories per query and type of etcd reset or restore"]
fn many_random_histories_are_answered_as_they_were() {
    let mut wrong_count = 0;
    for kind in [
        IncarnationStart::Emptied,
        IncarnationStart::Etcdutl,
        IncarnationStart::EtcdutlWithBump,
        IncarnationStart::Lifeboat,
        IncarnationStart::LifeboatToTime,
        IncarnationStart::CopyPutBack,
    ] {
        for question in QUESTIONS {
            let smallest =
                (1..=5).find_map(|seed| shrink_failure(history(seed, &[kind]), question));
            if let Some(smallest) = smallest {
                println!("{kind:?} {question:?} {smallest}");
                wrong_count += 1;
            }
        }
    }
    assert_eq!(wrong_count, 0);
}

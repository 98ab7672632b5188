//! Tests that in random histories with several incarnations, `get` and `restore` return the state
//! that a real etcd had at the requested time, or report that it is unknown.

use crate::incarnations::scenario::random::{NewLife, QUESTIONS, history, smallest, wrong_answers};

fn assert_right(seed: u64, new_lives: &[NewLife]) {
    if let Some(wrong) = wrong_answers(&history(seed, new_lives), &QUESTIONS) {
        panic!("{wrong}");
    }
}

#[test]
fn a_random_history_of_one_life_is_answered_as_it_was() {
    assert_right(1, &[]);
}

#[test]
fn random_histories_with_emptied_etcds_are_answered_as_they_were() {
    assert_right(1, &[NewLife::Emptied]);
}

#[test]
fn random_histories_with_restores_by_etcdutl_are_answered_as_they_were() {
    assert_right(1, &[NewLife::Etcdutl]);
}

#[test]
fn random_histories_with_restores_by_etcdutl_to_higher_revisions_are_answered_as_they_were() {
    assert_right(1, &[NewLife::EtcdutlWithBump]);
}

#[test]
fn random_histories_with_our_own_restores_are_answered_as_they_were() {
    assert_right(1, &[NewLife::Lifeboat]);
}

#[test]
fn random_histories_with_our_own_restores_of_any_moment_are_answered_as_they_were() {
    assert_right(1, &[NewLife::LifeboatToTime]);
}

#[test]
fn random_histories_with_old_data_directories_are_answered_as_they_were() {
    assert_right(1, &[NewLife::CopyPutBack]);
}

#[test]
#[ignore = "takes some ten minutes: five histories for each question and each way to begin a new life"]
fn many_random_histories_are_answered_as_they_were() {
    let mut wrong_count = 0;
    for kind in [
        NewLife::Emptied,
        NewLife::Etcdutl,
        NewLife::EtcdutlWithBump,
        NewLife::Lifeboat,
        NewLife::LifeboatToTime,
        NewLife::CopyPutBack,
    ] {
        for question in QUESTIONS {
            let smallest = (1..=5).find_map(|seed| smallest(history(seed, &[kind]), question));
            if let Some(smallest) = smallest {
                println!("{kind:?} {question:?} {smallest}");
                wrong_count += 1;
            }
        }
    }
    assert_eq!(wrong_count, 0);
}

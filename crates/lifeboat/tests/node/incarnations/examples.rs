//! Tests `get` and `restore` in handwritten scenarios that span several incarnations.
//!
//! The commands must return the state that a real etcd had at the requested time, or report that it
//! is unknown. They never silently return the state of another incarnation. The steps and queries
//! are defined in the `scenario` module.

use crate::incarnations::scenario::{ClusterScenario, DAY, HOUR};
use crate::support::node::restore::restored;
use crate::support::node::text;
use jiff::Timestamp;

/// Builds a cluster that lost changes when etcdutl restored its first backup. At the returned time,
/// `web` was `new`.
fn restored_by_etcdutl(bump: Option<u32>) -> Option<(ClusterScenario, Timestamp)> {
    let mut story = ClusterScenario::begin()?;
    story.put("web", "old");
    let first = story.back_up();
    story.later(HOUR);
    story.put("web", "new");
    story.put("shop", "open");
    story.back_up();
    let before = story.truth.last_observed_at();
    story.later(HOUR);
    story.restore_with_etcdutl(&first, bump);
    Some((story, before))
}

/// Writes until the new incarnation has passed the last revision of the previous one.
fn pass_the_old_revision(story: &mut ClusterScenario) {
    for number in 0..5 {
        story.put(&format!("later-{number}"), "of the new life");
    }
    story.back_up();
    story.later(HOUR);
}

#[test]
fn state_before_a_restore_by_etcdutl_is_shown_and_restored_as_it_was() {
    let Some((mut story, before)) = restored_by_etcdutl(None) else {
        return;
    };
    let twice = story.truth.now().revision + 1;
    pass_the_old_revision(&mut story);
    story.ask_get(before);
    story.ask_restore_to(before);
    // A revision that occurred in both incarnations is not restored silently.
    story.ask_restore_to_revision(twice);
    story.ask_restore_to_revision(twice + 1);
    story.end();
}

#[test]
fn history_shows_only_real_changes_after_etcdutl_restore() {
    let Some((mut story, _)) = restored_by_etcdutl(None) else {
        return;
    };
    story.put("web", "of the new life");
    story.delete("web");
    pass_the_old_revision(&mut story);
    story.ask_log();
    story.end();
}

#[test]
fn what_happened_before_a_restore_is_still_known_after_it() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    let first = story.back_up();
    story.put("web", "lost");
    story.back_up();
    story.later(HOUR);
    story.delete("web");
    story.back_up();
    story.later(HOUR);
    story.restore_with_etcdutl(&first, None);
    pass_the_old_revision(&mut story);
    let log = story.says(&["log", "configmaps", "-n", "shop"]);
    let of_web = log.lines().filter(|line| line.contains("shop/web"));
    assert_eq!(of_web.count(), 2, "{log}");
    assert!(
        log.contains("etcd was reset or restored (earlier history:"),
        "{log}"
    );
    let before = ["--at", "before-deletion"];
    let get = ["get", "configmap/web", "-n", "shop", "-o", "yaml"];
    let web = story.says(&[&get[..], &before].concat());
    assert!(web.contains("is: lost"), "{web}");
    story.end();
}

/// Builds a cluster that etcd-lifeboat restored with `flags`.
fn restored_by_lifeboat(flags: &[&str]) -> Option<(ClusterScenario, Timestamp)> {
    let mut story = ClusterScenario::begin()?;
    story.put("web", "old");
    let first = story.back_up();
    story.later(HOUR);
    story.put("web", "new");
    story.put("shop", "open");
    story.back_up();
    let before = story.truth.last_observed_at();
    story.later(HOUR);
    story.restore_with_lifeboat(&[&[first.as_str()], flags].concat());
    pass_the_old_revision(&mut story);
    Some((story, before))
}

#[test]
fn state_before_our_own_restore_is_shown_and_restored_as_it_was() {
    let Some((mut story, before)) = restored_by_lifeboat(&["--bump-revision", "auto"]) else {
        return;
    };
    story.ask_get(before);
    story.ask_restore_to(before);
    story.end();
}

#[test]
fn get_shows_objects_from_before_a_restore_with_the_old_token() {
    let flags = ["--initial-cluster-token", "etcd-cluster"];
    let Some((mut story, before)) = restored_by_lifeboat(&flags) else {
        return;
    };
    story.ask_get(before);
    story.end();
}

#[test]
fn get_and_restore_mean_the_same_revision_by_a_time() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "0");
    story.back_up();
    let mut times = Vec::new();
    for minute in 1..4 {
        story.later(1);
        story.put("web", &minute.to_string());
        times.push(story.now());
    }
    story.later(1);
    story.read_changes();
    story.back_up();
    for at in times {
        let shown = story.get_all(at).state.unwrap();
        let restored = story.restored(&["--to", &at.to_string()]);
        story.must_know(&restored, &shown);
    }
    story.end();
}

#[test]
fn latest_ignores_previous_incarnation_with_higher_revisions() {
    let Some((mut story, _)) = restored_by_etcdutl(Some(1_000_000)) else {
        return;
    };
    story.put("web", "of the second life");
    let second = story.back_up();
    story.ask_restore_latest();
    story.later(HOUR);
    story.put("web", "given up");
    story.back_up();
    story.later(HOUR);
    story.restore_with_etcdutl(&second, None);
    story.put("web", "of the third life");
    story.back_up();
    story.ask_restore_latest();
    story.end();
}

#[test]
fn latest_follows_a_restore_from_before_a_revision_bump() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "first");
    let first = story.back_up();
    story.later(HOUR);
    story.restore_with_etcdutl(&first, Some(1_000_000));
    story.put("web", "wrong");
    story.back_up();
    story.later(HOUR);
    story.restore_with_etcdutl(&first, None);
    for day in 0..3 {
        story.put("web", &format!("right on day {day}"));
        story.back_up();
        story.later(DAY);
    }
    story.ask_restore_latest();
    story.end();
}

#[test]
fn a_revision_that_an_emptied_etcd_had_again_is_not_restored_in_silence() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "old");
    story.put("shop", "open");
    story.back_up();
    let twice = story.truth.now().revision;
    story.later(HOUR);
    story.empty_etcd();
    pass_the_old_revision(&mut story);
    story.ask_restore_to_revision(twice);
    story.end();
}

#[test]
fn new_cluster_at_the_same_revision_is_a_new_incarnation() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "of the lost cluster");
    story.back_up();
    let before = story.truth.last_observed_at();
    story.empty_etcd();
    story.put("web", "of the running cluster");
    story.back_up();
    story.ask_get(before);
    story.ask_get(story.truth.last_observed_at());
    story.end();
}

/// Builds a cluster that was emptied, then rewritten and compacted before its first backup. Also
/// returns the last backup of the previous cluster.
fn emptied_and_compacted() -> Option<(ClusterScenario, Timestamp, String)> {
    let mut story = ClusterScenario::begin()?;
    story.put("web", "old");
    story.put("shop", "open");
    let lost = story.back_up();
    let before = story.truth.last_observed_at();
    story.later(HOUR);
    story.empty_etcd();
    for number in 0..4 {
        story.put("web", &format!("{number} of the new life"));
    }
    story.write_all_again();
    story.compact();
    story.back_up();
    story.later(HOUR);
    Some((story, before, lost))
}

#[test]
fn a_lost_cluster_is_known_after_all_old_keys_of_the_new_one_are_compacted() {
    let Some((mut story, before, _)) = emptied_and_compacted() else {
        return;
    };
    story.ask_get(before);
    story.ask_restore_to(before);
    story.ask_restore_latest();
    story.end();
}

/// Takes more backups of the current incarnation than retention keeps.
fn replace_all_backups(story: &mut ClusterScenario) {
    for day in 0..4 {
        story.put("web", &format!("day {day}"));
        story.back_up_with(&["--type=RetentionNumber", "--max-number-of-backups=2"]);
        story.later(DAY);
    }
}

#[test]
fn last_backup_of_lost_cluster_is_retained_after_compaction() {
    let Some((mut story, _, lost)) = emptied_and_compacted() else {
        return;
    };
    replace_all_backups(&mut story);
    story.must_have(&lost);
    story.end();
}

/// Builds a cluster whose data directory was replaced with an old copy after a change and a backup.
fn with_reverted_data_dir() -> Option<(ClusterScenario, Timestamp, String)> {
    let mut story = ClusterScenario::begin()?;
    story.put("web", "old");
    story.back_up();
    let copy = story.copy_data_dir();
    story.later(HOUR);
    story.put("web", "new");
    story.put("shop", "open");
    let given_up = story.back_up();
    let before = story.truth.last_observed_at();
    story.later(HOUR);
    story.revert_data_dir(&copy);
    pass_the_old_revision(&mut story);
    Some((story, before, given_up))
}

#[test]
fn state_before_a_data_dir_revert_is_shown_and_restored_as_it_was() {
    let Some((mut story, before, _)) = with_reverted_data_dir() else {
        return;
    };
    story.ask_get(before);
    story.ask_restore_to(before);
    story.ask_restore_latest();
    story.end();
}

#[test]
fn last_backup_before_a_data_dir_revert_is_retained() {
    let Some((mut story, _, given_up)) = with_reverted_data_dir() else {
        return;
    };
    replace_all_backups(&mut story);
    story.must_have(&given_up);
    story.end();
}

#[test]
fn last_backup_before_a_data_dir_revert_survives_compaction() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "old");
    let copy = story.copy_data_dir();
    story.put("shop", "open");
    let given_up = story.back_up();
    story.revert_data_dir(&copy);
    story.write_all_again();
    story.compact();
    replace_all_backups(&mut story);
    story.must_have(&given_up);
    story.end();
}

#[test]
fn the_last_backup_before_a_restore_by_etcdutl_stays_after_a_compaction() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "old");
    let first = story.back_up();
    story.put("shop", "open");
    let given_up = story.back_up();
    story.restore_with_etcdutl(&first, None);
    story.write_all_again();
    story.compact();
    replace_all_backups(&mut story);
    story.must_have(&given_up);
    story.end();
}

#[test]
fn latest_prefers_new_cluster_over_one_with_higher_revisions() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "first");
    let first = story.back_up();
    story.restore_with_etcdutl(&first, Some(1_000_000));
    story.put("web", "lost");
    story.back_up();
    story.empty_etcd();
    replace_all_backups(&mut story);
    story.ask_restore_latest();
    story.end();
}

#[test]
fn without_kubernetes_the_latest_backup_is_that_of_the_running_cluster() {
    let Some(mut story) = ClusterScenario::begin_without_kubernetes() else {
        return;
    };
    story.put("web", "first");
    let first = story.back_up();
    story.restore_with_etcdutl(&first, Some(1_000_000));
    story.put("web", "given up");
    story.back_up();
    story.restore_with_etcdutl(&first, None);
    replace_all_backups(&mut story);
    let right = story.truth.now().state.clone();
    let latest = story.restored(&["--bump-revision", "auto"]);
    story.must_know(&latest, &right);
    story.end();
}

#[test]
fn the_log_has_only_changes_that_really_were_after_etcd_was_emptied() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "old");
    story.put("shop", "open");
    story.back_up();
    story.empty_etcd();
    story.put("shop", "of the new life");
    story.read_changes();
    story.put("web", "of the new life");
    story.put("shop", "closed");
    story.back_up();
    story.ask_log();
    story.end();
}

#[test]
fn recovery_windows_of_every_incarnation_are_restorable() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    let mut first: Option<String> = None;
    for incarnation in 0..3 {
        if let Some(first) = &first {
            story.restore_with_etcdutl(first, None);
        }
        for hour in 0..3 {
            story.put("web", &format!("life {incarnation}, hour {hour}"));
            let backup = story.back_up();
            first.get_or_insert(backup);
            story.later(HOUR);
        }
    }
    story.ask_list();
    story.end();
}

#[test]
fn last_backups_of_two_previous_clusters_are_retained_for_13_months() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    let keep = ["--type=RetentionNumber", "--max-number-of-backups=2"];
    let mut former = Vec::new();
    for incarnation in ["first", "second", "running"] {
        story.put("web", incarnation);
        let older = story.back_up_with(&keep);
        story.later(HOUR);
        story.put("web", &format!("{incarnation}, and later"));
        if incarnation != "running" {
            former.push((story.back_up_with(&keep), story.truth.last_observed_at()));
            story.later(DAY);
            story.restore_with_etcdutl(&older, None);
        }
    }
    for month in 0..14 {
        story.later(28 * DAY);
        story.put("web", &format!("month {month}"));
        story.back_up_with(&keep);
        story.prune(&keep);
        for (backup, _) in &former {
            story.must_have(backup);
        }
    }
    for (_, at) in former {
        story.ask_get(at);
        story.ask_restore_to(at);
    }
    story.end();
}

#[test]
fn last_backup_of_first_cluster_survives_two_quick_restores() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "0");
    let first = story.back_up();
    story.put("web", "1");
    story.put("order", "important");
    let lost = story.back_up();
    story.later(HOUR);
    story.restore_with_etcdutl(&first, None);
    // As many changes as the first cluster had, and one more, but only of one object.
    for number in 0..3 {
        story.put("web", &format!("of the second {number}"));
    }
    story.compact();
    let second = story.back_up();
    story.put("web", "wrong again");
    story.back_up();
    story.later(HOUR);
    story.restore_with_etcdutl(&second, None);
    // Nothing is written before the next backup.
    story.back_up();
    replace_all_backups(&mut story);
    story.must_have(&lost);
    story.end();
}

#[test]
fn lost_cluster_is_restorable_although_its_last_backup_is_corrupt() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "old");
    let before = story.back_up();
    let last = story.back_up();
    let snapshot = story.repository().join(&last);
    let snapshot = snapshot.join(format!("snapshot_{last}.db"));
    let mut damaged = std::fs::read(&snapshot).unwrap();
    damaged[8192..20480].fill(7);
    std::fs::write(&snapshot, damaged).unwrap();
    story.empty_etcd();
    replace_all_backups(&mut story);
    let data_dir = story.repository().with_file_name("restored");
    let restore = ["restore", &last, "--data-dir", data_dir.to_str().unwrap()];
    let refused = story.says(&restore);
    let named = format!("Try the previous backup, {before}");
    assert!(refused.contains(&named), "{refused}");
    let restore = ["restore", &before, "--data-dir", data_dir.to_str().unwrap()];
    assert!(!story.refuses(&restore));
    story.end();
}

#[test]
fn previous_cluster_is_forgotten_only_on_request() {
    let Some(mut story) = ClusterScenario::begin() else {
        return;
    };
    story.put("web", "old");
    let lost = story.back_up();
    story.empty_etcd();
    story.put("web", "new");
    let running = story.back_up();
    let listed = story.list();
    let expected = format!("{lost} is the last backup taken before etcd was reset or restored");
    assert!(listed.contains(&expected), "{listed}");
    let dir = story.repository();
    story.prune(&["--forget", &lost, "--dry-run"]);
    assert!(dir.join(&lost).exists());
    story.prune(&["--forget", &lost]);
    assert!(!dir.join(&lost).exists());
    assert!(story.refuses(&["prune-backups", "--forget", &running]));
    assert!(dir.join(&running).exists());
    story.end();
}

#[test]
fn restore_to_a_point_after_the_newest_backup_abandons_the_later_changes() {
    let Some(mut story) = ClusterScenario::begin_without_kubernetes() else {
        return;
    };
    // The same token gives both restored clusters the same IDs.
    let token = "--initial-cluster-token=fixed";
    story.put("web", "old");
    story.back_up();
    story.restore_with_lifeboat(&["latest", token]);
    story.back_up();
    for value in ["good", "broken"] {
        story.put("web", value);
        story.read_changes();
    }
    story.restore_with_lifeboat(&["latest", "--at-revision=3", token]);
    story.back_up();
    let repository = story.repository();
    let data = repository.with_extension("restored");
    let result = restored(&[
        "--newest",
        "--backup-dir",
        text(&repository),
        "--data-dir",
        text(&data),
    ]);
    assert_eq!(result["revision"], 3);
}

//! Tests off-site backups of rebuilt clusters: backups of the previous cluster are retained, and
//! `latest` resolves as it does on a node.

mod imported;

use crate::offsite::fixture::{HOUR, OffsiteFixture};
use crate::support::node;
use crate::support::node::{fill_with_noise, names, text, told};
use serde_json::Value;
use std::process::Command;
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};

const DAY: i64 = 24 * HOUR;
const RESET: &str = "etcd was reset or restored between";
const SENT: &str = "also uploaded";

#[test]
fn lost_cluster_is_latest_for_a_day_and_retained_for_a_year() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let last = stage.lose_a_cluster();
    let said = stage.copy();
    assert!(said.contains(&format!("{SENT} {last}")), "{said}");
    // The backup is uploaded only once, even if the node loses its upload state.
    assert!(!stage.copy().contains(SENT));
    std::fs::remove_dir_all(stage.path("backups/.offsite")).unwrap();
    assert!(!stage.copy().contains(SENT));

    let (fetched, said) = stage.fetch("latest");
    assert_eq!(fetched, last, "{said}");
    assert!(
        said.contains("cluster created 3 May 2026, 31 keys"),
        "{said}"
    );
    assert!(said.contains("To use another backup"), "{said}");
    let (url, key) = (stage.url(), stage.at("private"));
    let restore = ["restore", &url, "--offsite-key", &key, "--data-dir"];
    let restored = stage.run(&[&restore[..], &[&stage.at("restored")]].concat());
    assert!(told(&restored).contains("To use another backup"));

    // The upload of the next hour is retained for two days.
    for pause in [HOUR, 2 * DAY, 2 * DAY, 2 * DAY] {
        stage.clock.move_by(pause);
        stage.write(1);
        stage.back_up();
        stage.copy();
    }
    let pruned = told(&stage.run(&["offsite", "prune", &url]));
    assert!(!pruned.starts_with("deleted 0"), "{pruned}");
    assert_eq!(stage.fetch(&last).0, last);
    // The new cluster has existed for more than a day.
    let newest = names(&stage.path("backups"), "backup").remove(0);
    assert_eq!(stage.fetch("latest").0, newest);

    let listed = told(&stage.run(&["offsite", "list", &url]));
    let line = |name: &str| listed.lines().find(|line| line.contains(name)).unwrap();
    assert!(line(&last).contains("previous cluster, ended"), "{listed}");
    assert!(!line(&newest).contains("previous"), "{listed}");
    let known = told(&stage.run(&["offsite", "list", &url, "--key", &key]));
    assert!(
        known.contains("previous cluster, created 3 May 2026, ended"),
        "{known}"
    );
    let listed = stage.run(&["offsite", "list", &url, "--output", "json"]);
    let listed: Vec<Value> = serde_json::from_slice(&listed.stdout).unwrap();
    let former = listed.iter().filter(|line| line["name"] == *last);
    let former: Vec<_> = former.map(|line| &line["copies"][0]).collect();
    assert_eq!(former.len(), 1);
    assert!(former[0]["former_cluster"]["ended_at"].is_string());
}

#[test]
fn failed_upload_of_lost_cluster_warns_and_is_retried() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let last = stage.lose_a_cluster();
    let mut warnings = 0;
    for step in 1.. {
        let mut copying = stage.copy_command();
        copying.env("LIFEBOAT_TEST_FAILS_AT_STEP", format!("{step}:ENOSPC"));
        let output = stage.output_of(copying);
        if !output.status.success() {
            continue;
        }
        // The last steps come after the upload has completed.
        if !told(&output).contains("warning: cannot upload the last backup taken before") {
            break;
        }
        warnings += 1;
    }
    assert!(warnings > 0);
    assert_eq!(stage.fetch(&last).0, last);
    assert!(!stage.copy().contains(SENT));
}

#[test]
fn server_uploads_the_last_backup_of_a_lost_cluster() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    fill_with_noise(&stage.server, 1);
    let last = stage.lose_a_cluster();
    let (url, public) = (stage.url(), stage.at("public"));
    let flags = [
        "--offsite",
        &url,
        "--offsite-recipients",
        &public,
        "--offsite-schedule=@every 1s",
    ];
    let backups = stage.path("backups");
    let agent = stage
        .clock
        .start(&stage.server, &backups, stage.dir.path(), &flags);
    let log = agent.wait_for("uploaded a backup taken before etcd was reset or restored");
    assert!(log.contains(&last), "{log}");
    assert_eq!(stage.fetch(&last).0, last);
}

#[test]
fn of_three_clusters_on_one_node_the_one_that_ran_until_now_is_the_latest() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let lose_all = |stage: &mut OffsiteFixture| {
        stage.build_again();
        std::fs::remove_dir_all(stage.path("backups")).unwrap();
        stage.clock.move_by(HOUR);
    };
    // The oldest cluster had the most data, and was abandoned.
    stage.write(150);
    stage.back_up();
    stage.copy();
    lose_all(&mut stage);
    let mut meant = String::new();
    for _ in 0..3 {
        stage.write(10);
        meant = stage.back_up();
        stage.copy();
        stage.clock.move_by(7 * DAY);
    }
    lose_all(&mut stage);
    stage.write(1);
    let running = stage.back_up();
    stage.copy();
    let (latest, said) = stage.fetch("latest");
    assert_eq!(latest, meant, "{said}");
    assert!(said.contains(&running), "{said}");
}

#[test]
fn downloaded_old_backup_sorts_after_newer_local_ones() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let make = |stage: &mut OffsiteFixture, count| {
        let made = (0..count).map(|_| {
            stage.clock.move_by(HOUR);
            stage.write(1);
            stage.back_up()
        });
        made.collect::<Vec<_>>()
    };
    let before = make(&mut stage, 3);
    stage.copy();
    // The backup disk was replaced, so sequence numbers restart.
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    let after = make(&mut stage, 2);
    let (url, key, backups) = (stage.url(), stage.at("private"), stage.at("backups"));
    let to = ["--key", &key, "--to", &backups];
    stage.run(&[&["offsite", "fetch", &url, &before[2]], &to[..]].concat());
    let listed = stage.run(&["list", "--backup-path", &backups, "--output", "json"]);
    let listed: Value = serde_json::from_slice(&listed.stdout).unwrap();
    let listed = listed.as_array().unwrap().iter();
    let listed: Vec<_> = listed.map(|one| one["name"].as_str().unwrap()).collect();
    assert_eq!(listed, [&after[1], &after[0], &before[2]]);
}

#[test]
fn downloaded_backup_is_not_uploaded_as_a_previous_cluster() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let of_others = stage.lose_a_cluster();
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    stage.write(5);
    stage.back_up();
    let (url, key, backups) = (stage.url(), stage.at("private"), stage.at("backups"));
    let to = ["--key", &key, "--to", &backups];
    stage.run(&[&["offsite", "fetch", &url, &of_others], &to[..]].concat());
    stage.clock.move_by(HOUR);
    stage.back_up();
    std::fs::rename(stage.path("store"), stage.path("other store")).unwrap();
    std::fs::create_dir(stage.path("store")).unwrap();
    let said = stage.copy();
    assert!(!said.contains(SENT), "{said}");
}

#[test]
fn new_backup_disk_is_not_treated_as_a_new_cluster() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.write(3);
    stage.back_up();
    stage.copy();
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    stage.clock.move_by(60);
    stage.write(1);
    let newest = stage.back_up();
    stage.copy();
    let (latest, said) = stage.fetch("latest");
    assert_eq!(latest, newest);
    assert!(!said.contains(RESET), "{said}");
}

#[test]
fn temporarily_wrong_clock_does_not_make_latest_stale() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.write(3);
    stage.back_up();
    stage.copy();
    stage.clock.move_by(300 * DAY);
    stage.back_up();
    stage.clock.move_by(-300 * DAY);
    stage.write(1);
    // This backup's name sorts after the one taken with the wrong clock.
    let ahead = stage.back_up();
    stage.copy();
    assert_eq!(stage.fetch("latest").0, ahead);
    let listed = told(&stage.run(&["offsite", "list", &stage.url()]));
    let mut lines = listed.lines();
    let line = lines.find(|line| line.starts_with(&ahead)).unwrap();
    let came = stage.clock.now().strftime("uploaded at %Y-%m-%d %H:%M");
    let (_, rest) = line.split_once(&came.to_string()).expect(&listed);
    assert!(rest.contains("(the node's clock was wrong)"), "{listed}");
}

#[test]
fn identical_clusters_sharing_a_destination_are_distinguished() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    // Another site was built from the same image, so its etcd has the same addresses and IDs.
    stage.create_cluster("first", "2026-05-03T10:00:00Z");
    stage.write(30);
    stage.back_up();
    stage.copy();
    stage.clock.move_by(HOUR);
    stage.go_to_the_other_site();
    stage.create_cluster("second", "2026-06-12T10:00:00Z");
    stage.write(30);
    stage.back_up();
    assert!(!stage.copy().contains("another server"));
    let mut newest = String::new();
    for _ in 0..3 {
        stage.clock.move_by(DAY);
        stage.go_to_the_other_site();
        stage.write(1);
        let before = std::mem::replace(&mut newest, stage.back_up());
        let said = stage.copy();
        let warning = format!("node name and cluster ID. Its most recent backup is {before}");
        assert!(said.contains(&warning), "{said}");
    }
    let said = stage.fetch_fails(&["latest"]);
    assert!(said.contains("cluster created 12 June 2026"), "{said}");
    assert!(said.contains("cluster created 3 May 2026"), "{said}");
    // The same holds for any time before.
    let time = stage.clock.now() - jiff::SignedDuration::from_hours(12);
    let said = stage.fetch_fails(&["latest", "--not-after", &time.to_string()]);
    assert!(
        said.contains("several clusters") && !said.contains(&newest),
        "{said}"
    );
}

#[test]
fn fetch_latest_mentions_a_recently_lost_cluster() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let last = stage.lose_a_cluster();
    for (pause, is_named) in [(3 * DAY, true), (40 * DAY, false)] {
        stage.copy();
        stage.clock.move_by(pause);
        stage.write(1);
        let newest = stage.back_up();
        stage.copy();
        let (fetched, said) = stage.fetch("latest");
        assert_eq!(fetched, newest);
        assert_eq!(said.contains(&last), is_named, "{said}");
    }
}

#[test]
fn reverted_vm_does_not_hide_its_newer_offsite_backups() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.write(3);
    stage.back_up();
    stage.copy();
    stage.server.stop();
    // A snapshot of the virtual machine.
    for dir in [stage.server.data_dir(), stage.path("backups")] {
        let other = dir.with_extension("other");
        let copied = Command::new("cp").arg("-a").args([dir, other]).status();
        assert!(copied.unwrap().success());
    }
    stage.server.restart(&stage.binaries);
    stage.clock.move_by(3 * DAY);
    stage.write(30);
    let lost = stage.back_up();
    stage.copy();
    stage.clock.move_by(HOUR);
    stage.go_to_the_other_site();
    stage.write(1);
    let running = stage.back_up();
    stage.copy();
    let (fetched, said) = stage.fetch("latest");
    assert_eq!(fetched, lost, "{said}");
    assert!(said.contains(&running), "{said}");
}

#[test]
fn latest_follows_a_restored_cluster_with_a_new_id() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.create_cluster("first", "2026-05-03T10:00:00Z");
    stage.write(3);
    let before = stage.back_up();
    stage.copy();
    let member = PreparedMember::new(&stage.binaries);
    let (backup, data_dir) = (stage.path("backups").join(&before), member.data_dir());
    let flags = member.flags();
    let mut restore = vec!["restore", text(&backup), "--data-dir", text(&data_dir)];
    restore.extend(["--bump-revision", "auto"]);
    restore.extend(flags.iter().map(String::as_str));
    stage.run(&restore);
    stage.server = PreparedMember::start(vec![member]).remove(0);
    for pause in [HOUR, 2 * DAY] {
        stage.clock.move_by(pause);
        stage.write(1);
        let newest = stage.back_up();
        stage.copy();
        let (fetched, said) = stage.fetch("latest");
        assert_eq!(fetched, newest, "{said}");
        assert!(!said.contains(&before), "{said}");
    }
    // On a new machine, only the off-site backups reveal the revisions after the first restore.
    let seen = stage.server.client().member_id_and_revision().1;
    let (url, key, new) = (stage.url(), stage.at("private"), stage.at("new"));
    let fetch = ["offsite", "fetch", &url, &before, "--key", &key, "--to"];
    stage.run(&[&fetch[..], &[&new]].concat());
    let (nothing, data_dir) = (stage.at("nothing"), stage.at("data"));
    for source in [format!("{url}#{before}"), format!("{new}/{before}")] {
        let planned = stage.run(&[
            "restore",
            &source,
            &format!("--offsite-key={key}"),
            &format!("--backup-path={nothing}"),
            &format!("--data-dir={data_dir}"),
            "--bump-revision=auto",
            "--plan",
            "--output=json",
        ]);
        let planned: Value = serde_json::from_slice(&planned.stdout).unwrap();
        let age_margin = (2 * DAY + HOUR) * 10_000;
        let revision = planned["revision"].as_i64().unwrap();
        assert!(revision >= seen + age_margin, "{planned}");
    }
    // The existing local backup does not record the higher revision, so `fetch` reports it.
    let there = stage.at("backups");
    let again = stage.output_of(node::command(&[&fetch[..], &[&there]].concat()));
    let wanted = format!("the cluster reached revision {seen}");
    assert!(told(&again).contains(&wanted), "{}", told(&again));
}

#[test]
fn lost_cluster_is_retained_after_its_revision_is_passed() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    stage.write(30);
    stage.back_up();
    stage.copy();
    stage.clock.move_by(2 * DAY);
    stage.back_up();
    stage.copy();
    stage.clock.move_by(60);
    stage.write(1);
    let lost = stage.back_up();
    stage.copy();
    stage.build_again();
    // Like `rm -r DIRECTORY/*`, this keeps the hidden upload state.
    for name in names(&stage.path("backups"), "backup") {
        std::fs::remove_dir_all(stage.path("backups").join(name)).unwrap();
    }
    for pause in [HOUR, 2 * DAY, 2 * DAY, 2 * DAY] {
        stage.clock.move_by(pause);
        (0..40).for_each(|_| stage.write(1));
        stage.back_up();
        stage.copy();
        let (_, said) = stage.fetch("latest");
        assert!(
            pause > HOUR || said.contains(&format!("Defaulting to {lost}")),
            "{said}"
        );
    }
    stage.run(&["offsite", "prune", &stage.url()]);
    assert_eq!(stage.fetch(&lost).0, lost);
}

#[test]
fn last_restorable_backup_of_a_lost_cluster_is_retained() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let (mut made, mut before) = (Vec::new(), Vec::new());
    let packs = |stage: &OffsiteFixture| {
        let mut find = Command::new("find");
        find.arg(stage.path("store"))
            .args(["-path", "*/data/*.age"]);
        told(&find.output().unwrap())
            .lines()
            .map(String::from)
            .collect::<Vec<_>>()
    };
    for _ in 0..3 {
        before = packs(&stage);
        stage.clock.move_by(HOUR);
        stage.write(10);
        made.push(stage.back_up());
        stage.copy();
    }
    for pack in packs(&stage).iter().filter(|pack| !before.contains(pack)) {
        std::fs::remove_file(pack).unwrap();
    }
    stage.build_again();
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    for _ in 0..9 {
        stage.clock.move_by(2 * DAY);
        stage.write(1);
        stage.back_up();
        stage.copy();
    }
    stage.run(&["offsite", "prune", &stage.url()]);
    assert_eq!(stage.fetch(&made[1]).0, made[1]);
}

#[test]
fn corrupt_last_manifest_does_not_make_the_empty_cluster_latest() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let made = [30, 1].map(|keys| {
        stage.write(keys);
        stage.clock.move_by(HOUR);
        let name = stage.back_up();
        stage.copy();
        name
    });
    let mut find = Command::new("find");
    find.arg(stage.path("store"));
    let found = find
        .args(["-name", &format!("{}-r*.age", made[1])])
        .output();
    std::fs::write(told(&found.unwrap()).trim(), "damaged").unwrap();
    stage.build_again();
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    stage.clock.move_by(HOUR);
    stage.write(1);
    stage.back_up();
    stage.copy();
    assert_eq!(stage.fetch("latest").0, made[0]);
}

#[test]
fn a_cleanup_soon_after_a_new_key_or_disk_is_not_taken_for_a_loss() {
    for lost in ["backups/.offsite", "backups"] {
        let Some(mut stage) = OffsiteFixture::new() else {
            return;
        };
        // Without the namespace, nothing shows that the cluster outlived its local backups.
        if lost == "backups" {
            stage.create_cluster("first", "2026-05-03T10:00:00Z");
        }
        stage.write(30);
        stage.back_up();
        stage.copy();
        std::fs::remove_dir_all(stage.path(lost)).unwrap();
        stage.clock.move_by(HOUR);
        for key in 0..28_usize {
            stage.server.client().delete(&key.to_be_bytes(), b"");
        }
        let newest = stage.back_up();
        stage.copy();
        let (fetched, said) = stage.fetch("latest");
        assert!(fetched == newest && !said.contains(RESET), "{said}");
    }
}

#[test]
fn quorum_warning_does_not_suggest_a_later_cluster() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let mut members = TestEtcd::start_cluster(&stage.binaries, &TestEtcdOptions::default(), 3);
    stage.server = members.remove(0);
    let back_up = |stage: &OffsiteFixture, node: &str| {
        let backups = stage.path("backups");
        let backup = node::backup_command(&stage.server, &backups, &["--node-name", node]);
        assert!(stage.output_of(backup).status.success());
        stage.copy();
        names(&backups, "backup").remove(0)
    };
    stage.create_cluster("first", "2026-05-03T10:00:00Z");
    members.iter_mut().for_each(TestEtcd::crash);
    let alone = back_up(&stage, "a");
    stage.clock.move_by(HOUR);
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    TestEtcd::rebuild_cluster(members.iter_mut().chain([&mut stage.server]).collect());
    stage.create_cluster("second", "2026-06-12T10:00:00Z");
    stage.write(30);
    back_up(&stage, "b");
    let (_, said) = stage.fetch(&alone);
    assert!(said.contains("a had no quorum"), "{said}");
    assert!(!said.contains("has more recent data"), "{said}");
}

#[test]
fn lost_cluster_is_uploaded_again_whenever_the_store_loses_it() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let last = stage.lose_a_cluster();
    for _ in 0..3 {
        let said = stage.copy();
        assert!(said.contains(&format!("{SENT} {last}")), "{said}");
        assert!(!stage.copy().contains(SENT));
        let listed = told(&stage.run(&["offsite", "list", &stage.url()]));
        assert!(!listed.contains("cannot determine"), "{listed}");
        assert_eq!(stage.fetch(&last).0, last);
        let mut find = Command::new("find");
        let packs = ["-path", "*/data/*", "-type", "f", "-delete"];
        let removed = find.arg(stage.path("store")).args(packs).status();
        assert!(removed.unwrap().success());
        stage.clock.move_by(60);
    }
}

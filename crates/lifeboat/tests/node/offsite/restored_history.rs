//! Tests which history the commands select, locally and off-site, after a recorded restore.

use crate::offsite::fixture::{HOUR, OffsiteFixture};
use crate::support::node::{backup_command, command, names, text, told};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use test_support::etcd_server::PreparedMember;

/// Returns a cluster with a good backup at revision 4, and a much larger one at revision 24.
fn flooded_cluster() -> Option<(OffsiteFixture, String, String)> {
    let mut stage = OffsiteFixture::new()?;
    stage.create_cluster("uid", "2026-05-03T10:00:00Z");
    stage.write(2);
    let good = upload(&mut stage, "old");
    stage.write(20);
    let flooded = upload(&mut stage, "old");
    Some((stage, good, flooded))
}

/// Takes and uploads a backup as `node`, and returns its name.
fn upload(stage: &mut OffsiteFixture, node: &str) -> String {
    let backups = stage.path("backups");
    let made = stage.output_of(backup_command(
        &stage.server,
        &backups,
        &["--node-name", node],
    ));
    assert!(made.status.success(), "{}", told(&made));
    stage.copy();
    stage.clock.move_by(HOUR / 4);
    names(&backups, "backup").remove(0)
}

/// Replaces the fixture's etcd with the member that `restore` creates.
fn start_from(stage: &mut OffsiteFixture, mut restore: Command) {
    let member = PreparedMember::new(&stage.binaries);
    restore
        .args(member.flags())
        .arg("--data-dir")
        .arg(member.data_dir());
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    stage.server = PreparedMember::start(vec![member]).remove(0);
}

fn restore(stage: &mut OffsiteFixture, backup: &str, flags: &[&str]) {
    let mut restore = command(&["restore", backup, "--backup-dir", &stage.at("backups")]);
    restore.args(flags);
    start_from(stage, restore);
}

fn restore_with_etcdutl(stage: &mut OffsiteFixture, snapshot: &str) {
    let binaries = &stage.binaries;
    let mut restore = Command::new(binaries.etcdutl.as_ref().unwrap_or(&binaries.etcdctl));
    restore.args(["snapshot", "restore", snapshot]);
    start_from(stage, restore);
}

/// Returns the revision that `restore` delivers and its messages, or `None` if it fails.
fn outcome(stage: &OffsiteFixture, source: &str, flags: &[&str]) -> Option<(i64, String)> {
    let dir = tempfile::tempdir().unwrap();
    let mut restore = command(&[
        "restore",
        source,
        "--output=json",
        "--data-dir",
        text(dir.path()),
    ]);
    if source.contains("://") {
        restore.args([
            "--offsite-key",
            &stage.at("private"),
            "--backup-dir",
            &stage.at("none"),
        ]);
    } else {
        restore.args(["--backup-dir", &stage.at("backups")]);
    }
    restore.args(flags);
    let output = stage.output_of(restore);
    println!("{}", told(&output));
    let result: Value = serde_json::from_slice(&output.stdout).ok()?;
    Some((result["revision"].as_i64()?, told(&output)))
}

/// Asserts that local and off-site backups yield `revision`, and do not offer `abandoned`.
#[track_caller]
fn assert_selects(stage: &OffsiteFixture, revision: i64, abandoned: &str) {
    for source in ["latest", "--newest", &stage.url()] {
        let (found, said) = outcome(stage, source, &[]).unwrap();
        assert_eq!(found, revision, "{said}");
        assert!(!said.contains(abandoned), "{said}");
    }
}

/// Returns which of `backups` a fleet drill covers.
fn drilled<const N: usize>(stage: &OffsiteFixture, backups: [&str; N]) -> [bool; N] {
    let said = told(&stage.output_of(command(&["drill", "--all", &stage.url(), "--output=json"])));
    println!("{said}");
    backups.map(|name| said.contains(name))
}

#[test]
fn restore_on_the_same_node_replaces_its_parent_and_earlier_attempts() {
    let Some((mut stage, good, flooded)) = flooded_cluster() else {
        return;
    };
    restore(&mut stage, &flooded, &["--bump-revision=auto"]);
    let attempt = upload(&mut stage, "old");
    let before = stage.clock.now().to_string();
    stage.clock.move_by(60);
    restore(&mut stage, &good, &[]);
    stage.write(2);
    let current = upload(&mut stage, "old");
    assert_selects(&stage, 6, &attempt);
    assert_eq!(
        drilled(&stage, [&flooded, &attempt, &current]),
        [false, false, true]
    );
    let at = |time: &str| stage.fetch_with(&["latest", "--not-after", time]).0;
    assert_eq!(
        [&at(&before), &at(&stage.clock.now().to_string())],
        [&attempt, &current]
    );
    // Revision 4 is shared with the parent, but the parent's revision 5 was abandoned.
    let at = |revision| outcome(&stage, &stage.url(), &["--at-revision", revision]);
    assert_eq!(at("4").unwrap().0, 4);
    assert!(at("5").is_none_or(|(_, said)| said.contains(&current)));
    stage.run(&[
        "prune",
        "--backup-dir",
        &stage.at("backups"),
        "--type=RetentionNumber",
        "--max-number-of-backups=1",
    ]);
    assert!(names(&stage.path("backups"), "backup").contains(&flooded));
}

#[test]
fn restore_onto_a_new_machine_replaces_its_parent_only_by_intent() {
    let Some((mut stage, good, flooded)) = flooded_cluster() else {
        return;
    };
    std::fs::rename(stage.path("backups"), stage.path("old")).unwrap();
    let (good, file) = (stage.at(&format!("old/{good}")), stage.at("then.db"));
    stage.run(&[
        "restore",
        &good,
        "--at-revision=4",
        "--backup-dir",
        &stage.at("old"),
        "--to-snapshot",
        &file,
        "--replaces-cluster",
    ]);
    restore_with_etcdutl(&mut stage, &file);
    stage.write(1);
    let current = upload(&mut stage, "new");
    assert_selects(&stage, 5, &flooded);

    restore(&mut stage, &current, &[]);
    std::fs::remove_dir_all(stage.path("backups")).unwrap();
    let test = upload(&mut stage, "test");
    assert_eq!(outcome(&stage, &stage.url(), &[]), None);
    assert_eq!(
        drilled(&stage, [&flooded, &current, &test]),
        [false, true, true]
    );
}

#[test]
fn parent_with_later_writes_stays_current() {
    let Some((mut stage, good, _)) = flooded_cluster() else {
        return;
    };
    let data = stage.server.data_dir().with_extension("other");
    let good = stage.at(&format!("backups/{good}"));
    stage.run(&[
        "restore",
        &good,
        "--data-dir",
        text(&data),
        "--replaces-cluster",
    ]);
    let [child, parent] = ["new", "old"].map(|node| {
        stage.go_to_the_other_site();
        stage.write(1);
        upload(&mut stage, node)
    });
    assert_eq!(outcome(&stage, &stage.url(), &[]), None);
    assert_eq!(drilled(&stage, [&child, &parent]), [true, true]);
}

#[test]
fn copied_record_does_not_explain_a_later_restore_by_etcdutl() {
    let Some((mut stage, good, flooded)) = flooded_cluster() else {
        return;
    };
    let (good, file) = (stage.at(&format!("backups/{good}")), stage.at("then.db"));
    stage.run(&[
        "restore",
        &good,
        "--at-revision=4",
        "--backup-dir",
        &stage.at("backups"),
        "--to-snapshot",
        &file,
        "--replaces-cluster",
    ]);
    let [first, second] = [10, 1].map(|keys| {
        restore_with_etcdutl(&mut stage, &file);
        stage.write(keys);
        upload(&mut stage, "old")
    });
    for source in ["latest", &stage.url()] {
        let (_, said) = outcome(&stage, source, &[]).unwrap();
        assert_eq!(
            [&flooded, &first, &second].map(|name| said.contains(name)),
            [false, true, true]
        );
    }
}

/// In the sample, a cluster at revision 22 is rolled back to revision 2 on another machine, where
/// it reaches revision 3 in a backup and revision 4 in the change log.
#[test]
fn stored_origin_records_select_the_restored_history() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/origin-1");
    let copied = Command::new("cp")
        .arg("-rT")
        .args([&sample, stage.dir.path()])
        .status();
    assert!(copied.unwrap().success());
    let revisions =
        ["latest", "--newest", &stage.url()].map(|source| outcome(&stage, source, &[]).unwrap().0);
    assert_eq!(revisions, [3, 4, 3]);
}

//! Tests that a node never treats a backup that it did not take as its own.

use crate::offsite::fixture::{HOUR, OffsiteFixture};
use crate::support::node::{backup_command, list, names, text, told, wait_until};
use disk::progress::NoopMonitor;
use policy::metadata::BackupMetadata;
use repository::transfer::receive_backup;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const SKIPPED: &str = "skipped backups that were not taken by this node";

fn copy_by_hand(backup: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    let copied = Command::new("cp").arg("-a").arg(backup).arg(to).status();
    assert!(copied.unwrap().success());
}

/// Leaves the metadata as the previous release writes it.
fn remove_repository_id(backup: &Path) {
    let path = backup.join("backup.json");
    let mut record = BackupMetadata::from_json(&std::fs::read(&path).unwrap()).unwrap();
    record.repository_id = None;
    std::fs::write(path, record.to_json().unwrap()).unwrap();
}

fn provenance(repository: &Path, name: &str) -> Value {
    let mut all = list(repository).into_iter();
    all.find(|line| line["name"] == name).unwrap()["provenance"].clone()
}

/// Staging and production have the same node name and cluster ID, and production has more and
/// newer backups. Returns the only backup of staging, and the newest one of production.
fn staging_and_production(stage: &mut OffsiteFixture) -> (String, String) {
    stage.write(3);
    let staging = stage.back_up();
    std::fs::rename(stage.path("backups"), stage.path("staging")).unwrap();
    stage.build_again();
    stage.write(30);
    let mut production = String::new();
    for _ in 0..3 {
        stage.clock.move_by(HOUR);
        production = stage.back_up();
    }
    stage.copy();
    for (from, to) in [
        ("backups", "production"),
        ("store", "production-store"),
        ("staging", "backups"),
    ] {
        std::fs::rename(stage.path(from), stage.path(to)).unwrap();
    }
    std::fs::create_dir(stage.path("store")).unwrap();
    (staging, production)
}

fn uploaded(stage: &OffsiteFixture) -> Vec<String> {
    let listed = stage.run(&["offsite", "list", &stage.url(), "--output", "json"]);
    let listed: Vec<Value> = serde_json::from_slice(&listed.stdout).unwrap();
    let names = listed.iter().map(|line| line["name"].as_str().unwrap());
    names.map(String::from).collect()
}

#[test]
fn a_backup_of_another_node_is_not_sent_on_however_it_arrived() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let (staging, production) = staging_and_production(&mut stage);
    let (backups, original) = (
        stage.path("backups"),
        stage.path("production").join(&production),
    );
    let send = |from: &str, name: &[&str]| {
        stage.run(&[&["send-backup", "--backup-path", &stage.at(from)], name].concat())
    };
    let download = || {
        let url = format!("file://{}", stage.at("production-store"));
        let flags = ["--key", &stage.at("private"), "--to", text(&backups)];
        stage.run(&[&["offsite", "fetch", &url, "latest"], &flags[..]].concat());
    };
    let by_hand = || copy_by_hand(&original, &backups);
    let export = || {
        let sent = send("production", &[]).stdout;
        let arrived = receive_backup(&sent[..], &backups, &NoopMonitor).unwrap();
        assert!(arrived.verify_and_publish(&NoopMonitor).unwrap().1.ok);
    };
    let export_older = || {
        remove_repository_id(&original);
        export();
    };
    let ways: [(&dyn Fn(), &str); 4] = [
        (&download, "downloaded"),
        (&by_hand, "copied"),
        (&export, "copied"),
        (&export_older, "copied"),
    ];
    for (number, (import, expected)) in ways.into_iter().enumerate() {
        import();
        let said = stage.copy();
        assert_eq!(uploaded(&stage), [staging.as_str()], "{number}: {said}");
        assert!(said.contains(&format!("{SKIPPED}: {production}")), "{said}");
        assert_eq!(provenance(&backups, &production), expected);
        assert_eq!(provenance(&backups, &staging), "local");

        let volume = stage.path(&format!("volume-{number}"));
        std::fs::create_dir(&volume).unwrap();
        let paths = [
            "--backup-path",
            text(&backups),
            "--volume-path",
            text(&volume),
        ];
        let said = told(&stage.run(&[&["volume-server", "--once"], &paths[..]].concat()));
        assert_eq!(names(&volume, "backup"), [staging.as_str()], "{said}");
        assert!(said.contains(SKIPPED), "{said}");

        // A tar archive begins with the name of its first file.
        assert!(send("backups", &[]).stdout.starts_with(staging.as_bytes()));
        assert!(
            send(&format!("volume-{number}"), &[])
                .stdout
                .starts_with(staging.as_bytes())
        );
        assert!(
            send("backups", &[&production])
                .stdout
                .starts_with(production.as_bytes())
        );
        std::fs::remove_dir_all(backups.join(&production)).unwrap();
    }

    // On a new machine, there is nothing to upload until the node has made a backup.
    std::fs::remove_dir_all(&backups).unwrap();
    download();
    let refused = stage.output_of(stage.copy_command());
    assert_eq!(refused.status.code(), Some(1));
    assert!(told(&refused).contains(&production), "{}", told(&refused));
    let own = stage.back_up();
    stage.copy();
    assert_eq!(uploaded(&stage), [own, staging]);
}

#[test]
fn imported_backup_is_not_reported_as_newest_or_preferred_to_local() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let (staging, production) = staging_and_production(&mut stage);
    let backups = stage.path("backups");
    for name in names(&stage.path("production"), "backup") {
        copy_by_hand(&stage.path("production").join(name), &backups);
    }
    let listed = told(&stage.run(&["list", "--backup-path", text(&backups)]));
    assert!(
        !listed.contains(&format!("{staging} is the last backup taken before")),
        "{listed}"
    );

    // Without etcd, the server can only report what is on the disk.
    stage.server.stop();
    let flags = ["--schedule", "@every 1h"];
    let mut agent = stage
        .clock
        .start(&stage.server, &backups, stage.dir.path(), &flags);
    let log = agent.wait_for("found backups that were not taken by this node");
    assert!(log.contains(&production), "{log}");
    let keys = wait_until("the metrics", || {
        let (_, metrics) = agent.get("/metrics");
        let mut lines = metrics.lines();
        let line = lines.find(|line| line.starts_with("etcd_lifeboat_snapshot_keys"))?;
        line.rsplit(' ').next()?.parse::<f64>().ok()
    });
    assert_eq!(keys, 3.0);
    agent.terminate();
    stage.server.restart(&stage.binaries);

    // The imported backups are newer than the first local one, but are the ones to expire.
    std::fs::remove_dir_all(backups.join(&staging)).unwrap();
    let first = stage.back_up();
    stage.clock.move_by(HOUR);
    let other = stage.path("production");
    assert!(
        stage
            .output_of(backup_command(&stage.server, &other, &[]))
            .status
            .success()
    );
    copy_by_hand(&other.join(&names(&other, "backup")[0]), &backups);
    stage.clock.move_by(HOUR);
    let keep_two = ["--type", "RetentionNumber", "--max-number-of-backups", "2"];
    let made = stage.output_of(backup_command(&stage.server, &backups, &keep_two));
    assert!(made.status.success(), "{}", told(&made));
    let kept = names(&backups, "backup");
    assert!(
        kept.contains(&first) && !kept.contains(&production),
        "{kept:?}"
    );
}

#[test]
fn old_backups_remain_local_after_upgrade_and_node_rename() {
    let Some(mut stage) = OffsiteFixture::new() else {
        return;
    };
    let backups = stage.path("backups");
    let back_up_as = |stage: &mut OffsiteFixture, node: &str, dir: &Path| {
        stage.clock.move_by(HOUR);
        let made = stage.output_of(backup_command(&stage.server, dir, &["--node-name", node]));
        assert!(made.status.success(), "{}", told(&made));
        names(dir, "backup").remove(0)
    };
    stage.write(30);
    let lost = back_up_as(&mut stage, "before", &backups);
    remove_repository_id(&backups.join(&lost));
    std::fs::remove_file(backups.join(".repository.json")).unwrap();
    assert_eq!(provenance(&backups, &lost), "local");

    stage.build_again();
    stage.write(2);
    let newest = back_up_as(&mut stage, "after", &backups);
    let other = stage.path("other");
    let foreign = back_up_as(&mut stage, "elsewhere", &other);
    remove_repository_id(&other.join(&foreign));
    copy_by_hand(&other.join(&foreign), &backups);
    let said = stage.copy();
    assert!(said.contains(&format!("{SKIPPED}: {foreign}")), "{said}");
    assert_eq!(uploaded(&stage), [newest, lost], "{said}");
}

#[test]
fn a_collection_of_exports_keeps_its_newest_and_a_lost_id_can_be_restored() {
    let Some(stage) = OffsiteFixture::new() else {
        return;
    };
    let (backups, exports) = (stage.path("backups"), stage.path("exports"));
    stage.write(3);
    let (old, new) = (stage.back_up(), stage.back_up());
    for name in [&old, &new] {
        copy_by_hand(&backups.join(name), &exports);
    }
    remove_repository_id(&exports.join(&old));
    let keep_one = ["--type", "RetentionNumber", "--max-number-of-backups", "1"];
    stage.run(
        &[
            &["prune-backups", "--backup-path", text(&exports)],
            &keep_one[..],
        ]
        .concat(),
    );
    assert_eq!(names(&exports, "backup"), [new.as_str()]);

    let file = backups.join(".repository.json");
    let read = || serde_json::from_slice::<Value>(&std::fs::read(&file).unwrap()).unwrap();
    let lost = read()["id"].clone();
    std::fs::write(&file, "{").unwrap();
    for command in [
        stage.copy_command(),
        backup_command(&stage.server, &backups, &[]),
    ] {
        let said = told(&stage.output_of(command));
        assert!(
            said.contains(".repository.json: the file is corrupt"),
            "{said}"
        );
    }
    std::fs::remove_file(&file).unwrap();
    stage.back_up();
    assert_eq!(provenance(&backups, &new), "copied");
    let mut identity = read();
    identity["previous_ids"] = vec![lost].into();
    std::fs::write(&file, identity.to_string()).unwrap();
    assert!(
        list(&backups)
            .iter()
            .all(|line| line["provenance"] == "local")
    );
}

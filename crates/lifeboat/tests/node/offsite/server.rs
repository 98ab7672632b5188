//! Tests the off-site uploads of a backup server.

use crate::support::node::{
    BackupServerProcess, fill_with_noise, lifeboat, text, told, wait_until,
};
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

/// The value of a metric without labels.
fn metric(agent: &BackupServerProcess, name: &str) -> f64 {
    let (_, body) = agent.get("/metrics");
    let line = body.lines().find_map(|line| line.strip_prefix(name));
    let value = line.unwrap_or_else(|| panic!("no {name}: {body}"));
    value.trim().parse().unwrap()
}

#[test]
fn unavailable_store_blocks_no_backup_and_catches_up() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"value");
    let dir = TempDir::new().unwrap();
    let at = |name: &str| text(&dir.path().join(name)).to_string();
    let key = lifeboat(&["offsite", "keygen", &at("private")]);
    std::fs::write(at("public"), key.stdout).unwrap();
    let url = format!("file://{}", at("store"));
    let flags = [
        "--schedule=@every 1s",
        "--offsite",
        &url,
        "--offsite-recipients",
        &at("public"),
        "--offsite-schedule=@every 1s",
    ];
    let repository = dir.path().join("backups");
    let mut agent = BackupServerProcess::start(&server, &repository, &flags);
    let log = agent.wait_for("off-site upload failed");
    assert!(log.contains("mount the disk"), "{log}");
    wait_until("more backups", || {
        (agent.log().matches("backup completed").count() > 2).then_some(())
    });
    assert_eq!(
        metric(
            &agent,
            "etcd_lifeboat_offsite_last_copied_timestamp_seconds"
        ),
        0.0
    );
    wait_until("stale copies", || {
        let stale_at = metric(&agent, "etcd_lifeboat_offsite_stale_at_timestamp_seconds");
        let now = jiff::Timestamp::now().as_second() as f64;
        (stale_at < now).then_some(())
    });
    assert_eq!(agent.get("/readyz").0, 200, "the node has its backups");

    std::fs::create_dir(at("store")).unwrap();
    agent.wait_for("off-site backup uploaded");
    wait_until("fresh copies", || {
        let stale_at = metric(&agent, "etcd_lifeboat_offsite_stale_at_timestamp_seconds");
        let now = jiff::Timestamp::now().as_second() as f64;
        (stale_at > now).then_some(())
    });
    assert!(
        metric(
            &agent,
            "etcd_lifeboat_offsite_last_copied_timestamp_seconds"
        ) > 0.0
    );
    let lost = || metric(&agent, "etcd_lifeboat_offsite_lost_copies");
    assert_eq!(lost(), 0.0);
    // Empty the store, possibly during an upload.
    std::fs::rename(format!("{}/lifeboat1", at("store")), at("gone")).unwrap();
    wait_until("lost copies", || (lost() > 0.0).then_some(()));
    agent.wait_for("not restorable");
    assert_eq!(agent.terminate(), Some(0));
    let fetched = lifeboat(&[
        "offsite",
        "fetch",
        &url,
        "latest",
        "--key",
        &at("private"),
        "--to",
        text(dir.path()),
    ]);
    assert!(fetched.status.success(), "{}", told(&fetched));
    // Earlier uploads still count after a restart.
    std::fs::create_dir(at("later")).unwrap();
    let rarely = [&["--schedule=@yearly"], &flags[1..5]].concat();
    let logs = dir.path().join("later");
    let agent = BackupServerProcess::start_logging_in(&server, &repository, &logs, &rarely);
    wait_until("the last copy", || {
        let at = metric(
            &agent,
            "etcd_lifeboat_offsite_last_copied_timestamp_seconds",
        );
        (at > 0.0).then_some(())
    });
}

#[test]
fn a_mistyped_setting_of_the_store_is_named_and_backups_go_on() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let at = |name: &str| text(&dir.path().join(name)).to_string();
    let key = lifeboat(&["offsite", "keygen", &at("private")]);
    std::fs::write(at("public"), key.stdout).unwrap();
    let with_mistake = |command: &mut Command| {
        command
            .env("AWS_ACCESS_KEY_ID", "key")
            .env("AWS_SECRET_ACCESS_KEY", "secret")
            .env("AWS_ENDPOINT_URL", "127.0.0.1:1");
    };
    let flags = [
        "--schedule=@every 1s",
        "--offsite=s3://backups/etcd",
        "--offsite-recipients",
        &at("public"),
        "--offsite-schedule=@every 1s",
    ];
    let repository = dir.path().join("backups");
    let agent =
        BackupServerProcess::start_as(with_mistake, &server, &repository, dir.path(), &flags);
    let log = agent.wait_for("AWS_ENDPOINT_URL is \"127.0.0.1:1\"");
    assert!(
        log.contains("http://127.0.0.1:1 if the server does not use TLS"),
        "{log}"
    );
    let before = agent.log().matches("backup completed").count();
    wait_until("more backups", || {
        (agent.log().matches("backup completed").count() > before + 1).then_some(())
    });
}

#[test]
fn a_full_store_is_reported_and_fills_nothing_else() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 64) else {
        return;
    };
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 1);
    let dir = TempDir::new().unwrap();
    let at = |name: &str| text(&dir.path().join(name)).to_string();
    let key = lifeboat(&["offsite", "keygen", &at("private")]);
    std::fs::write(at("public"), key.stdout).unwrap();
    let url = format!("file://{}", text(disk.path()));
    let others = disk.path().join("others");
    let free = format!("{}", disk.free_bytes() - (300 << 10));
    let mut filling = Command::new("fallocate");
    let filled = filling.args(["-l", &free]).arg(&others).status();
    assert!(filled.unwrap().success());
    let flags = [
        "--schedule=@every 1s",
        "--offsite",
        &url,
        "--offsite-recipients",
        &at("public"),
        "--offsite-schedule=@every 1s",
    ];
    let agent = BackupServerProcess::start(&server, &dir.path().join("backups"), &flags);
    let log = agent.wait_for("is full");
    assert!(log.contains("local backups are not affected"), "{log}");
    let before = agent.log().matches("backup completed").count();
    wait_until("more backups", || {
        (agent.log().matches("backup completed").count() > before).then_some(())
    });
    assert_eq!(agent.get("/readyz").0, 200);
    std::fs::remove_file(others).unwrap();
    agent.wait_for("off-site backup uploaded");
}

#[test]
fn invalid_offsite_flags_stop_the_server_with_advice() {
    for (flags, expected) in [
        (&["--offsite", "s3://backups"][..], "offsite keygen"),
        (
            &["--offsite", "s3://backups", "--offsite-recipients", "/none"],
            "cannot read /none",
        ),
        (&["--offsite-keep", "h=1"], "--offsite <URL>"),
        (&["--offsite", "nowhere"], "s3://BUCKET/PREFIX"),
    ] {
        let output = lifeboat(&[&["backup-server"], flags].concat());
        assert_eq!(output.status.code(), Some(2), "{}", told(&output));
        assert!(told(&output).contains(expected), "{}", told(&output));
    }
}

//! Tests that commands do not report state as certain for periods that the change log missed.

use crate::change_log::ONE_BACKUP;
use crate::change_log::watch::{CONFIG_MAP, WatchFixture, put_config_map};
use crate::support::node::{BackupServerProcess, lifeboat, text, told, wait_until};
use jiff::Timestamp;
use std::process::{Command, Output};

/// Waits until a full second without changes has passed, and returns its timestamp.
fn quiet_second() -> String {
    let second = Timestamp::now().as_second() + 3;
    wait_until("the end of the second", || {
        (Timestamp::now().as_second() > second).then_some(())
    });
    Timestamp::from_second(second).unwrap().to_string()
}

fn run(following: &WatchFixture, args: &[&str]) -> Output {
    lifeboat(&[args, &["--backup-path", text(&following.repository)]].concat())
}

fn get(following: &WatchFixture, more: &[&str]) -> String {
    let get = ["get", "configmap/web", "-n", "shop", "-o", "yaml"];
    told(&run(following, &[&get, more].concat()))
}

fn restore(following: &WatchFixture, point: [&str; 2]) -> Output {
    let dir = tempfile::TempDir::new().unwrap();
    let data_dir = dir.path().join("restored");
    let restore = ["restore", "latest", "--data-dir", text(&data_dir)];
    run(following, &[&restore[..], &point].concat())
}

#[test]
fn restore_reaches_unflushed_changes_and_idle_periods() {
    let Some(following) = WatchFixture::start(|_| {}) else {
        return;
    };
    let revision = put_config_map(&following.server, "second").to_string();
    let output = restore(&following, ["--to-revision", &revision]);
    assert!(output.status.success(), "{}", told(&output));
    let revision = put_config_map(&following.server, "third");
    let output = told(&restore(&following, ["--to", &quiet_second()]));
    assert!(output.contains("RESTORED"), "{output}");
    assert!(
        output.contains(&format!("revision {revision} at ")),
        "{output}"
    );
}

#[test]
fn get_warns_about_a_deletion_that_may_be_in_a_gap() {
    let Some(mut following) = WatchFixture::start(|_| {}) else {
        return;
    };
    let client = following.server.client();
    client.put(b"other", b"before the gap");
    assert_eq!(following.agent.terminate(), Some(0));
    client.delete(CONFIG_MAP.as_bytes(), b"");
    let in_gap = quiet_second();
    client.compact(client.put(b"other", b"in the gap"));
    following.agent =
        BackupServerProcess::start(&following.server, &following.repository, &ONE_BACKUP);
    // Without a further change, the log cannot record the gap. That is not an idle period.
    wait_until("the catch-up", || {
        let newest = get(&following, &[]);
        newest
            .contains("the change log will resume with the next write")
            .then_some(())
    });
    let output = restore(&following, ["--to", &in_gap]);
    assert!(!output.status.success(), "{}", told(&output));

    client.put(b"other", b"after the gap");
    following.wait_until_current();
    let newest = get(&following, &[]);
    assert!(
        newest.contains("were not recorded around the requested time"),
        "{newest}"
    );
    let earlier = get(&following, &["--at", &in_gap]);
    assert!(earlier.contains("the closest earlier state"), "{earlier}");
}

#[test]
fn discarded_history_is_not_restored_for_a_time_after_a_rollback() {
    let Some(mut following) = WatchFixture::start(|_| {}) else {
        return;
    };
    let binaries = following.server.binaries.clone();
    let (data_dir, saved) = (
        following.server.data_dir(),
        following.server.dir().join("saved"),
    );
    following.server.stop();
    let copied = Command::new("cp")
        .arg("-a")
        .arg(&data_dir)
        .arg(&saved)
        .status();
    assert!(copied.unwrap().success());
    following.server.restart(&binaries);
    put_config_map(&following.server, "discarded");
    following.wait_until_current();
    assert_eq!(following.agent.terminate(), Some(0));
    following.server.stop();
    std::fs::remove_dir_all(&data_dir).unwrap();
    std::fs::rename(&saved, &data_dir).unwrap();
    following.server.restart(&binaries);
    put_config_map(&following.server, "current");
    let time = quiet_second();
    following.agent =
        BackupServerProcess::start(&following.server, &following.repository, &ONE_BACKUP);
    following.wait_until_current();
    let output = restore(&following, ["--to", &time]);
    assert!(!output.status.success(), "{}", told(&output));
    let found = get(&following, &["--at", &time]);
    assert!(found.contains("etcd was reset or restored"), "{found}");
}

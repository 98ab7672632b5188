//! Tests that a restore leaves recorded changes behind only by choice.

use super::fixture::{CONTINUOUS, NO_SCHEDULE, Node, settle};
use crate::support::node::{BackupServerProcess, backup_once, told, wait_until};
use repository::change_log::ChangeLog;
use serde_json::Value;
use std::process::Command;
use test_support::etcd_binaries::require_default;

#[test]
fn a_terminal_defaults_to_the_newest_state_and_a_script_to_the_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let node = Node::new(&binaries, false);
    let server = node.serve(&[NO_SCHEDULE, CONTINUOUS]);
    settle(&server, "offsite");
    let newest = node.etcd.client().put(b"later", b"value");
    settle(&server, "offsite");
    drop(server);
    let url = format!("{} --offsite-key=private --backup-dir=none", node.url());
    for source in ["latest --backup-dir=backups", &url] {
        let line = format!("restore {source} --dry-run --output=json");
        let result: Value = serde_json::from_str(&node.run(&line, 0)).unwrap();
        assert_eq!(result["revision"], newest - 1);
        assert_eq!(result["caveats"][0]["kind"], "omitted-changes");
        for (answer, revision) in [("", newest), ("2", newest - 1)] {
            let output = Command::new("sh")
                .args([
                    "-c",
                    r#"echo "$0" | script -qec "$1 $2 > result" /dev/null"#,
                ])
                .args([answer, env!("CARGO_BIN_EXE_etcd-lifeboat"), &line])
                .current_dir(node.path("."))
                .output()
                .unwrap();
            assert!(output.status.success(), "{}", told(&output));
            let result: Value =
                serde_json::from_slice(&std::fs::read(node.path("result")).unwrap()).unwrap();
            assert_eq!(result["revision"], revision, "{source}: {answer:?}");
        }
    }
}

#[test]
fn the_newest_state_includes_what_the_server_has_not_flushed_yet() {
    let Some(binaries) = require_default() else {
        return;
    };
    let node = Node::new(&binaries, false);
    let backups = node.path("backups");
    let _server = BackupServerProcess::start_as(
        |command| {
            command.env("LIFEBOAT_TEST_READ_CHANGES_EVERY_S", "3600");
        },
        &node.etcd,
        &backups,
        &node.path("."),
        &[NO_SCHEDULE],
    );
    wait_until("the watch", || {
        ChangeLog::inside(&backups).confirmed_revisions().pop()
    });
    for point in ["--newest", "latest --newest"] {
        let newest = node.etcd.client().put(b"later", point.as_bytes());
        let line = format!("restore {point} --backup-dir=backups --dry-run --output=json");
        let result: Value = serde_json::from_str(&node.run(&line, 0)).unwrap();
        assert_eq!(result["revision"], newest, "{point}");
    }
    node.etcd.client().put(b"later", b"last");
    let get = "get --raw later --print-value-only --from=latest --newest --backup-dir=backups";
    assert_eq!(node.run(get, 0), "last");
}

#[test]
fn a_second_disaster_before_the_next_backup_does_not_hide_the_first_restore() {
    let Some(binaries) = require_default() else {
        return;
    };
    let node = Node::new(&binaries, false);
    assert!(
        backup_once(&node.etcd, &node.path("backups"), &[])
            .status
            .success()
    );
    // The logbook has a resolution of one second.
    let second = || jiff::Timestamp::now().as_second();
    let backed_up = second();
    wait_until("the next second", || (second() > backed_up).then_some(()));
    let [first, second] = ["first", "second"].map(|dir| {
        let flags = "--replaces-cluster --bump-revision=auto --backup-dir=backups --output=json";
        serde_json::from_str::<Value>(
            &node.run(&format!("restore latest {flags} --data-dir={dir}"), 0),
        )
        .unwrap()
    });
    assert!(first["caveats"].is_null(), "{first}");
    assert_eq!(second["caveats"][0]["kind"], "previous-history");
    assert!(second["revision"].as_i64() > first["revision"].as_i64());
}

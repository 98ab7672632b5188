//! Tests the logbook, which records events of a node's backups and its etcd.

use crate::support::node::{
    SmallDisk, another_cluster, backup_once, lifeboat, list, names, text, told,
};
use serde_json::{Value, json};
use std::path::Path;
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::TestEtcd;

/// Returns the logbook's entries as JSON.
fn lines(repository: &Path) -> Vec<Value> {
    let args = ["logbook", "--backup-path", text(repository)];
    let output = lifeboat(&[&args[..], &["--output", "json"]].concat());
    assert!(output.status.success(), "{}", told(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn kinds(repository: &Path) -> Vec<String> {
    let lines = lines(repository).into_iter();
    lines
        .map(|line| line["kind"].as_str().unwrap().to_string())
        .collect()
}

#[test]
fn backups_failures_restores_and_a_new_etcd_are_in_the_logbook() {
    let (Some(old), Some(new)) = (
        require(EtcdMinorVersion(3, 5)),
        require(EtcdMinorVersion(3, 6)),
    ) else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let server = TestEtcd::start(&old);
    for number in 0..30 {
        let client = server.client();
        client.put(
            format!("/registry/pods/shop/{number}").as_bytes(),
            &[7; 500],
        );
        client.put(format!("/registry/secrets/shop/{number}").as_bytes(), b"x");
    }
    server.client().put(b"/registry/pods/shop/0", b"changed");
    server.client().put(b"elsewhere", b"value");
    server.etcdctl_ok(&["del", "/registry/secrets/shop/0"]);
    assert!(backup_once(&server, &repository, &[]).status.success());
    assert!(backup_once(&server, &repository, &[]).status.success());
    assert_eq!(kinds(&repository), ["sizes", "backup", "backup"]);

    // The sizes match those of `top`, which inspects every object.
    let top = lifeboat(&[
        "top",
        "--backup-path",
        text(&repository),
        "--output",
        "json",
    ]);
    let top: Value = serde_json::from_slice(&top.stdout).unwrap();
    let sizes = &lines(&repository)[0];
    let of_top = |resource: &str| {
        let all = top["all"].as_array().unwrap().iter();
        let of_it = all.filter(|used| used["resource"] == resource);
        let sums = of_it.fold((0, 0), |(objects, bytes), used| {
            let number = |name: &str| used[name].as_u64().unwrap();
            (objects + number("objects"), bytes + number("bytes"))
        });
        json!({"objects": sums.0, "bytes": sums.1})
    };
    assert_eq!(sizes["resources"].as_object().unwrap().len(), 3, "{sizes}");
    for (resource, objects) in [("pods", 30), ("secrets", 29), ("(others)", 1)] {
        assert_eq!(sizes["resources"][resource], of_top(resource), "{resource}");
        assert_eq!(sizes["resources"][resource]["objects"], objects);
    }

    // Back up a different cluster with a newer etcd, then fail against an unreachable one.
    let mut server = another_cluster(&new);
    assert!(backup_once(&server, &repository, &[]).status.success());
    let endpoint = server.endpoint.clone();
    server.crash();
    let args = ["cluster-backup", "--backup-dir", text(&repository)];
    let failed = lifeboat(&[&args[..], &["--endpoints", &endpoint]].concat());
    assert_eq!(failed.status.code(), Some(1));
    let data_dir = dir.path().join("restored");
    let restored = lifeboat(&[
        "restore",
        "latest",
        "--backup-path",
        text(&repository),
        "--data-dir",
        text(&data_dir),
    ]);
    assert!(restored.status.success(), "{}", told(&restored));
    let all = lines(&repository);
    assert_eq!(
        kinds(&repository)[3..],
        ["life", "version", "backup", "failure", "restore"],
        "{all:#?}"
    );
    assert_eq!(all[3]["because"], "other-cluster");
    assert_eq!(all[4]["of"], "etcd");
    assert_eq!(all[4]["to"], all[5]["etcd"]);
    assert_eq!(all[6]["reason"], "member");
    assert_eq!(all[7]["data_dir"], text(&data_dir));

    let shown = lifeboat(&["logbook", "--backup-path", text(&repository)]);
    let shown = told(&shown);
    println!("{shown}");
    for wanted in [
        "etcd was reset or restored (cluster ID changed)",
        "etcd changed from 3.5",
        " to 3.6",
        "member 1×",
    ] {
        assert!(shown.contains(wanted), "{wanted}: {shown}");
    }
    let args = ["logbook", "--backup-path", text(&repository)];
    let later = lifeboat(&[&args[..], &["--since", "2999-01-01"]].concat());
    assert_eq!(told(&later).lines().count(), 1, "{}", told(&later));
    // The logbook is listed neither as a backup nor as a foreign entry.
    assert_eq!(list(&repository).len(), 3);
    assert_eq!(names(&repository, "foreign"), [""; 0]);
}

#[test]
fn unwritable_logbook_warns_once_without_failing_the_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    std::fs::create_dir_all(repository.join(".logbook.jsonl")).unwrap();
    let output = backup_once(&server, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
    let told = told(&output);
    assert_eq!(
        told.matches("cannot write to the logbook").count(),
        1,
        "{told}"
    );
    assert_eq!(names(&repository, "backup").len(), 1);
}

#[test]
fn a_full_disk_leaves_the_logbook_readable() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 8) else {
        return;
    };
    assert!(backup_once(&server, &disk.0, &[]).status.success());
    let before = lines(&disk.0);
    // Pad the file to a page boundary, so that another line needs free space.
    let logbook = disk.0.join(".logbook.jsonl");
    let mut whole = std::fs::read(&logbook).unwrap();
    while whole.len() % 4096 != 0 {
        whole.push(b'\n');
    }
    std::fs::write(&logbook, &whole).unwrap();
    let _ = std::fs::write(disk.0.join("other"), vec![1; 9 << 20]);
    let output = backup_once(&server, &disk.0, &[]);
    let told = told(&output);
    assert!(!output.status.success(), "{told}");
    assert!(told.contains("cannot write to the logbook"), "{told}");
    assert_eq!(lines(&disk.0), before);
    std::fs::remove_file(disk.0.join("other")).unwrap();
    assert!(backup_once(&server, &disk.0, &[]).status.success());
    assert_eq!(lines(&disk.0).len(), before.len() + 1);
}

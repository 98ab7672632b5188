//! Tests that all members get the same origin record, and that etcd preserves and ignores it.

use crate::support::node::restore::{hash_kv, restored, revision, start_restored};
use crate::support::node::{backup_once, names, text, told};
use etcd_file::origin::{HexId, RestoreOrigin};
use rstest::rstest;
use std::path::Path;
use std::process::Command;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{PreparedMember, TestEtcd};

fn origin_in(database: &Path) -> RestoreOrigin {
    let source = restore::RestoreSource::open(database).unwrap();
    source.facts().unwrap().origin.unwrap()
}

#[rstest]
fn record_survives_etcdutl_defragmentation_and_a_joining_member(#[values(4, 5, 6, 7)] minor: u32) {
    let Some(binaries) = require(EtcdMinorVersion(3, minor)) else {
        return;
    };
    let parent = TestEtcd::start(&binaries);
    parent.client().put(b"key", b"value");
    let (member_id, last) = parent.client().member_id_and_revision();
    let hash = hash_kv(&parent, last);
    let (child, _) = start_restored(&binaries, text(&parent.snapshot("s.db", &[])), &[]);
    let snapshot = child.snapshot("s.db", &[]);
    let origin = origin_in(&snapshot);
    assert_eq!(origin.parent.revision, last);
    assert_eq!(origin.parent.members, [HexId(member_id)]);

    let member = PreparedMember::new(&binaries);
    let output = Command::new(binaries.etcdutl.as_ref().unwrap_or(&binaries.etcdctl))
        .args(["snapshot", "restore", text(&snapshot), "--data-dir"])
        .arg(member.data_dir())
        .args(member.flags())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
    let copy = PreparedMember::start(vec![member]).remove(0);
    copy.client().defragment();
    let joined = TestEtcd::start_learner(&copy);
    copy.promote(&joined);
    crate::support::node::wait_until("the new member serves requests", || {
        joined
            .etcdctl(&["get", "key"])
            .status
            .success()
            .then_some(())
    });
    for server in [&child, &copy, &joined] {
        assert_eq!((revision(server), hash_kv(server, last)), (last, hash));
        assert_eq!(origin_in(&server.snapshot("again.db", &[])), origin);
    }
}

#[test]
fn members_of_one_restore_share_a_record_that_differs_from_the_next() {
    let Some(binaries) = require_default() else {
        return;
    };
    let parent = TestEtcd::start(&binaries);
    parent.client().put(b"key", b"value");
    let backups = parent.dir().join("backups");
    assert!(backup_once(&parent, &backups, &[]).status.success());
    let name = names(&backups, "backup").remove(0);
    let backup = backups.join(&name);
    let file = backup.join(format!("snapshot_{name}.db"));
    let restore = |source: &Path, flags: &str| {
        let dir = tempfile::tempdir().unwrap();
        let mut args = vec![text(source), "--data-dir", text(dir.path())];
        args.extend(flags.split_whitespace());
        let id = restored(&args)["restore_id"].as_str().map(String::from);
        (origin_in(&dir.path().join("member/snap/db")), id)
    };
    let member = |number: u8, more: &str| {
        format!(
            "--initial-cluster=m1=http://127.0.0.1:1,m2=http://127.0.0.1:2 --name=m{number} \
             --initial-advertise-peer-urls=http://127.0.0.1:{number} {more}"
        )
    };
    let (first, id) = restore(&backup, &member(1, ""));
    let id = format!("--restore-id={}", id.unwrap());
    assert_eq!(restore(&file, &member(2, &id)).0, first);
    assert_ne!(restore(&backup, &member(1, "")).0.id, first.id);
    let token = "--initial-cluster-token=fixed";
    assert_eq!(
        restore(&backup, &member(1, token)),
        restore(&file, &member(2, token))
    );
    assert_ne!(restore(&backup, token).0.id, restore(&backup, token).0.id);

    let bumped = parent.dir().join("bumped.db");
    restored(&[
        text(&backup),
        "--to-snapshot",
        text(&bumped),
        "--bump-revision=auto",
    ]);
    assert_eq!(restore(&bumped, "").0.parent, restore(&backup, "").0.parent);
}

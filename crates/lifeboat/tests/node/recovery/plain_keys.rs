//! Tests reading and restoring keys in an etcd without Kubernetes (etcd-io/etcd#13328 and #14365).

use crate::recovery::machine::{BACK_UP, Machine};
use crate::recovery::workload::{Random, Workload};
use crate::support::node::restore::start_restored;
use crate::support::node::{lifeboat, text, told};
use rstest::rstest;
use serde_json::{Value, json};
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::TestEtcd;

#[test]
fn keys_are_read_at_any_revision_and_written_back_after_a_plan() {
    let Some(machine) = require_default().and_then(|binaries| Machine::start(&binaries, "")) else {
        return;
    };
    let client = machine.client();
    client.put(b"/gateway/1", b"first");
    machine.start_server();
    client.put(b"/gateway/2", b"\xff\x1b[2J");
    client.put(b"/gateway/3", b"third");
    client.grant_lease(7, 3600);
    client.transact([TxnOperation::Put(
        b"/gateway/lock".into(),
        b"held".into(),
        7,
    )]);
    client.put(b"/registry/secrets/default/a", b"object");
    let before = client.put(b"/other", b"other");
    client.delete(b"/gateway/", b"/gateway0");
    client.put(b"/gateway/3", b"changed");
    client.put(b"/gateway/4", b"new");

    let get = format!("etcd-lifeboat get --raw --at-revision {before}");
    let shown = machine.ok(&format!("{get} /gateway/ --prefix"));
    assert!(
        shown.contains("/gateway/1\nfirst\n/gateway/2\n\\xff\\x1b[2J\n"),
        "{shown}"
    );
    machine.ok(&format!(
        r"{get} /gateway/2 --print-value-only | cmp - <(printf '\xff\x1b[2J')"
    ));
    assert_eq!(
        machine.json(&format!("{get} /gateway/1 -o json"))[0]["value"],
        "Zmlyc3Q="
    );
    assert_eq!(machine.run(&format!("{get} /gateway/")).0, Some(1));
    assert_eq!(machine.run("etcd-lifeboat get --raw /gateway/1").0, Some(1));
    assert!(machine.run("etcd-lifeboat get routes").1.contains("--raw"));
    let log = machine.json("etcd-lifeboat log --raw /gateway/3 -o json");
    let log: Vec<_> = log
        .as_array()
        .unwrap()
        .iter()
        .map(|one| &one["what"])
        .collect();
    assert_eq!(log, ["created", "deleted", "created"]);
    let diff = format!("etcd-lifeboat diff --raw /gateway/ --prefix --since-revision {before}");
    let shown = machine.ok(&diff);
    assert!(
        shown.contains("/gateway/3\n- third\n+ changed\n/gateway/4\n+ new\n"),
        "{shown}"
    );

    let page = include_str!("../../../../../docs/runbooks/restore-keys.md");
    for block in page.split("```sh plain-keys\n").skip(1) {
        let commands = block.split("```").next().unwrap();
        machine.ok(&format!("set -e\ncd /root\n{commands}"));
    }

    let values = || -> Value {
        let state = machine.state().into_iter();
        let own = state.filter(|(key, _)| key.starts_with(b"/gateway/"));
        own.map(|(_, (value, _))| value.escape_ascii().to_string())
            .collect()
    };
    let restore = format!("etcd-lifeboat restore-keys --at-revision {before} --prefix");
    machine.ok(&format!("{restore} /gateway/ --plan"));
    assert_eq!(machine.run(&format!("{restore} /gateway/")).0, Some(1));
    let (code, said) = machine.run(&format!("{restore} / --yes"));
    assert!(
        code == Some(1) && said.contains("cannot restore Kubernetes key"),
        "{said}"
    );
    assert_eq!(values(), json!(["changed", "new"]));
    let said = machine.ok(&format!("{restore} /gateway/ --yes"));
    assert!(said.contains("attached to a lease"), "{said}");
    assert_eq!(
        values(),
        json!(["first", "\\xff\\x1b[2J", "changed", "new"])
    );

    // A key that changes while the confirmation prompt is open is left alone.
    machine.ok(&format!(
        "mkfifo /root/answer && (setsid script -qfc '{restore} /gateway/ --overwrite' /root/said \
         <> /root/answer > /dev/null 2>&1 &)"
    ));
    let wait_for = |text: &str| {
        machine.ok(&format!(
            "timeout 300 bash -c 'until grep -q \"{text}\" /root/said; do sleep 0.1; done'"
        ));
    };
    wait_for("to continue:");
    client.put(b"/gateway/3", b"meanwhile");
    machine.ok("echo 1 > /root/answer");
    wait_for("Keys restored: 0 of 1");
    assert_eq!(values()[2], "meanwhile");
    machine.ok(&format!("{restore} /gateway/ --overwrite --yes"));
    assert_eq!(values(), json!(["first", "\\xff\\x1b[2J", "third", "new"]));
}

#[test]
fn a_cluster_is_restored_to_a_revision_before_its_only_backup() {
    let Some(machine) = require_default().and_then(|binaries| Machine::start(&binaries, "")) else {
        return;
    };
    let mut workload = Workload::new(machine.client());
    workload.write(60, &mut Random(1));
    machine.ok(BACK_UP);
    machine.kill("etcd");
    let said = machine.ok("etcd-lifeboat cluster-restore latest --to-revision 30 --yes");
    assert!(said.contains("uncompacted history"), "{said}");
    assert_eq!(machine.state(), workload.states[&30]);
}

#[rstest]
fn every_uncompacted_revision_of_a_snapshot_can_be_restored(
    #[values(EtcdMinorVersion(3, 4), EtcdMinorVersion(3, 7))] version: EtcdMinorVersion,
) {
    const COMPACTED: i64 = 40;
    let Some(binaries) = require(version) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let mut workload = Workload::new(server.client());
    // Enough for a tree with three levels.
    workload.write(900, &mut Random(1));
    workload.compact(COMPACTED);
    let snapshot = server.snapshot("later.db", &[]);
    let none = server.dir().join("no-backups");
    for revision in [COMPACTED, COMPACTED + 1, 230, 555, 900] {
        let text_of = revision.to_string();
        let flags = ["--to-revision", &text_of, "--backup-path", text(&none)];
        let (restored, _) = start_restored(&binaries, text(&snapshot), &flags);
        let keys = |server: &TestEtcd| {
            let all = server.etcdctl_ok(&["get", "", "--prefix", "--rev", &text_of, "-w", "json"]);
            serde_json::from_str::<Value>(&all).unwrap()["kvs"].clone()
        };
        assert_eq!(keys(&restored), keys(&server), "revision {revision}");
        let client = restored.client();
        assert_eq!(client.member_id_and_revision().1, revision);
        // bbolt rebalances the tree when it removes records.
        client.delete(b"/", b"0");
        client.compact(client.put(b"/last", b"value"));
        client.defragment();
    }
    let plan = ["restore", text(&snapshot), "--plan", "--to-revision", "39"];
    let refused = lifeboat(&[&plan[..], &["--backup-path", text(server.dir())]].concat());
    assert!(
        told(&refused).contains("The oldest revision in the snapshot is 40"),
        "{}",
        told(&refused)
    );
}

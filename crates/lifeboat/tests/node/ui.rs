//! Tests `etcd-lifeboat ui` on a backup directory, a snapshot and an off-site URL.

use crate::support::node::restore::log_backup;
use crate::support::node::{backup_once, command, lifeboat, signal, text, told, wait_until};
use serde_json::json;
use std::os::unix::process::CommandExt;
use std::path::Path;
use test_support::etcd_binaries::require_default;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::TestEtcd;
use test_support::web_ui::RunningUi;

const WEB: &str = "/object?key=/registry/configmaps/shop/web";

fn put(name: &str, color: &str, status: u32) -> TxnOperation {
    let metadata = json!({"name": name, "namespace": "shop"});
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"color": color}, "status": status});
    TxnOperation::Put(
        format!("/registry/configmaps/shop/{name}").into(),
        object.to_string().into(),
        0,
    )
}

fn start(source: &Path) -> RunningUi {
    RunningUi::start(&mut command(&["ui", text(source)]))
}

#[test]
fn every_change_is_counted_once_and_gaps_are_reported() {
    let Some(etcd) = require_default().map(|binaries| TestEtcd::start(&binaries)) else {
        return;
    };
    let (client, dir) = (etcd.client(), etcd.dir().join("backups"));
    let record = || {
        assert!(backup_once(&etcd, &dir, &[]).status.success());
        log_backup(&dir);
    };
    // Enough changes for several time slices.
    for (color, status) in [("red", 0), ("red", 1), ("blue", 1)] {
        client.transact_many((0..10).map(|batch| {
            (0..100)
                .map(|number| put(&format!("{batch}-{number}"), color, status))
                .collect()
        }));
    }
    client.transact([put("web", "green", 0)]);
    record();
    let ui = start(&dir);
    let page = ui.wait_for("/changes", "2001 recorded changes");
    assert!(page.contains("Status updates</a></dt><dd>1000<"), "{page}");
    ui.wait_for("/objects?q=cm+shop", "1001 objects");

    // A laptop has only the plugin, so it must be able to run the commands that the UI suggests.
    let plugin = || {
        let mut plugin = std::process::Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
        plugin.arg0("kubectl-lifeboat");
        plugin
    };
    let page =
        RunningUi::start(plugin().args(["ui", text(&dir)])).wait_for("/changes", "--backup-dir");
    let (before, _) = page.split_once("--sum").unwrap();
    assert!(
        before.rsplit("<code").next().unwrap().contains("kubectl"),
        "{page}"
    );
    for (verb, flag) in [("get", "-oyaml"), ("history", "-p")] {
        let args = [verb, flag, "cm/0-0", "-nshop", "--backup-dir", text(&dir)];
        let shown = told(&plugin().args(args).output().unwrap());
        assert!(shown.contains("blue"), "{shown}");
    }

    client.delete(b"/registry/configmaps/shop/web", b"");
    client.compact(client.transact([put("other", "red", 0)]));
    client.transact([put("other", "blue", 0)]);
    record();
    let page = ui.wait_for(WEB, "are missing from this node");
    assert!(
        page.contains("no longer exists") && page.contains("green"),
        "{page}"
    );

    for path in [
        "/changes?at=soon",
        "/changes?at=-009999-01-02T01:59:59Z&window=99999999999",
        "/changes?at=9999-12-30T22:00:00Z&page=0&range=0",
        "/object?key=%ff&b=x",
        "/deleted?key=x",
        "//example.com/",
    ] {
        let response = ui.get(path);
        assert!(
            response.contains("<h1") && !response.contains("href=\"//"),
            "{path}: {response}"
        );
    }
}

#[test]
fn object_at_any_time_matches_the_get_command() {
    let Some(etcd) = require_default().map(|binaries| TestEtcd::start(&binaries)) else {
        return;
    };
    let (client, dir) = (etcd.client(), etcd.dir().join("backups"));
    let mut times = Vec::new();
    for step in 0..7 {
        client.transact([put("other", "red", step)]);
        match step {
            1 => drop(client.transact([put("web", "green", 0)])),
            3 => client.delete(b"/registry/configmaps/shop/web", b""),
            5 => drop(client.transact([put("web", "blue", 0)])),
            _ => {}
        }
        assert!(backup_once(&etcd, &dir, &[]).status.success());
        log_backup(&dir);
        let second = jiff::Timestamp::now().as_second();
        times.push(second);
        wait_until("the next second", || {
            (jiff::Timestamp::now().as_second() > second).then_some(())
        });
    }
    let ui = start(&dir);
    let color = |text: &str| {
        ["green", "blue"]
            .into_iter()
            .find(|color| text.contains(color))
    };
    let mut seen = std::collections::BTreeSet::new();
    for second in times {
        let at = jiff::Timestamp::from_second(second).unwrap();
        let output = lifeboat(&[
            "get",
            "cm/web",
            "-nshop",
            "-oyaml",
            &format!("--at={at}"),
            "--backup-dir",
            text(&dir),
        ]);
        let page = ui.wait_for(&format!("{WEB}&at={at}"), "<h2>YAML");
        let shown = color(page.split_once("<h2>YAML").unwrap().1);
        assert_eq!(shown, color(&told(&output)), "{at}");
        seen.insert(shown);
    }
    assert_eq!(seen.len(), 3);
}

#[test]
fn snapshots_and_offsite_backups_open_without_a_cluster() {
    let Some(etcd) = require_default().map(|binaries| TestEtcd::start(&binaries)) else {
        return;
    };
    etcd.client().transact([put("web", "green", 0)]);
    let ui = start(&etcd.snapshot("snapshot.db", &[]));
    ui.wait_for(WEB, "green");
    ui.wait_for("/deleted", "This source has no change log");
    ui.wait_for("/", "not a live cluster");

    let [dir, store, temp, key, public] =
        ["backups", "store", "temp", "key", "key.pub"].map(|name| etcd.dir().join(name));
    assert!(backup_once(&etcd, &dir, &[]).status.success());
    std::fs::create_dir(&store).unwrap();
    std::fs::write(&public, lifeboat(&["offsite", "keygen", text(&key)]).stdout).unwrap();
    let url = format!("file://{}", store.display());
    let output = lifeboat(&[
        "offsite",
        "copy",
        &url,
        "--backup-dir",
        text(&dir),
        "--recipients",
        text(&public),
    ]);
    assert!(output.status.success(), "{}", told(&output));
    for stop in ["-INT", "-HUP"] {
        let mut ui = RunningUi::start(
            command(&["ui", &url, "--offsite-key", text(&key)]).env("TMPDIR", &temp),
        );
        ui.wait_for(WEB, "green");
        assert_eq!(temp.read_dir().unwrap().count(), 1);
        signal(stop, &ui.child.id().to_string());
        ui.child.wait().unwrap();
        assert_eq!(
            temp.read_dir().unwrap().count(),
            0,
            "the decrypted download was left behind"
        );
    }
}

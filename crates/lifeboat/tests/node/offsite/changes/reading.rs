//! Tests the commands that read changes from the bucket alone.

use super::fixture::{FAST, Site, settle};
use crate::support::node::restore::{restored, revision};
use crate::support::node::{backup_once, fill_with_noise, lifeboat, names, text, told, wait_until};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use std::process::Command;

/// Returns a time between the previous write and the next. The log dates changes to the second.
fn a_quiet_second() -> Timestamp {
    let time = Timestamp::now() + SignedDuration::from_secs(3);
    wait_until("a later second", || {
        (Timestamp::now().duration_since(time).as_secs() >= 1).then_some(())
    });
    time
}

#[test]
fn every_command_reaches_the_newest_change_or_a_point_in_time() {
    const KEY: &[u8] = b"/registry/configmaps/shop/web";
    let Some(site) = Site::new() else { return };
    let etcd = site.start_etcd();
    let put = |color: &str| {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web", "namespace": "shop"}, "data": {"color": color}});
        etcd.client().put(KEY, object.to_string().as_bytes())
    };
    let base = put("crimson");
    let server = site.serve(&etcd, "n1", &FAST, |_| ());
    settle(&server);
    site.assert_restores("URL --newest", &etcd, base);
    let green = put("green");
    settle(&server);
    let time = a_quiet_second();
    put("blue");
    etcd.client().delete(KEY, b"");
    fill_with_noise(&etcd, 3);
    etcd.client().put(b"key", b"last");
    settle(&server);
    drop(server);
    std::fs::remove_dir_all(site.path("n1")).unwrap();
    let newest = revision(&etcd);

    site.assert_restores("URL", &etcd, base);
    site.assert_restores("URL --newest", &etcd, newest);
    site.assert_restores(&format!("URL --at {time:.0}"), &etcd, green);
    site.assert_restores(
        &format!("URL#n1 --at-revision {}", green + 1),
        &etcd,
        green + 1,
    );
    let members = "--initial-cluster default=http://localhost:2380,b=http://b:2380";
    let fetched = site.path("fetched");
    site.run(
        &format!("offsite fetch URL latest --to {}", text(&fetched)),
        0,
    );
    for (line, expected) in [
        ("restore URL", "add --newest"),
        (
            &format!("restore URL --newest {members}"),
            &format!("--at-revision {newest}"),
        ),
        (
            &format!("drill URL --newest --etcd {}", text(&site.binaries.etcd)),
            "restored and started",
        ),
        (
            &format!("get cm web -n shop -o yaml --from URL --at {time:.0}"),
            "green",
        ),
        (
            "get cm web -n shop -o yaml --from URL --at before-deletion",
            "blue",
        ),
        ("get cm web -n shop -o yaml --from URL", "crimson"),
        ("get --raw key --from URL --newest", "key\nlast"),
        ("history cm/web -n shop -p --from URL", "green"),
        ("history --raw key -p --from URL --since 1h", "  last"),
        ("diff URL URL --newest", "/noise/2"),
        ("offsite list URL", &format!("{base} to {newest}")),
        ("offsite verify URL", &format!("(revision {newest})")),
        (
            &format!("offsite fetch URL latest --newest --to {}", text(&fetched)),
            &format!("--at-revision {newest}"),
        ),
    ] as [(&str, &str); 13]
    {
        let output = site.run(line, 0);
        assert!(output.contains(expected), "{line}: {output}");
    }
    site.run(
        &format!(
            "restore-keys key --overwrite --from URL --at {time:.0} --yes --endpoints {}",
            etcd.endpoint
        ),
        0,
    );
    assert!(etcd.etcdctl_ok(&["get", "key"]).contains("in the backup"));
    let backup = fetched.join(&names(&fetched, "backup")[0]);
    site.assert_restores(
        &format!("{} --at-revision {newest}", text(&backup)),
        &etcd,
        newest,
    );
    for (line, expected) in [
        ("get cm web -n shop -o yaml --from", "crimson"),
        (
            &format!("get cm web -n shop -o yaml --at {time:.0} --from"),
            "green",
        ),
        (
            &format!("get cm web -n shop -o yaml --at-revision {green} --from"),
            "green",
        ),
        (
            "get cm web -n shop -o yaml --at before-deletion --from",
            "blue",
        ),
        ("get --raw key --newest --from", "key\nlast"),
        ("history cm/web -n shop -p --from", "green"),
    ] as [(&str, &str); 6]
    {
        let output = site.run(&format!("{line} {}", text(&backup)), 0);
        assert!(output.contains(expected), "{line}: {output}");
    }
    let output = told(&lifeboat(&[
        "get",
        "--raw",
        "key",
        "--backup-dir",
        text(&backup),
    ]));
    assert!(
        output.contains("key\nlast") && !output.contains("reset"),
        "{output}"
    );
    let output = told(&lifeboat(&[
        "get",
        "--raw",
        "key",
        "--backup-dir",
        text(&fetched),
    ]));
    assert!(output.contains("are not included"), "{output}");
    let local = ["--newest", "--dry-run", "--backup-dir", text(&fetched)];
    assert_eq!(restored(&local)["revision"], newest);
    let output = site.run(&format!("verify {}", text(&backup)), 0);
    assert!(
        output.contains(&format!("changes up to revision {newest}")),
        "{output}"
    );
    site.run(&format!("restore URL --at-revision {}", newest + 1), 1);

    // A renamed download works. Beyond its end or with corrupt changes, nothing is restored.
    let renamed = site.path("incident");
    std::fs::rename(&backup, &renamed).unwrap();
    let restore_key = |point: &str, code| {
        let flags = format!("--from {} --endpoints {}", text(&renamed), etcd.endpoint);
        site.run(
            &format!("restore-keys key --overwrite --yes {point} {flags}"),
            code,
        )
    };
    let last = format!("--at-revision {newest}");
    assert!(restore_key(&format!("--at {:.0}", a_quiet_second()), 1).contains("history ends"));
    let line = format!("history all -A --since 1s --from {}", text(&renamed));
    assert!(site.run(&line, 0).contains("before the requested period"));
    restore_key(&last, 0);
    for segment in renamed.join(".changes").read_dir().unwrap() {
        std::fs::write(segment.unwrap().path(), "truncated").unwrap();
    }
    restore_key(&last, 1);
    site.run(&format!("verify {}", text(&renamed)), 1);
    assert!(etcd.etcdctl_ok(&["get", "key"]).contains("last"));
}

#[test]
fn no_restore_crosses_a_lost_corrupt_or_substituted_object() {
    let Some(site) = Site::new() else { return };
    let etcd = site.start_etcd();
    let server = site.serve(&etcd, "n1", &FAST, |_| ());
    settle(&server);
    let [first, second, third] = [b"1", b"2", b"3"].map(|value| {
        let revision = etcd.client().put(b"key", value);
        settle(&server);
        revision
    });
    drop(server);
    let (store, mut bundles) = (site.store(), site.bundles());
    // An hour may have ended during the test.
    for hourly in bundles.extract_if(.., |bundle| {
        bundle.kind == offsite::format::BundleKind::Hourly
    }) {
        store.remove(&hourly.part_name(1)).unwrap();
    }
    let name = |revision| {
        bundles
            .iter()
            .find(|own| own.to.main() == revision)
            .unwrap()
            .part_name(1)
    };
    let other = store.get(&name(first), 1 << 20).unwrap();
    for replacement in [Some(other.slice(..other.len() - 1)), Some(other), None] {
        match replacement {
            Some(bytes) => store.overwrite(&name(second), bytes).unwrap(),
            None => store.remove(&name(second)).unwrap(),
        }
        assert!(
            site.run("restore URL --newest", 1)
                .contains(&format!("--at-revision {first}"))
        );
        assert!(
            site.run(&format!("restore URL --at-revision {third}"), 1)
                .contains("gap")
        );
        assert!(
            site.run(
                &format!("get --raw key --from URL --at-revision {third}"),
                1
            )
            .contains("gap")
        );
        assert!(site.run("offsite verify URL", 1).contains("FAILED"));
        site.run("verify URL", 1);
        assert!(
            site.run("history --raw key --from URL", 0)
                .contains("warning")
        );
    }
    assert!(site.run("offsite list URL", 0).contains("follows a gap"));
    site.assert_restores(&format!("URL --at-revision {first}"), &etcd, first);
}

#[test]
fn the_first_format_of_changes_can_be_read() {
    let sample = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/released/offsite-changes-1"
    );
    let source = [
        format!("--from=file://{sample}/store"),
        format!("--offsite-key={sample}/key"),
    ];
    for (point, expected) in [("--newest", "third"), ("--at-revision=3", "second")] {
        let output = lifeboat(&[
            "get",
            "--raw",
            "key",
            "--print-value-only",
            point,
            &source[0],
            &source[1],
        ]);
        assert_eq!(output.stdout, expected.as_bytes(), "{}", told(&output));
    }
}

#[test]
fn changes_that_were_rolled_back_are_not_mixed_with_their_replacements() {
    let Some(site) = Site::new() else { return };
    let mut etcd = site.start_etcd();
    let saved = site.path("saved");
    etcd.stop();
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&etcd.data_dir(), &saved])
            .status()
            .unwrap()
            .success()
    );
    etcd.restart(&site.binaries);
    let server = site.serve(&etcd, "n1", &FAST, |_| ());
    settle(&server);
    etcd.client().put(b"key", b"abandoned");
    settle(&server);
    let during = a_quiet_second();
    etcd.client().put(b"key", b"abandoned later");
    settle(&server);
    let unrecorded = a_quiet_second();
    drop(server);
    etcd.stop();
    assert!(
        Command::new("sh")
            .args(["-c", r#"rm -r "$1" && mv "$0" "$1""#])
            .args([&saved, &etcd.data_dir()])
            .status()
            .unwrap()
            .success()
    );
    etcd.restart(&site.binaries);
    let current = etcd.client().put(b"key", b"current");

    // Only the data shows that the old chain does not continue this backup.
    assert!(
        backup_once(&etcd, &site.path("n1/backups"), &["--node-name=n1"])
            .status
            .success()
    );
    site.serve(
        &etcd,
        "n1",
        &[FAST[1], "--offsite-schedule=@every 1s"],
        |_| (),
    )
    .wait_for("off-site backup uploaded");
    assert!(
        site.run("restore URL --newest", 1)
            .contains("does not continue this backup")
    );

    let server = site.serve(&etcd, "n1", &FAST, |_| ());
    wait_until("a new chain", || {
        site.bundles()
            .into_iter()
            .find(|own| own.until > unrecorded)
    });
    drop(server);
    site.assert_restores("URL --newest", &etcd, current);
    assert!(
        site.run(&format!("get --raw key --from URL --at {during:.0}"), 0)
            .contains("abandoned\n")
    );
    site.run(&format!("get --raw key --from URL --at {unrecorded:.0}"), 1);
}

#[test]
fn a_replaced_history_that_keeps_uploading_changes_stays_current() {
    let Some(site) = Site::new() else { return };
    let parent = site.start_etcd();
    let server = site.serve(&parent, "n1", &FAST, |_| ());
    settle(&server);
    a_quiet_second();
    let child = site.restore("URL --replaces-cluster --bump-revision auto");
    child.client().put(b"key", b"restored");
    settle(&site.serve(&child, "n2", &FAST, |_| ()));
    site.assert_restores("URL --newest", &child, revision(&child));
    a_quiet_second();
    let last = parent.client().put(b"key", b"still in production");
    settle(&server);
    site.run("restore URL --newest", 1);
    site.assert_restores("URL#n1 --newest", &parent, last);
}

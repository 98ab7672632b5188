//! Tests how a backup server uploads changes through faults, and what it reports meanwhile.

use super::fixture::{
    FAST, LOCAL_POINT, OFFSITE_POINT, Site, metric, seconds, settle, wait_for_point,
};
use crate::support::node::clock::Clock;
use crate::support::node::restore::revision;
use crate::support::node::{BackupServerProcess, command, fill_with_noise, told, wait_until};
use jiff::Timestamp;
use offsite::format::{BundleKind, ChangeBundle, ROOT};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use test_support::http_server::{HttpServer, http_response};

#[test]
fn an_outage_stops_the_recovery_point_and_the_heartbeat_but_not_local_backups() {
    let Some(site) = Site::new() else { return };
    let (etcd, is_down) = (site.start_etcd(), Arc::new(AtomicBool::new(true)));
    let (behind, down) = (site.s3.address.clone(), is_down.clone());
    let proxy = HttpServer::start(move |request| {
        let body = request.body();
        if down.load(SeqCst) {
            http_response(403, "")
        } else {
            request.forward(&behind, &body)
        }
    });
    let monitor = HttpServer::start(|_| http_response(200, ""));
    let flags = [FAST[0], "--schedule=@every 3s", "--offsite-lock=compliance"];
    let server = site.serve(&etcd, "n1", &flags, |command| {
        command.env("AWS_ENDPOINT_URL", format!("http://{}", proxy.address));
        command.env(
            "HEARTBEAT_URL",
            format!("http://{}/s3cret", monitor.address),
        );
    });
    let wait_for_backups = || {
        let count = || server.log().matches("backup completed").count();
        let before = count();
        wait_until("more backups", || (count() > before + 1).then_some(()));
    };
    server.wait_for("cannot upload changes");
    wait_for_backups();
    assert_eq!(
        (metric(&server, OFFSITE_POINT), monitor.requests().len()),
        (0.0, 0)
    );
    is_down.store(false, SeqCst);
    settle(&server);
    server.wait_for("heartbeat sent");

    is_down.store(true, SeqCst);
    let during = etcd.client().put(b"key", b"during the outage");
    let written_at = Timestamp::now();
    wait_for_point(&server, LOCAL_POINT, written_at);
    wait_for_backups();
    assert!(metric(&server, OFFSITE_POINT) < seconds(written_at));
    let outage_s = seconds(Timestamp::now()) - seconds(written_at);
    is_down.store(false, SeqCst);
    settle(&server);
    assert!(
        metric(
            &server,
            "recovery_point_worst_age_seconds{location=\"offsite\"}"
        ) >= outage_s
    );
    drop(server);
    for request in proxy
        .requests()
        .iter()
        .filter(|own| own.contains("recent") || own.contains("hourly"))
    {
        assert!(
            request.starts_with("PUT") || request.contains("list-type=2"),
            "{request}"
        );
    }
    assert!(site.s3.try_delete_all_versions() > 3);
    site.assert_restores("URL --newest", &etcd, during);
}

#[test]
fn the_heartbeat_needs_no_destination_follows_no_redirect_and_stays_secret() {
    let Some(site) = Site::new() else { return };
    let etcd = site.start_etcd();
    let monitor = HttpServer::start(|request| {
        if request.what.contains("moved") {
            return b"HTTP/1.1 302 Found\r\nLocation: /s3cret\r\nContent-Length: 0\r\n\r\n"
                .to_vec();
        }
        http_response(200, "")
    });
    for (index, (url, expected)) in [
        ("\u{feff}http://HOST/s3cret?a=b\r\n", "heartbeat sent"),
        ("http://HOST/s3cret/moved", "302"),
        ("http://me:s3cret@HOST/", "must be a single"),
        ("\"http://HOST/s3cret\"", "must be a single"),
    ]
    .into_iter()
    .enumerate()
    {
        let dir = site.path(&index.to_string());
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(
            dir.join("HEARTBEAT_URL"),
            url.replace("HOST", &monitor.address),
        )
        .unwrap();
        let flag = format!("--offsite-credentials={}", dir.display());
        let server = BackupServerProcess::start(&etcd, &dir.join("backups"), &[&flag]);
        assert!(!(server.wait_for(expected) + &server.get("/metrics").1).contains("s3cret"));
    }
    assert_eq!(monitor.requests(), ["GET /s3cret?a=b", "GET /s3cret/moved"]);
}

#[rstest::rstest]
fn changes_that_no_backup_can_restore_cause_a_new_one(
    #[values("gap", "encryption key", "reset")] cause: &str,
) {
    let Some(site) = Site::new() else { return };
    let mut etcd = site.start_etcd();
    let mut server = site.serve(&etcd, "n1", &FAST, |_| ());
    settle(&server);
    match cause {
        "gap" => {
            drop(server);
            etcd.client().put(b"key", b"never logged");
            etcd.client()
                .compact(etcd.client().put(b"key", b"compacted"));
            server = site.serve(&etcd, "n1", &FAST, |_| ());
            // As after a restore, the first new backup has no change in common with the log.
            settle(&server);
        }
        "reset" => {
            etcd.stop();
            std::fs::remove_dir_all(etcd.data_dir()).unwrap();
            etcd.restart(&site.binaries);
        }
        _ => drop(
            etcd.client()
                .put(b"/registry/secrets/a/b", b"k8s:enc:aescbc:v1:new:data"),
        ),
    }
    etcd.client().put(b"other", b"value");
    settle(&server);
    assert!(
        server.log().contains("requesting a new backup"),
        "{}",
        server.log()
    );
    let expected = if cause == "gap" { 3 } else { 2 };
    wait_until("the uploads", || {
        (offsite::catalog::backups::list_backups(&*site.store(), &Default::default())
            .unwrap()
            .iter()
            .filter(|own| !own.key.is_final_backup())
            .count()
            >= expected)
            .then_some(())
    });
    settle(&server);
    let last = etcd.client().put(b"new", b"value");
    settle(&server);
    let lineage = site
        .bundles()
        .iter()
        .max_by_key(|own| own.to)
        .unwrap()
        .chain
        .lineage;
    site.assert_restores(&format!("URL#@{lineage} --newest"), &etcd, last);
    if cause == "encryption key" {
        let first = crate::support::node::names(&site.path("n1/backups"), "backup")
            .pop()
            .unwrap();
        assert!(
            site.run(&format!("restore URL#{first} --newest"), 0)
                .contains("aescbc key new")
        );
    }
}

#[test]
fn changes_from_before_and_after_a_new_signing_key_are_restorable() {
    let Some(site) = Site::new() else { return };
    let etcd = site.start_etcd();
    let server = site.serve(&etcd, "n1", &FAST, |_| ());
    settle(&server);
    let before = etcd.client().put(b"key", b"before");
    settle(&server);
    std::fs::remove_file(site.path("n1/backups/.offsite/signing-key")).unwrap();
    let after = etcd.client().put(b"key", b"after");
    settle(&server);
    site.assert_restores(&format!("URL --at-revision {before}"), &etcd, before);
    site.assert_restores("URL --newest", &etcd, after);
}

#[test]
fn lost_objects_are_replaced_and_hourly_bundles_outlive_recent_ones() {
    let Some(mut site) = Site::new() else { return };
    let Some(mut clock) = Clock::new(site.dir.path()) else {
        return;
    };
    // An S3 server would reject requests from a wrong clock.
    std::fs::create_dir(site.path("store")).unwrap();
    site.url = format!("file://{}", site.path("store").display());
    clock.move_by(-5 * 24 * 3600 + 600);
    let (etcd, store) = (site.start_etcd(), site.store());
    let flags = [FAST[0], "--schedule=@hourly"];
    let server = site.serve(&etcd, "n1", &flags, |command| clock.show_to(command));
    // `Clock::now` rounds down, so a checkpoint after it could still precede the last write.
    let settle = |clock: &Clock| {
        wait_for_point(
            &server,
            OFFSITE_POINT,
            clock.now() + jiff::SignedDuration::from_secs(1),
        )
    };
    settle(&clock);
    fill_with_noise(&etcd, 3);
    let early = revision(&etcd);
    settle(&clock);

    std::fs::remove_dir_all(site.path("store").join(ROOT)).unwrap();
    clock.move_by(301);
    server.wait_for("recent uploads are missing");
    settle(&clock);
    site.assert_restores("URL --newest", &etcd, early);

    etcd.client().put(b"key", b"later");
    settle(&clock);
    clock.move_by(3600);
    let is_hourly = |own: &ChangeBundle| own.kind == BundleKind::Hourly && own.to.main() > early;
    wait_until("an hourly bundle", || {
        site.bundles().into_iter().find(is_hourly)
    });
    wait_until("the next backup", || {
        (server.log().matches("off-site backup uploaded").count() > 2).then_some(())
    });
    let last = etcd.client().put(b"key", b"after the last backup");
    settle(&clock);
    drop(server);

    // By the real clock, the cluster was lost five days ago.
    let before = store.list(ROOT).unwrap().len();
    let pruned = command(&["offsite", "prune", &site.url]).output().unwrap();
    assert!(
        pruned.status.success() && store.list(ROOT).unwrap().len() < before,
        "{}",
        told(&pruned)
    );
    assert!(
        site.bundles()
            .iter()
            .all(|own| own.kind == BundleKind::Hourly || own.to.main() > early)
    );
    site.assert_restores(
        &format!("URL --at-revision {}", early - 1),
        &etcd,
        early - 1,
    );
    site.assert_restores("URL --newest", &etcd, last);
}

#[test]
#[ignore = "takes several minutes"]
fn a_server_that_is_killed_at_any_disk_operation_leaves_a_restorable_bucket() {
    let Some(mut site) = Site::new() else { return };
    // With a directory, the steps of each upload count too.
    std::fs::create_dir(site.path("store")).unwrap();
    site.url = format!("file://{}", site.path("store").display());
    let (etcd, mut reached) = (site.start_etcd(), 0);
    settle(&site.serve(&etcd, "n1", &FAST, |_| ()));
    for step in 1..=80 {
        let kill = |command: &mut Command| {
            command.env("LIFEBOAT_TEST_KILLED_AT_STEP", step.to_string());
        };
        let mut server = site.serve(&etcd, "n1", &FAST, kill);
        wait_until("the kill", || {
            etcd.client().put(&[step], b"value");
            server.child.try_wait().unwrap()
        });
        let restored = site.restore("URL --newest");
        assert!(
            std::mem::replace(&mut reached, revision(&restored)) <= reached,
            "step {step}"
        );
        assert!(
            super::fixture::contents(&restored, reached)
                == super::fixture::contents(&etcd, reached)
        );
    }
    assert!(reached > 80);
    settle(&site.serve(&etcd, "n1", &FAST, |_| ()));
    site.assert_restores("URL --newest", &etcd, revision(&etcd));
}

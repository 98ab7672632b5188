//! Tests the backup server's optional automatic defragmentation.

use super::{leader, takes_writes, with_stable_leader};
use crate::support::full_etcd::{KEYS, QUOTA_MIB, key, quota};
use crate::support::full_etcd::{MIB, VALUE};
use crate::support::node::{BackupServerProcess, text, told, wait_until};
use std::path::Path;
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require};
use test_support::etcd_server::TestEtcd;

pub(super) fn size(server: &TestEtcd) -> u64 {
    let status = server.etcdctl_ok(&["endpoint", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    status[0]["Status"]["dbSize"].as_u64().unwrap()
}

/// Fills 82% of the quota with old revisions, then compacts them.
fn with_free_pages(servers: &[TestEtcd]) {
    let client = servers[0].client();
    let mut revision = 0;
    let enough = (QUOTA_MIB * MIB * 82 / 100) as u64;
    // On a slow machine, members batch writes differently, so their file sizes differ.
    while servers.iter().any(|server| size(server) < enough) {
        // Each batch rewrites the last values. With large values, one member would fill up before
        // another is large enough.
        for number in 0..32 {
            revision = client.put(&key(number % KEYS), &vec![0; VALUE / 8]);
        }
        servers
            .iter()
            .for_each(|server| server.client().force_commit());
    }
    for server in servers {
        let revision = revision.to_string();
        let _ = server.etcdctl(&["compact", "--physical", &revision]);
    }
}

fn start(server: &TestEtcd, dir: &Path, name: &str) -> BackupServerProcess {
    let dir = dir.join(name);
    std::fs::create_dir_all(&dir).unwrap();
    let data_dir = server.data_dir();
    BackupServerProcess::start_as(
        |command| {
            command.env("LIFEBOAT_TEST_DEFRAGMENT_PART_S", "3");
        },
        server,
        &dir.join("backups"),
        &dir,
        &[
            "--schedule=@every 8760h",
            "--data-dir",
            text(&data_dir),
            "--host-root",
            text(&dir),
            "--defragment-between=00:00-24:00",
        ],
    )
}

#[test]
fn servers_defragment_one_member_after_another_and_none_that_leads() {
    // Older versions of etcd can corrupt their data during defragmentation.
    let Some(binaries) = require(EtcdMinorVersion(3, 6)) else {
        return;
    };
    let options = with_stable_leader(quota(QUOTA_MIB));
    let mut servers = TestEtcd::start_cluster(&binaries, &options, 3);
    with_free_pages(&servers);
    let dir = TempDir::new().unwrap();
    let before = leader(&mut servers, dir.path()).endpoint.clone();
    let names = ["one", "two", "three"];
    let mut agents: Vec<_> = servers
        .iter()
        .zip(names)
        .map(|(server, name)| start(server, dir.path(), name))
        .collect();
    for agent in &agents {
        let log = agent.wait_for("defragmented the etcd member on this node");
        assert!(!log.contains("cannot defragment"), "{log}");
        let metric = "last_defragmentation_timestamp_seconds 1";
        wait_until(metric, || {
            agent.get("/metrics").1.contains(metric).then_some(())
        });
    }
    // The original leader may lead again after its turn, so check its log.
    let led = servers.iter().find(|server| server.endpoint == before);
    let log = std::fs::read_to_string(led.unwrap().dir().join("log")).unwrap();
    assert!(log.contains("leadership transfer finished"), "{log}");
    for server in &servers {
        assert!(size(server) < 3 * MIB as u64);
        assert!(takes_writes(server));
    }
    for agent in &mut agents {
        assert_eq!(agent.terminate(), Some(0));
    }
}

#[test]
fn defragmentation_is_skipped_and_logged_while_a_member_is_down() {
    let Some(binaries) = require(EtcdMinorVersion(3, 6)) else {
        return;
    };
    let mut servers = TestEtcd::start_cluster(&binaries, &quota(QUOTA_MIB), 3);
    with_free_pages(&servers);
    let dir = TempDir::new().unwrap();
    drop(servers.pop());
    let mut agents = [
        start(&servers[0], dir.path(), "one"),
        start(&servers[1], dir.path(), "two"),
    ];
    let log = wait_until("the reason", || {
        let logs = agents.iter().map(BackupServerProcess::log);
        logs.into_iter()
            .find(|log| log.contains("cannot defragment"))
    });
    assert!(
        log.contains("is not responding") && log.contains("Start it"),
        "{log}"
    );
    for agent in &mut agents {
        assert_eq!(agent.terminate(), Some(0));
    }
    assert!(servers.iter().all(|server| size(server) > 10 * MIB as u64));
}

#[test]
fn invalid_time_window_is_refused_with_an_example() {
    let output = crate::support::node::lifeboat(&["backup-server", "--defragment-between", "2-5"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        told(&output).contains("such as 02:00-05:00"),
        "{}",
        told(&output)
    );
}

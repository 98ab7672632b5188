//! Tests that, with default settings, backups and commands trigger no alert of etcd's mixin.

mod kubeadm;
mod prometheus;

use crate::support::node::on_disk::Commits;
use crate::support::node::{
    BackupServerProcess, backup_command, backup_once, fill_with_noise, lifeboat, signal, text,
    told, wait_for_first_mib, wait_until,
};
use prometheus::{Config, Prometheus, require_mixin};
use rstest::rstest;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};

const FAILED_REQUESTS: &str = "etcdHighNumberOfFailedGRPCRequests";
/// The codes that this alert counts.
const FAILURE_CODES: &str =
    "Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded";
/// Within the few seconds of a test, a loaded machine makes these pending without any client.
const DEPEND_ON_THE_MACHINE: &str =
    ".*Slow|.*Durations|etcdMembersDown|etcdInsufficientMembers|etcdExcessiveDatabaseGrowth";

fn wait_for_backups(agent: &BackupServerProcess, count: usize) {
    wait_until("more backups", || {
        (agent.log().matches("backup completed").count() >= count).then_some(())
    });
}

#[test]
fn no_source_triggers_an_alert() {
    let (Some(binaries), Some(mixin)) = (require_default(), require_mixin()) else {
        return;
    };
    let options = TestEtcdOptions {
        tls: true,
        flags: vec!["--metrics=extensive".into()],
        ..TestEtcdOptions::default()
    };
    let server = TestEtcd::start_with(&binaries, &options);
    fill_with_noise(&server, 8);
    let dir = TempDir::new().unwrap();
    let pki = server.pki.clone().unwrap();
    let config = Config {
        rule_files: vec![mixin],
        targets: vec![server.endpoint.replace("https://", "")],
        tls: [pki.ca, pki.client_cert, pki.client_key],
        interval: "1s",
    };
    let launcher = |program: &Path| Command::new(program);
    let prometheus = Prometheus::start(&launcher, &config);

    let (repository, data_dir) = (dir.path().join("backups"), server.data_dir());
    let [ca, cert, key] = config.tls.each_ref().map(|path| text(path));
    let member = ["--cacert", ca, "--cert", cert, "--key", key];
    let member = [&member[..], &["--data-dir", text(&data_dir)]].concat();
    let flags = [&member[..], &["--schedule", "@every 1s"]].concat();
    // Restarts are part of normal operation. The log continues in the same file.
    let _commits = Commits::start(&server);
    for (start, source) in [(1, "--source=stream"), (2, "--source=auto")] {
        let flags = [&flags[..], &[source]].concat();
        let mut agent = BackupServerProcess::start(&server, &repository, &flags);
        let before = agent.log().matches("backup completed").count();
        wait_for_backups(&agent, before + 2);
        for round in 0..2 {
            let value = format!("value-{start}-{round}");
            let object = serde_json::json!({
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": "web", "namespace": "shop"},
                "data": {"key": value},
            });
            let key = b"/registry/configmaps/shop/web";
            server.client().put(key, object.to_string().as_bytes());
            let place = ["configmap/web", "-n", "shop", "--backup-path"];
            let place = [&place[..], &[text(&repository)]].concat();
            let log = lifeboat(&[&["log"], &place[..]].concat());
            assert!(log.status.success(), "{}", told(&log));
            let got = told(&lifeboat(&[&["get", "-o", "yaml"], &place[..]].concat()));
            assert!(got.contains(&value), "{got}");
        }
        // Between two backups. A stop in the middle of the stream has its own test.
        wait_for_backups(&agent, agent.log().matches("backup completed").count() + 1);
        assert_eq!(agent.terminate(), Some(0));
        assert_eq!(
            agent.log().contains(r#"source="file""#),
            start == 2,
            "{}",
            agent.log()
        );
    }
    prometheus.wait_for_scrape();
    let handled = "grpc_server_handled_total";
    prometheus.wait_for(&format!(
        r#"{handled}{{grpc_method="Snapshot",grpc_code="OK"}} >= 3"#
    ));
    prometheus.assert_empty(&format!(r#"{handled}{{grpc_code=~"{FAILURE_CODES}"}} > 0"#));
    prometheus.assert_empty(&format!(
        r#"last_over_time(ALERTS{{alertname!~"{DEPEND_ON_THE_MACHINE}"}}[1h])"#
    ));
    // HashKV is our only slow unary request. One sample leaves the five-minute window of
    // etcdGRPCRequestsSlow before the ten minutes of its `for` have passed.
    prometheus.wait_for(r#"grpc_server_handling_seconds_count{grpc_method="HashKV"} == 1"#);

    // The alert does notice failures.
    let client = server.client();
    client.raise_no_space(client.member_id_and_revision().0);
    assert!(!client.put_unless_full(b"key", b"value"));
    prometheus.wait_for(&format!(
        r#"ALERTS{{alertname="{FAILED_REQUESTS}",grpc_method="Put"}}"#
    ));
}

/// The member's counters of finished requests that contain `label` and are not zero.
fn handled(server: &TestEtcd, label: &str) -> Vec<String> {
    let mut socket = TcpStream::connect(server.endpoint.replace("http://", "")).unwrap();
    // HTTP/1.1 would split the response into chunks, also in the middle of a line.
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let metrics = std::io::read_to_string(socket).unwrap();
    assert!(metrics.contains("grpc_server_handled_total{"), "{metrics}");
    let counters = metrics
        .lines()
        .filter(|line| line.starts_with("grpc_server_handled_total{"));
    let counted = counters.filter(|line| line.contains(label) && !line.ends_with(" 0"));
    counted.map(String::from).collect()
}

fn assert_snapshot_counts_as_successful(server: &TestEtcd) {
    let counted = wait_until("the end of the stream", || {
        handled(server, r#"grpc_method="Snapshot""#).pop()
    });
    assert!(counted.contains(r#"grpc_code="OK""#), "{counted}");
}

#[rstest]
fn a_snapshot_that_cannot_be_written_is_not_a_failed_request(
    #[values(
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
        EtcdMinorVersion(3, 7)
    )]
    version: EtcdMinorVersion,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 16);
    // On XFS and btrfs, the file is preallocated, which would fail before the stream begins.
    let dir = TempDir::new_in("/dev/shm").unwrap();
    let backup = backup_command(&server, dir.path(), &[]);
    // Writes fail after 1 MiB.
    let output = Command::new("sh")
        .args(["-c", r#"trap '' XFSZ; ulimit -f 2048; exec "$@""#, "sh"])
        .arg(backup.get_program())
        .args(backup.get_args())
        .output()
        .unwrap();
    assert!(told(&output).contains("too large"), "{}", told(&output));
    assert_snapshot_counts_as_successful(&server);
}

#[test]
fn backup_stopped_mid_stream_is_not_a_failed_request() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 16);
    let dir = TempDir::new().unwrap();
    let mut backup = backup_command(&server, dir.path(), &[]);
    let mut backup = backup.stderr(Stdio::null()).spawn().unwrap();
    wait_for_first_mib(dir.path());
    let stopped_at = Instant::now();
    signal("-TERM", &backup.id().to_string());
    backup.wait().unwrap();
    // A stopped run gives the stream 2 s, which a loaded machine can use up.
    if stopped_at.elapsed() < Duration::from_secs(2) {
        assert_snapshot_counts_as_successful(&server);
    }
}

#[test]
fn a_server_sends_a_learner_no_request_that_it_refuses() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    // A replaced member finds the backups of its predecessor on the node.
    assert!(backup_once(&server, &repository, &[]).status.success());
    let learner = TestEtcd::start_learner(&server);
    let failed = || {
        let codes = FAILURE_CODES.split('|');
        let counters = codes.flat_map(|code| handled(&learner, &format!("grpc_code=\"{code}\"")));
        counters.collect::<Vec<_>>()
    };
    let before = failed();
    let agent = BackupServerProcess::start(&learner, &repository, &["--schedule", "@every 1s"]);
    wait_until("three refused backups", || {
        (agent.log().matches("is a learner").count() >= 3).then_some(())
    });
    assert_eq!(failed(), before);
}

//! Tests that a default installation on a kubeadm cluster fires none of etcd's own alerts.

use crate::server::etcd_alerts::FAILURE_CODES;
use crate::server::etcd_alerts::prometheus::{Config, Prometheus, require_mixin};
use crate::support::kubeadm::steps::{newest_is_proven, provide_bucket, wait_for_offsite_changes};
use crate::support::kubeadm::{KubeadmFixture, REPOSITORY, wait_until};
use crate::support::node::told;
use jiff::{SignedDuration, Timestamp};
use policy::source_selection::StreamReason;
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use test_support::real_nodes::NodeFilesystem;

const MINUTES: &str = "LIFEBOAT_TEST_MINUTES";
const NODES: [&str; 3] = ["node1", "node2", "node3"];
const ROUND: Duration = Duration::from_secs(40);
/// The default interval of five minutes, and one minute for staggering and for the backup itself.
const MAX_AGE: SignedDuration = SignedDuration::from_mins(6);

#[test]
#[ignore = "takes 30 minutes, unless overridden by LIFEBOAT_TEST_MINUTES"]
fn a_default_installation_makes_verified_backups_and_fires_no_etcd_alert() {
    let minutes = std::env::var(MINUTES).map_or(30, |text| text.parse().expect(MINUTES));
    let Some(mixin) = require_mixin() else {
        return;
    };
    let Some(nodes) = KubeadmFixture::start(NODES.len(), NodeFilesystem::Ext4) else {
        return;
    };
    let launcher = |program: &Path| nodes.cluster.command(program).unwrap();
    let prometheus = Prometheus::start(&launcher, &scrape_config(&nodes, mixin));
    nodes.install(&[]);
    nodes.wait_until_well(NODES.len());
    nodes.step("every node has a verified backup");
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let mut backups = BTreeMap::new();
    for round in 1.. {
        let (started, started_at) = (Instant::now(), Timestamp::now());
        delete_and_restore_an_object(&nodes, round);
        for node in NODES {
            let record = recent_backup(&nodes, node);
            backups.insert((node, record["sequence"].as_u64().unwrap()), record);
            assert_change_log_is_complete(&nodes, node, started_at - MAX_AGE);
        }
        run(&nodes, &["status"]);
        prometheus.assert_empty(r#"last_over_time(ALERTS{alertstate="firing"}[1d])"#);
        nodes.step(&format!("round {round} passed"));
        if Instant::now() >= end {
            break;
        }
        std::thread::sleep(ROUND.saturating_sub(started.elapsed()));
    }

    prometheus.wait_for_scrape();
    let handled = "grpc_server_handled_total";
    let failed = format!(r#"increase({handled}{{grpc_code=~"{FAILURE_CODES}"}}[1d]) > 0"#);
    let snapshots = format!(r#"{handled}{{grpc_method="Snapshot",grpc_code="OK"}} > 0"#);
    // The API server and the load on the machine also contribute to the first two.
    for expression in ["count_over_time(ALERTS[1d])", &failed, &snapshots] {
        println!("{expression}");
        for series in prometheus.query(expression) {
            println!("  {} {}", series["metric"], series["value"][1]);
        }
    }
    println!("{}", run(&nodes, &["status"]));
    assert_backups_are_cheap(&backups);
    assert_eq!(prometheus.query(&snapshots).len(), NODES.len());
    prometheus.assert_empty(&format!(
        r#"{handled}{{grpc_method="Snapshot",grpc_code!="OK"}} > 0"#
    ));
    prometheus.assert_empty(r#"last_over_time(ALERTS{alertstate="firing"}[1d])"#);
}

fn scrape_config(nodes: &KubeadmFixture, mixin: std::path::PathBuf) -> Config {
    let pki = nodes.node("node1").root().join("etc/kubernetes/pki/etcd");
    let tls = ["ca.crt", "healthcheck-client.crt", "healthcheck-client.key"];
    let address = |node| format!("{}:2379", nodes.node(node).address());
    Config {
        rule_files: vec![mixin],
        targets: NODES.map(address).into(),
        tls: tls.map(|name| pki.join(name)),
        interval: "15s",
    }
}

/// Produces the request counts in docs/reference/benchmarks.md.
#[test]
#[ignore = "takes 30 minutes, unless overridden by LIFEBOAT_TEST_MINUTES"]
fn continuous_backup_of_a_quiet_cluster_is_cheap_and_fires_no_etcd_alert() {
    let minutes = std::env::var(MINUTES).map_or(30, |text| text.parse().expect(MINUTES));
    let (Some(mixin), Some(gateway)) = (
        require_mixin(),
        test_support::kubernetes::binaries::require_tool("versitygw"),
    ) else {
        return;
    };
    let Some(nodes) = KubeadmFixture::start(NODES.len(), NodeFilesystem::Ext4) else {
        return;
    };
    let launcher = |program: &Path| nodes.cluster.command(program).unwrap();
    let prometheus = Prometheus::start(&launcher, &scrape_config(&nodes, mixin));
    let target = provide_bucket(&nodes, &gateway, "node1");
    nodes.install(&[]);
    nodes.wait_until_well(NODES.len());
    nodes.apply(&target);
    wait_for_offsite_changes(&nodes);
    let shell = |script: &str| nodes.node("node1").run_ok(&["bash", "-c", script]).unwrap();
    let totals = || {
        [
            "grep -c 'PUT.*/h/recent/' /root/s3.log || true",
            "grep -c 'list-type=2.*recent' /root/s3.log || true",
            "find /srv/s3/backups/prod/lifeboat1/h/recent -type f -exec cat {} + | wc -c",
        ]
        .map(|script| shell(script).trim().parse::<f64>().unwrap())
    };
    let before = totals();
    nodes.step("measuring");
    std::thread::sleep(Duration::from_secs(60 * minutes));
    let after = totals();
    let [puts, lists, bytes] =
        [0, 1, 2].map(|index| (after[index] - before[index]) * 60.0 / minutes as f64);
    println!("per hour: {puts:.0} uploads, {lists:.0} listings of changes, {bytes:.0} bytes");
    println!(
        "{}{}",
        shell("grep recent /root/s3.log"),
        run(&nodes, &["status"])
    );
    // S3 charges 1 USD for 200,000 requests, which is 274 an hour for a month.
    assert!(puts > 0.0 && lists > 0.0 && puts + 2.0 * lists < 200.0);
    prometheus.assert_empty(r#"last_over_time(ALERTS{alertstate="firing"}[1d])"#);
}

/// Runs `kubectl lifeboat` and returns its output.
fn run(nodes: &KubeadmFixture, args: &[&str]) -> String {
    let plugin = nodes.cluster.dir().join("kubectl-lifeboat");
    if !plugin.exists() {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_etcd-lifeboat"), &plugin).unwrap();
    }
    let mut command = nodes.cluster.command(&plugin).unwrap();
    let output = command.args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", told(&output));
    told(&output)
}

fn delete_and_restore_an_object(nodes: &KubeadmFixture, round: u32) {
    let name = format!("round-{round}");
    let object = format!("configmap/{name}");
    nodes.kubectl_ok(&["create", "configmap", &name, "--from-literal=key=value"]);
    nodes.kubectl_ok(&["delete", &object]);
    let log = run(nodes, &["log", &object, "-n", "default"]);
    assert!(log.contains("deleted"), "{log}");
    run(nodes, &["put-back", &object, "-n", "default", "--yes"]);
    assert_eq!(nodes.get(&[&object]).unwrap()["data"]["key"], "value");
}

/// The first backup is streamed and becomes the daily one. The sixth is the first with a spare file.
fn assert_backups_are_cheap(backups: &BTreeMap<(&str, u64), Value>) {
    for ((node, sequence), record) in backups {
        println!(
            "{node} #{sequence}: {} ({}), {} bytes, {} changed, verified {}",
            record["source"],
            record["source_reason"],
            record["snapshot"]["size_bytes"],
            record["changed_bytes"],
            record["verified"]
        );
    }
    for ((_, sequence), record) in backups {
        let is_planned = [StreamReason::Daily, StreamReason::Small]
            .iter()
            .any(|reason| record["source_reason"] == reason.to_string());
        assert!(record["source"] == "file" || is_planned, "{record}");
        assert!(
            *sequence != 6 || record["changed_bytes"].is_u64(),
            "{record}"
        );
    }
    assert!(backups.values().any(|record| record["source"] == "file"));
}

fn recent_backup(nodes: &KubeadmFixture, node: &str) -> Value {
    let record = newest_is_proven(nodes, node);
    let finished_at: Timestamp = record["finished_at"].as_str().unwrap().parse().unwrap();
    assert!(finished_at > Timestamp::now() - MAX_AGE, "{node}: {record}");
    record
}

fn assert_change_log_is_complete(nodes: &KubeadmFixture, node: &str, at_least_until: Timestamp) {
    let path = nodes.node(node).root().join(&REPOSITORY[1..]);
    let log = ChangeLog::for_repository(&Repository::open(&path).unwrap());
    let reach = wait_until("the change log", || log.coverage().ok()?);
    assert_eq!(reach.gaps, 0, "{node}: {reach:?}");
    assert!(reach.until > at_least_until, "{node}: {reach:?}");
}

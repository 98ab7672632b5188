//! Tests the backup server's metrics and health endpoints, and the shipped alerts and dashboard.

use crate::support::node;
use crate::support::node::{
    BackupServerProcess, backup_once, command, http_get, lifeboat, names, text, told, wait_until,
};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::reserved_port::ReservedPort;

fn deploy(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../deploy")
        .join(path)
}

fn value(metrics: &str, name: &str) -> Option<f64> {
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
        .map(|value| value.parse().unwrap())
}

fn needs(program: &str) -> bool {
    let there = Command::new(program).arg("--version").output().is_ok();
    if !there {
        test_support::requirement::skip(&format!("no {program}: install Debian's prometheus"));
    }
    there
}

#[test]
fn metrics_report_backups_taken_and_retained() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"value");
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    let mut agent = BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]);
    let metrics = wait_until("three backups in the metrics", || {
        let (status, metrics) = agent.get("/metrics");
        assert_eq!(status, 200);
        let kept = metrics
            .lines()
            .any(|line| line.contains("backups{origin=\"default\"") && line.ends_with(" 3"));
        // A scan can find a backup before its run is counted.
        let runs = value(&metrics, "etcd_lifeboat_runs_total{outcome=\"success\"}")?;
        (kept && runs >= 3.0).then_some(metrics)
    });
    assert!(metrics.contains("etcd_lifeboat_backups{origin=\"on-demand\",cluster_id="));
    assert_eq!(agent.get("/readyz"), (200, "ok\n".into()));
    assert_eq!(agent.get("/healthz"), (200, "ok\n".into()));
    assert_eq!(agent.get("/").0, 404);
    agent.terminate();

    // Metrics that do not vary between runs match the metadata on disk.
    let newest = names(&repository, "backup").remove(0);
    let record = std::fs::read(repository.join(newest).join("backup.json")).unwrap();
    let record: Value = serde_json::from_slice(&record).unwrap();
    let snapshot = &record["snapshot"];
    for (name, expected) in [
        ("etcd_lifeboat_enabled", 1.0),
        (
            "etcd_lifeboat_snapshot_revision",
            snapshot["revision"].as_f64().unwrap(),
        ),
        (
            "etcd_lifeboat_snapshot_keys",
            snapshot["total_keys"].as_f64().unwrap(),
        ),
        ("etcd_lifeboat_snapshot_linearized", 1.0),
        ("etcd_lifeboat_cluster_changed", 0.0),
        ("etcd_lifeboat_consecutive_failures", 0.0),
        ("etcd_lifeboat_disk_reserve_bytes", 1_048_576.0),
        ("etcd_lifeboat_failures_total{reason=\"damaged\"}", 0.0),
        ("etcd_lifeboat_failures_total{reason=\"node\"}", 0.0),
    ] {
        assert_eq!(value(&metrics, name), Some(expected), "{name}: {metrics}");
    }
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_secs_f64();
    for name in [
        "last_attempt",
        "last_success",
        "last_verified",
        "stale_at",
        "next_due",
    ] {
        let name = format!("etcd_lifeboat_{name}_timestamp_seconds");
        let time = value(&metrics, &name).unwrap();
        assert!((now - time).abs() < 60.0, "{name} is {time}, now is {now}");
    }
    for step in ["ask", "stream", "verify"] {
        let name = format!("etcd_lifeboat_last_run_step_seconds{{step=\"{step}\"}}");
        assert!(value(&metrics, &name).is_some(), "{name}: {metrics}");
    }
    assert!(metrics.contains("etcd_lifeboat_source_info{source=\"stream\",reason=\""));
    assert!(metrics.ends_with("# EOF\n"));
}

#[test]
fn server_with_an_unreachable_member_continues_but_is_not_ready() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    server.stop();
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let mut agent = BackupServerProcess::start(&server, &repository, &["--schedule", "@every 2s"]);
    agent.wait_for("failures=1");
    let (status, reason) = agent.get("/readyz");
    assert_eq!(status, 503);
    assert!(
        reason.starts_with("no verified backup exists: cannot connect to "),
        "{reason}"
    );
    assert_eq!(agent.get("/healthz").0, 200);
    let (_, metrics) = agent.get("/metrics");
    let never = "etcd_lifeboat_last_verified_timestamp_seconds";
    assert_eq!(value(&metrics, never), Some(0.0));
    let failed = "etcd_lifeboat_failures_total{reason=\"member\"}";
    assert!(value(&metrics, failed).unwrap() >= 1.0, "{metrics}");
    let log = agent.wait_for("failures=2");
    assert!(
        log.contains("cannot connect to") && log.contains("refused"),
        "{log}"
    );
    assert_eq!(agent.terminate(), Some(0));
    assert_eq!(names(&repository, "backup"), [""; 0]);
    // The failed runs left nothing that blocks a backup of a reachable member.
    let reachable = TestEtcd::start(&binaries);
    let output = backup_once(&reachable, &repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
}

#[test]
fn newest_verified_backup_is_known_right_after_a_restart() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let mut agent = BackupServerProcess::start(&server, &repository, &["--schedule", "@yearly"]);
    agent.wait_for("backup completed");
    agent.terminate();
    let again = TempDir::new().unwrap();
    let flags = ["--schedule", "@yearly"];
    let mut agent =
        BackupServerProcess::start_logging_in(&server, &repository, again.path(), &flags);
    let made = wait_until("the newest backup", || {
        let (_, metrics) = agent.get("/metrics");
        value(&metrics, "etcd_lifeboat_last_success_timestamp_seconds")
    });
    assert!(made > 1.7e9);
    let (_, metrics) = agent.get("/metrics");
    let runs = "etcd_lifeboat_runs_total{outcome=\"success\"}";
    assert_eq!(value(&metrics, runs), Some(0.0));
    agent.terminate();
}

#[test]
fn another_cluster_shows_until_its_predecessors_backups_are_removed() {
    let Some(binaries) = require_default() else {
        return;
    };
    let old = TestEtcd::start(&binaries);
    let new = node::another_cluster(&binaries);
    old.client().put(b"/registry/configmaps/shop/web", b"old");
    new.client().put(b"/registry/configmaps/shop/web", b"new");
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    assert!(backup_once(&old, &repository, &[]).status.success());
    let before = names(&repository, "backup").remove(0);
    let mut agent = BackupServerProcess::start(&new, &repository, &["--schedule", "@every 1s"]);
    let changed = |expected: f64| {
        wait_until("the change of the cluster", || {
            let (_, metrics) = agent.get("/metrics");
            (value(&metrics, "etcd_lifeboat_cluster_changed")? == expected).then_some(())
        });
    };
    changed(1.0);
    std::fs::remove_dir_all(repository.join(before)).unwrap();
    changed(0.0);
    agent.terminate();
}

#[test]
fn port_in_use_is_logged_and_backups_continue() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let log_path = dir.path().join("agent.log");
    let child = command(&[
        "backup-server",
        "--min-free",
        "1",
        "--listen",
        &address,
        "--endpoints",
        &server.endpoint,
        "--backup-path",
        text(&repository),
    ])
    .stderr(std::fs::File::create(&log_path).unwrap())
    .spawn()
    .unwrap();
    let mut agent = BackupServerProcess {
        child,
        log: log_path,
    };
    let log = agent.wait_for("backup completed");
    assert!(
        log.contains("cannot listen on") && log.contains("--listen"),
        "{log}"
    );
    assert_eq!(agent.terminate(), Some(0));
}

#[test]
fn idle_connections_do_not_exhaust_file_descriptors() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let few_files = |command: &mut Command| {
        let program = command.get_program().to_owned();
        let args: Vec<_> = command.get_args().map(ToOwned::to_owned).collect();
        let mut limited = Command::new("prlimit");
        limited.arg("--nofile=64").arg(program).args(args);
        *command = limited;
    };
    let flags = ["--schedule", "@every 1s"];
    let mut agent =
        BackupServerProcess::start_as(few_files, &server, &repository, dir.path(), &flags);
    let log = agent.wait_for("metrics on http://");
    let address = log.split("metrics on http://").nth(1).unwrap();
    let address = address.split('/').next().unwrap();
    let silent: Vec<_> = (0..100)
        .map(|_| std::net::TcpStream::connect(address).unwrap())
        .collect();
    let before = agent.log().matches("backup completed").count();
    wait_until("two more backups", || {
        (agent.log().matches("backup completed").count() >= before + 2).then_some(())
    });
    assert!(
        !agent.log().contains("Too many open files"),
        "{}",
        agent.log()
    );
    drop(silent);
    agent.terminate();
}

/// A real Prometheus; dropping it ends it.
struct Prometheus {
    child: Child,
    address: String,
    _port: ReservedPort,
}

impl Prometheus {
    fn start(dir: &Path, target: &str) -> Prometheus {
        let rules = deploy("prometheus/alerts.yaml").canonicalize().unwrap();
        let config = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}
rule_files: ['{}']
scrape_configs: [{{job_name: etcd-lifeboat, static_configs: [{{targets: ['{target}']}}]}}]
",
            rules.display()
        );
        std::fs::write(dir.join("prometheus.yml"), config).unwrap();
        let port = ReservedPort::new();
        let address = format!("127.0.0.1:{}", port.number());
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "prometheus"])
            .arg(format!(
                "--config.file={}",
                dir.join("prometheus.yml").display()
            ))
            .arg(format!(
                "--storage.tsdb.path={}",
                dir.join("data").display()
            ))
            .arg(format!("--web.listen-address={address}"))
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(dir.join("prometheus.log")).unwrap())
            .spawn()
            .unwrap();
        let prometheus = Prometheus {
            child,
            address,
            _port: port,
        };
        wait_until("Prometheus", || {
            std::net::TcpStream::connect(&prometheus.address).ok()?;
            (http_get(&prometheus.address, "/-/ready").0 == 200).then_some(())
        });
        prometheus
    }

    /// The value of an expression, where there is one.
    fn query(&self, expression: &str) -> Option<f64> {
        let expression = expression.replace('=', "%3D").replace('"', "%22");
        let path = format!("/api/v1/query?query={expression}");
        let (status, body) = http_get(&self.address, &path);
        assert_eq!(status, 200, "{body}");
        let body = body.trim_start_matches(|digit: char| digit != '{');
        let body = &body[..=body.rfind('}').unwrap()];
        let answer: Value = serde_json::from_str(body).unwrap();
        let value = answer["data"]["result"][0]["value"][1].as_str()?;
        Some(value.parse().unwrap())
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_real_prometheus_reads_a_real_server_and_its_alerts_follow() {
    let Some(binaries) = require_default() else {
        return;
    };
    if !needs("prometheus") {
        return;
    }
    let mut server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let mut agent = BackupServerProcess::start(&server, &repository, &["--schedule", "@every 1s"]);
    agent.wait_for("backup completed");
    let log = agent.wait_for("metrics on http://");
    let target = log.split("metrics on http://").nth(1).unwrap();
    let prometheus = Prometheus::start(dir.path(), target.split('/').next().unwrap());
    let age = wait_until("a backup's age", || {
        // The timestamp is 0 until the server has scanned the repository.
        prometheus.query("time()-(etcd_lifeboat_last_verified_timestamp_seconds!=0)")
    });
    assert!((0.0..60.0).contains(&age), "{age}");
    // A scrape times out after a second, which hides all series until the next one.
    wait_until("a successful scrape", || prometheus.query("up==1"));
    let runs = "etcd_lifeboat_runs_total{outcome=\"success\"}";
    wait_until("a successful run", || {
        prometheus.query(runs).filter(|runs| *runs >= 1.0)
    });
    let pending = |alert: &str| {
        prometheus.query(&format!(
            "ALERTS{{alertname=\"{alert}\",alertstate=\"pending\"}}"
        ))
    };
    assert_eq!(pending("EtcdLifeboatBackupStale"), None);
    assert_eq!(pending("EtcdLifeboatBackupFailing"), None);
    // Without etcd, two alerts become pending.
    server.stop();
    wait_until("that the backup is stale", || {
        pending("EtcdLifeboatBackupStale")
    });
    wait_until("that backups fail", || pending("EtcdLifeboatBackupFailing"));
    // Without the backup server, a third one does.
    agent.terminate();
    wait_until("that the agent is silent", || pending("EtcdLifeboatDown"));
}

#[test]
fn the_alerts_that_ship_fire_when_they_should_and_not_before() {
    if !needs("promtool") {
        return;
    }
    let output = Command::new("promtool")
        .args(["test", "rules", "alerts.test.yaml"])
        .current_dir(deploy("prometheus"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
}

#[test]
fn the_documented_prometheus_configuration_is_valid() {
    if !needs("promtool") {
        return;
    }
    let page = include_str!("../../../../../docs/how-to/monitoring.md");
    let blocks = |fence: &str| -> Vec<&str> {
        let blocks = page.split(fence).skip(1);
        blocks
            .map(|rest| rest.split("```").next().unwrap())
            .collect()
    };
    let dir = TempDir::new().unwrap();
    let alerts = dir.path().join("alerts.yaml");
    std::fs::copy(deploy("prometheus/alerts.yaml"), &alerts).unwrap();
    let files = ["servers-down.yaml", "prometheus.yml"];
    for (name, content) in files.into_iter().zip(blocks("```yaml\n")) {
        std::fs::write(dir.path().join(name), content).unwrap();
    }
    let commands = blocks("```sh prometheus\n");
    assert_eq!(commands.len(), 2, "{commands:?}");
    for command in commands {
        let output = Command::new("bash")
            .args(["-e", "-c", command])
            .current_dir(dir.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{command}{}", told(&output));
    }
    let alerts = std::fs::read_to_string(alerts).unwrap();
    assert_eq!(
        alerts.matches("runbook_url: https://").count(),
        alerts.matches("- alert: ").count()
    );
}

fn dashboard_expressions() -> Vec<String> {
    let text = std::fs::read_to_string(deploy("grafana/dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    targets
        .map(|target| target["expr"].as_str().unwrap().to_string())
        .collect()
}

#[test]
fn the_dashboard_and_the_alerts_use_metrics_that_there_are() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    // Without a change, there is no change log.
    server.client().put(b"key", b"value");
    let dir = TempDir::new().unwrap();
    let at = |name: &str| dir.path().join(name).to_str().unwrap().to_string();
    let key = lifeboat(&["offsite", "keygen", &at("private")]);
    std::fs::write(at("public"), key.stdout).unwrap();
    std::fs::create_dir(at("copies")).unwrap();
    let mut agent = BackupServerProcess::start(
        &server,
        &dir.path().join("backups"),
        &[
            "--schedule=@every 1s",
            "--offsite-changes=1s",
            "--offsite",
            &format!("file://{}", at("copies")),
            "--offsite-recipients",
            &at("public"),
        ],
    );
    agent.wait_for("off-site backup uploaded");
    let newest = wait_until("a held backup", || {
        crate::support::node::newest(&dir.path().join("backups"))
            .into_iter()
            .next()
            .filter(|name| {
                lifeboat(&["hold", name, "--backup-dir", &at("backups")])
                    .status
                    .success()
            })
    });
    let drill = lifeboat(&[
        "drill",
        &newest,
        "--backup-dir",
        &at("backups"),
        "--etcd",
        binaries.etcd.to_str().unwrap(),
    ]);
    assert!(drill.status.success(), "{drill:?}");
    let metrics = wait_until("metrics of a backup and of the change log", || {
        let (_, metrics) = agent.get("/metrics");
        let is_there = |name: &str| metrics.contains(name);
        (is_there("snapshot_revision") && is_there("change_log_until") && is_there("last_drill"))
            .then_some(metrics)
    });
    agent.terminate();
    // Some metrics have samples only on nodes with several etcds, so also read the TYPE lines.
    let known: BTreeSet<_> = metrics
        .lines()
        .filter_map(|line| match line.strip_prefix("# TYPE ") {
            Some(family) => family.strip_suffix(" gauge"),
            None if line.starts_with('#') => None,
            None => line.split(['{', ' ']).next(),
        })
        .collect();
    let alerts = std::fs::read_to_string(deploy("prometheus/alerts.yaml")).unwrap();
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let docs = std::fs::read_to_string(docs).unwrap();
    let mut used = BTreeSet::new();
    for text in dashboard_expressions().iter().chain([&alerts, &docs]) {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        // The operator's tests cover its metrics.
        let words = words.filter(|word| !word.starts_with("etcd_lifeboat_operator_"));
        used.extend(words.filter(|word| word.starts_with("etcd_lifeboat_")));
        let unknown: Vec<_> = used.difference(&known).collect();
        assert!(unknown.is_empty(), "{unknown:?} in {text}");
    }
    let unexplained: Vec<_> = known.iter().filter(|name| !docs.contains(**name)).collect();
    assert!(unexplained.is_empty(), "{unexplained:?} not in the docs");
}

#[test]
fn prometheus_understands_each_panel_of_the_dashboard() {
    if !needs("promtool") {
        return;
    }
    let dir = TempDir::new().unwrap();
    let rules: Vec<_> = dashboard_expressions()
        .iter()
        .enumerate()
        .map(|(number, expression)| {
            let expression = expression.replace("$instance", ".*");
            serde_json::json!({"record": format!("panel:{number}"), "expr": expression})
        })
        .collect();
    assert!(rules.len() > 5);
    let file = serde_json::json!({"groups": [{"name": "panels", "rules": rules}]});
    let path = dir.path().join("panels.yaml");
    std::fs::write(&path, file.to_string()).unwrap();
    let output = Command::new("promtool")
        .args(["check", "rules", text(&path)])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
}

//! Runs a Prometheus server that scrapes etcd members and evaluates the alerts of etcd's mixin.

use crate::support::node::{told, wait_until};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;
use tempfile::TempDir;
use test_support::requirement::skip;
use test_support::tools::{ETCD_ALERTS, require_tool};

/// Returns the path of the unmodified upstream rules, or skips the test.
pub(crate) fn require_mixin() -> Option<PathBuf> {
    if Command::new("promtool").arg("--version").output().is_err() {
        skip("no promtool: install Debian's prometheus");
        return None;
    }
    require_tool(ETCD_ALERTS)
}

pub(crate) struct Config {
    pub(crate) rule_files: Vec<PathBuf>,
    /// The client addresses of the members, as `host:port`.
    pub(crate) targets: Vec<String>,
    /// The certificate authority, the client certificate and its key.
    pub(crate) tls: [PathBuf; 3],
    /// The interval of scrapes and of rule evaluations.
    pub(crate) interval: &'static str,
}

/// Builds the command for a program, in the network of the members.
pub(crate) type Launcher<'l> = &'l dyn Fn(&Path) -> Command;

pub(crate) struct Prometheus<'l> {
    launcher: Launcher<'l>,
    child: Child,
    url: String,
    targets: usize,
    _dir: TempDir,
}

impl<'l> Prometheus<'l> {
    /// Starts the server and waits until it has scraped every member.
    pub(crate) fn start(launcher: Launcher<'l>, config: &Config) -> Self {
        let dir = TempDir::new().unwrap();
        let [ca, cert, key] = &config.tls;
        let file = json!({
            "global": {"scrape_interval": config.interval, "evaluation_interval": config.interval},
            "rule_files": config.rule_files,
            "scrape_configs": [{
                "job_name": "etcd",
                "scheme": "https",
                "tls_config": {"ca_file": ca, "cert_file": cert, "key_file": key},
                "static_configs": [{"targets": config.targets}],
            }],
        });
        std::fs::write(dir.path().join("prometheus.yml"), file.to_string()).unwrap();
        let log = dir.path().join("log");
        let child = launcher(Path::new("setpriv"))
            .args(["--pdeathsig", "KILL", "prometheus"])
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg("--web.listen-address=127.0.0.1:0")
            .current_dir(dir.path())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let mut prometheus = Prometheus {
            launcher,
            child,
            url: String::new(),
            targets: config.targets.len(),
            _dir: dir,
        };
        prometheus.url = wait_until("Prometheus to start", || {
            let log = std::fs::read_to_string(&log).unwrap();
            assert!(prometheus.child.try_wait().unwrap().is_none(), "{log}");
            let (_, address) = log.split_once("msg=\"Listening on\" address=")?;
            let url = format!("http://{}", address.lines().next()?);
            log.contains("Server is ready").then_some(url)
        });
        prometheus.wait_for_scrape();
        prometheus
    }

    /// Waits until every member has been scraped after this call began.
    pub(crate) fn wait_for_scrape(&self) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        let scraped = format!("timestamp(up) > {now} and up == 1");
        wait_until("a scrape of every member", || {
            (self.query(&scraped).len() == self.targets).then_some(())
        });
    }

    /// The series that an expression returns, each with its labels in `metric`.
    pub(crate) fn query(&self, expression: &str) -> Vec<Value> {
        let output = (self.launcher)(Path::new("promtool"))
            .args(["query", "instant", "--format=json", &self.url, expression])
            .output()
            .unwrap();
        assert!(output.status.success(), "{expression}: {}", told(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    #[track_caller]
    pub(crate) fn assert_empty(&self, expression: &str) {
        let found = Value::from(self.query(expression));
        assert_eq!(found, json!([]), "{expression}");
    }

    pub(crate) fn wait_for(&self, expression: &str) {
        wait_until(expression, || self.query(expression).pop());
    }
}

impl Drop for Prometheus<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

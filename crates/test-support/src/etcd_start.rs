//! Restores a snapshot with etcd's own tool, and starts a real etcd on the result.

use crate::etcd_binaries::EtcdInstallation;
use crate::reserved_port::ReservedPort;
use crate::scratch_dir::TestDir;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The result of starting etcd from a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdStartOutcome {
    Serves,
    /// The restore or the server failed.
    Died(String),
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Restores a snapshot, and starts a server on it.
#[must_use]
pub fn start(binaries: &EtcdInstallation, snapshot: &Path) -> EtcdStartOutcome {
    let dir = TestDir::create("lifeboat-start-");
    let data = dir.path().join("data");
    let mut restore = Command::new(binaries.etcdutl.as_ref().unwrap_or(&binaries.etcdctl));
    restore
        .args(["snapshot", "restore"])
        .arg(snapshot)
        .arg("--data-dir")
        .arg(&data)
        .env("ETCDCTL_API", "3");
    // Restoring a corrupt file can also hang.
    if let Err(problem) = run(&mut restore, &dir.path().join("restore"), |_| false) {
        return EtcdStartOutcome::Died(format!("restore: {problem}"));
    }
    let [client, peer] = [(); 2].map(|()| ReservedPort::new());
    let url = |port: &ReservedPort| format!("http://127.0.0.1:{}", port.number());
    let mut server = Command::new("setpriv");
    server
        .args(["--pdeathsig", "KILL"])
        .arg(&binaries.etcd)
        .arg("--data-dir")
        .arg(&data)
        .args(["--listen-client-urls", &url(&client)])
        .args(["--advertise-client-urls", &url(&client)])
        .args(["--listen-peer-urls", &url(&peer)])
        // A short election, because there are no other members.
        .args(["--heartbeat-interval", "20", "--election-timeout", "200"]);
    let serves = |log: &str| log.contains("ready to serve client requests");
    match run(&mut server, &dir.path().join("log"), serves) {
        Ok(()) => EtcdStartOutcome::Serves,
        Err(problem) => EtcdStartOutcome::Died(problem),
    }
}

/// Runs a command until `enough` accepts its output or it exits successfully.
fn run(command: &mut Command, log: &Path, enough: impl Fn(&str) -> bool) -> Result<(), String> {
    const WITHIN: Duration = Duration::from_secs(60);
    let out = std::fs::File::create(log).unwrap();
    let child = command
        .stdin(Stdio::null())
        .stdout(out.try_clone().unwrap())
        .stderr(out)
        .spawn();
    let mut child = KilledOnDrop(child.expect("start etcd's programs"));
    let start = Instant::now();
    loop {
        let ended = child.0.try_wait().unwrap();
        let text = String::from_utf8_lossy(&std::fs::read(log).unwrap()).into_owned();
        if enough(&text) || ended.is_some_and(|status| status.success()) {
            return Ok(());
        }
        if let Some(status) = ended {
            let last = text
                .lines()
                .find(|line| line.contains("panic:") || line.contains("fatal"))
                .or_else(|| text.lines().last());
            let last: String = last.unwrap_or_default().chars().take(300).collect();
            return Err(format!("{status}: {last}"));
        }
        if start.elapsed() > WITHIN {
            return Err("it hangs".into());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

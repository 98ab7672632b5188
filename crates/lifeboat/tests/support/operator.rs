//! Runs the operator as a process outside of the cluster.

use super::cluster::{IMAGE, OperatorCluster, SHARED_MACHINE, get};
use super::node::{self, command, wait_until};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// An operator that runs outside of the cluster; dropping it kills it.
///
/// An operator exits when it cannot renew its Lease, which an etcd election on a busy machine is
/// enough to cause. It is then restarted, as the kubelet would do. Any other exit is final.
pub(crate) struct Operator {
    process: Arc<Mutex<OperatorProcess>>,
    pub log: PathBuf,
}

struct OperatorProcess {
    command: Command,
    child: Child,
    log: PathBuf,
    restarts: bool,
}

impl OperatorProcess {
    /// Returns the final exit status, if there is one.
    fn poll(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().unwrap()?;
        let lost_lease = || {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let error = log.lines().rfind(|line| line.starts_with("error: "));
            error.is_some_and(|line| line.contains("lost the lease"))
        };
        if self.restarts && status.code() == Some(1) && lost_lease() {
            self.child = self.command.spawn().unwrap();
            return None;
        }
        Some(status)
    }
}

impl Operator {
    pub(crate) fn start(cluster: &OperatorCluster, identity: &str, more: &[&str]) -> Operator {
        Operator::start_as(|_| {}, cluster, identity, more)
    }

    /// Starts an operator with a yearly schedule, so that each node takes exactly one backup.
    pub(crate) fn start_yearly(cluster: &OperatorCluster) -> Operator {
        let operator = Operator::start(cluster, "a", &["--controllers=*,-default-backup"]);
        wait_until("the kind", || get(cluster, &["backups"]));
        let version = get(cluster, &["crd", "backups.lifeboat.etcd.io"]).map_or(
            "config.openshift.io/v1alpha1",
            |_| "lifeboat.etcd.io/v1alpha1",
        );
        cluster.apply(&format!("{{apiVersion: {version}, kind: Backup, metadata: {{name: default}}, spec: {{etcd: {{schedule: '@yearly'}}}}}}"));
        operator
    }

    pub(crate) fn start_as(
        change: impl Fn(&mut Command),
        cluster: &OperatorCluster,
        identity: &str,
        more: &[&str],
    ) -> Operator {
        let log = cluster.dir().join(format!("operator-{identity}.log"));
        let flags = ["operator", "--image", IMAGE, "--identity", identity];
        let mut command = command(&[&flags[..], &SHARED_MACHINE, more].concat());
        change(&mut command);
        command.env("KUBECONFIG", &cluster.kubeconfig);
        Operator::spawn(command, log)
    }

    pub(crate) fn spawn(mut command: Command, log: PathBuf) -> Operator {
        command.stderr(node::log_file(&log));
        let process = Arc::new(Mutex::new(OperatorProcess {
            child: command.spawn().unwrap(),
            command,
            log: log.clone(),
            restarts: true,
        }));
        let supervised = Arc::clone(&process);
        std::thread::spawn(move || {
            while supervised.lock().unwrap().poll().is_none() {
                std::thread::sleep(Duration::from_millis(500));
            }
        });
        Operator { process, log }
    }

    /// Makes a lost Lease final, for tests that cause one.
    pub(crate) fn disable_restarts(&self) {
        self.process.lock().unwrap().restarts = false;
    }

    pub(crate) fn exit_status(&self) -> Option<ExitStatus> {
        self.process.lock().unwrap().poll()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.lock().unwrap().child.id()
    }

    pub(crate) fn wait_for(&self, told: &str) {
        wait_until(told, || self.log().contains(told).then_some(()));
    }

    /// Sends a GET request to the operator. Returns the status and body.
    pub(crate) fn get(&self, path: &str) -> (u16, String) {
        self.wait_for("metrics on http://");
        let log = self.log();
        let address = log.rsplit("metrics on http://").next().unwrap();
        node::http_get(address.split('/').next().unwrap(), path)
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn signal(&self, name: &str) {
        node::signal(name, &self.pid().to_string());
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        let mut process = self.process.lock().unwrap();
        process.restarts = false;
        let _ = process.child.kill();
        let _ = process.child.wait();
        // Print the log before it is deleted with the cluster.
        if std::thread::panicking() {
            println!("the operator's log:\n{}", self.log());
        }
    }
}

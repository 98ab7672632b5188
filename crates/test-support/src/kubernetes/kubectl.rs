//! Runs kubectl against a test cluster.

use super::cluster::{READY_WITHIN, TestCluster};
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// The errors with which the API server fails a request while etcd elects a leader. On a loaded
/// machine, that can happen at any time (`api/v3rpc/rpctypes/error.go` in etcd).
const ELECTION_ERRORS: [&str; 3] = [
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: request timed out",
];

impl TestCluster {
    /// Runs kubectl as an administrator.
    #[must_use]
    pub fn kubectl(&self, args: &[&str]) -> Output {
        self.run_kubectl(&self.kubeconfig, args)
    }

    /// Runs kubectl with a bearer token.
    #[must_use]
    pub fn kubectl_with_token(&self, token: &str, args: &[&str]) -> Output {
        self.run_kubectl(&self.kubeconfig_with_token(token), args)
    }

    fn run_kubectl(&self, kubeconfig: &Path, args: &[&str]) -> Output {
        let mut kubectl = Command::new(&self.kubectl);
        kubectl.arg("--kubeconfig").arg(kubeconfig).args(args);
        // kubectl caches API discovery by address, and an earlier cluster may have had this port.
        kubectl.env("KUBECACHEDIR", self.dir().join("kubectl-cache"));
        // kubectl exits too soon to benefit from frequent garbage collection.
        kubectl.env("GOGC", "1000");
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            let output = kubectl.output().expect("run kubectl");
            let error = String::from_utf8_lossy(&output.stderr);
            let is_election = ELECTION_ERRORS.iter().any(|known| error.contains(known));
            if output.status.success() || !is_election || Instant::now() > deadline {
                return output;
            }
            eprintln!("repeating kubectl {args:?}: {error}");
        }
    }

    /// Runs kubectl and fails the test if that fails.
    #[must_use]
    pub fn kubectl_ok(&self, args: &[&str]) -> String {
        let output = self.kubectl(args);
        assert!(
            output.status.success(),
            "kubectl {args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Applies a manifest. Retries because the API server lists a custom resource in discovery
    /// shortly before it accepts one.
    pub fn apply(&self, manifest: &str) {
        let path = self.dir().join("manifest.yaml");
        std::fs::write(&path, manifest).unwrap();
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            let output = self.kubectl(&["apply", "-f", path.to_str().unwrap()]);
            if output.status.success() {
                return;
            }
            let error = String::from_utf8_lossy(&output.stderr);
            let is_early = error.contains("could not find the requested resource");
            assert!(is_early && Instant::now() < deadline, "{error}");
            std::thread::sleep(Duration::from_millis(300));
        }
    }
}

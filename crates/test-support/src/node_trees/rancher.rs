//! Lays out k3s and RKE2 nodes.

use super::NodeTreeWriter;
use crate::node_texts::{K3S_UNIT, RKE2_API_SERVER, RKE2_ETCD};

const RKE2: &str = "/var/lib/rancher/rke2";

impl NodeTreeWriter<'_> {
    /// k3s-io/k3s: `pkg/etcd/etcd.go`, `pkg/daemons/executor/executor.go`, and "Backup and Restore"
    /// in its documentation.
    pub(super) fn k3s(&self) {
        self.rancher("k3s", "/var/lib/rancher/k3s");
        self.file(
            "/etc/rancher/k3s/config.yaml",
            0o600,
            "cluster-init: true\nkube-apiserver-arg: audit-policy-file=/var/lib/rancher/k3s/server/audit.yaml\n",
        );
        self.file("/etc/systemd/system/k3s.service", 0o644, K3S_UNIT);
        self.files(&[
            "/var/lib/rancher/k3s/server/audit.yaml",
            "/etc/systemd/system/k3s.service.env",
        ]);
    }

    /// rancher/rke2: `pkg/executor/staticpod/staticpod.go`, `pkg/podtemplate/spec.go`.
    pub(super) fn rke2(&self) {
        self.rancher("rke2", "/data/rke2");
        self.file(
            "/etc/rancher/rke2/config.yaml",
            0o600,
            "profile: cis\ndata-dir: /elsewhere\n",
        );
        self.file(
            "/etc/rancher/rke2/config.yaml.d/50-disk.yaml",
            0o600,
            "data-dir: /data/rke2/\n",
        );
        self.rke2_pods("/data/rke2");
        self.files(&["/srv/audit.yaml", "/etc/ssl/certs/company.pem"]);
        self.file("/etc/rancher/rke2/rke2-pss.yaml", 0o600, "plugins: []\n");
    }

    /// Uses the default data directory.
    pub(super) fn rke2_hardened(&self) {
        self.rancher("rke2", RKE2);
        let config = "/etc/rancher/rke2/config.yaml";
        self.file(config, 0o600, "profile: cis\n");
        self.file(&format!("{RKE2}/agent/pod-manifests/etcd.yaml"), 0o600, "");
    }

    fn rke2_pods(&self, data_dir: &str) {
        for (name, text) in [("etcd", RKE2_ETCD), ("kube-apiserver", RKE2_API_SERVER)] {
            let path = format!("{data_dir}/agent/pod-manifests/{name}.yaml");
            self.file(&path, 0o600, text);
        }
    }

    /// Writes a server with `--disable-etcd`, which has certificates and proxies to other nodes
    /// (`pkg/etcd/etcdproxy.go`).
    pub(super) fn rke2_without_etcd(&self) {
        let config = "/etc/rancher/rke2/config.yaml";
        self.file(config, 0o600, "disable-etcd: true\n");
        self.files(&[
            &format!("{RKE2}/server/token"),
            &format!("{RKE2}/server/tls/server-ca.crt"),
            &format!("{RKE2}/server/tls/etcd/client.crt"),
        ]);
    }

    /// Writes a default single-node k3s installation.
    pub(super) fn k3s_with_sqlite(&self) {
        self.files(&[
            "/etc/rancher/k3s/k3s.yaml",
            "/var/lib/rancher/k3s/server/token",
            "/var/lib/rancher/k3s/server/db/state.db",
        ]);
    }

    pub(super) fn rancher(&self, name: &str, data_dir: &str) {
        let port = self.port;
        let tls = format!("{data_dir}/server/tls/etcd");
        self.copy(&self.pki.ca, &format!("{tls}/server-ca.crt"));
        self.pair(
            self.client(),
            &format!("{tls}/client.crt"),
            &format!("{tls}/client.key"),
        );
        let server = format!("{tls}/server-client");
        self.pair(
            self.server(),
            &format!("{server}.crt"),
            &format!("{server}.key"),
        );
        self.file(
            &format!("{data_dir}/server/db/etcd/config"),
            0o600,
            format!(
                "advertise-client-urls: https://10.0.0.5:{port}
client-transport-security:
  cert-file: {tls}/server-client.crt
  client-cert-auth: true
  key-file: {tls}/server-client.key
  trusted-ca-file: {tls}/server-ca.crt
data-dir: {data_dir}/server/db/etcd
election-timeout: 5000
experimental-initial-corrupt-check: true
listen-client-http-urls: https://127.0.0.1:2382
listen-client-urls: https://10.0.0.5:{port},https://127.0.0.1:{port}
listen-metrics-urls: http://127.0.0.1:2381
log-outputs:
- stderr
name: node-1-933c287a
peer-transport-security:
  cert-file: {tls}/peer-server-client.crt
  client-cert-auth: true
  key-file: {tls}/peer-server-client.key
  trusted-ca-file: {tls}/peer-ca.crt
snapshot-count: 10000
socket-options:
  reuse-address: true
"
            ),
        );
        let below = [
            "db/etcd/name",
            "token",
            "tls/server-ca.key",
            "manifests/coredns.yaml",
        ];
        for path in below {
            self.files(&[&format!("{data_dir}/server/{path}")]);
        }
        std::os::unix::fs::symlink("token", self.path(&format!("{data_dir}/server/node-token")))
            .unwrap();
        self.encryption(&format!("{data_dir}/server/cred/encryption-config.json"));
        self.files(&[
            "/etc/rancher/node/password",
            &format!("/etc/rancher/{name}/{name}.yaml"),
        ]);
    }
}

//! Lays out kubespray nodes with etcd as a host service.

use super::NodeTreeWriter;

/// An address from a range reserved for documentation.
const ELSEWHERE: &str = "https://203.0.113.7:2379";

impl NodeTreeWriter<'_> {
    /// kubernetes-sigs/kubespray: `roles/etcd/templates/etcd.env.j2`, `etcd-host.service.j2`,
    /// `make-ssl-etcd.sh.j2`.
    pub(super) fn kubespray(&self) {
        let port = self.port;
        let ssl = "/etc/ssl/etcd/ssl";
        self.copy(&self.pki.ca, &format!("{ssl}/ca.pem"));
        for (pair, name) in [
            (self.client(), "admin-node1"),
            (self.client(), "node-node1"),
            (self.server(), "member-node1"),
        ] {
            self.pair(
                pair,
                &format!("{ssl}/{name}.pem"),
                &format!("{ssl}/{name}-key.pem"),
            );
        }
        self.files(&[
            &format!("{ssl}/admin-node2.pem"),
            &format!("{ssl}/admin-node2-key.pem"),
            "/etc/kubernetes/ssl/secrets_encryption.yaml",
            "/usr/local/bin/etcd",
        ]);
        std::os::unix::fs::symlink(
            "admin-node1.pem",
            self.path(&format!("{ssl}/node-node2.pem")),
        )
        .unwrap();
        self.kubespray_api_server(&format!("{ELSEWHERE},https://127.0.0.1:{port}"));
        self.file(
            "/etc/systemd/system/etcd.service",
            0o644,
            "[Unit]
Description=etcd
[Service]
Type=notify
User=root
EnvironmentFile=/etc/etcd.env
ExecStart=/usr/local/bin/etcd
NotifyAccess=all
Restart=always
[Install]
WantedBy=multi-user.target
",
        );
        self.file(
            "/etc/etcd.env",
            0o640,
            format!(
                "# Environment file for etcd
ETCD_DATA_DIR=/var/lib/etcd
ETCD_ADVERTISE_CLIENT_URLS=https://10.0.0.5:{port}
ETCD_LISTEN_CLIENT_URLS=https://10.0.0.5:{port},https://127.0.0.1:{port}
ETCD_NAME=etcd1

# TLS settings
ETCD_TRUSTED_CA_FILE={ssl}/ca.pem
ETCD_CERT_FILE={ssl}/member-node1.pem
ETCD_KEY_FILE={ssl}/member-node1-key.pem
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CLIENT_CERT_AUTH=True

# CLI settings
ETCDCTL_ENDPOINTS=https://127.0.0.1:{port}
ETCDCTL_CACERT={ssl}/ca.pem
ETCDCTL_KEY={ssl}/admin-node1-key.pem
ETCDCTL_CERT={ssl}/admin-node1.pem
"
            ),
        );
    }

    /// Writes a `kube_control_plane` node outside the `etcd` group, which has only client
    /// certificates.
    pub(super) fn kubespray_without_etcd(&self) {
        let ssl = "/etc/ssl/etcd/ssl";
        self.copy(&self.pki.ca, &format!("{ssl}/ca.pem"));
        let node = format!("{ssl}/node-node1");
        self.pair(
            self.client(),
            &format!("{node}.pem"),
            &format!("{node}-key.pem"),
        );
        self.kubespray_api_server(ELSEWHERE);
    }

    /// The flags that kubeadm derives from
    /// `roles/kubernetes/control-plane/templates/kubeadm-config.v1beta4.yaml.j2`.
    fn kubespray_api_server(&self, etcd: &str) {
        self.file(
            "/etc/kubernetes/manifests/kube-apiserver.yaml",
            0o600,
            format!(
                "apiVersion: v1
kind: Pod
metadata: {{name: kube-apiserver, namespace: kube-system}}
spec:
  containers:
  - name: kube-apiserver
    command:
    - kube-apiserver
    - --etcd-cafile=/etc/ssl/etcd/ssl/ca.pem
    - --etcd-certfile=/etc/ssl/etcd/ssl/node-node1.pem
    - --etcd-keyfile=/etc/ssl/etcd/ssl/node-node1-key.pem
    - --etcd-servers={etcd}
    volumeMounts:
    - {{name: etcd-certs-0, mountPath: /etc/ssl/etcd/ssl}}
  volumes:
  - {{name: etcd-certs-0, hostPath: {{path: /etc/ssl/etcd/ssl, type: DirectoryOrCreate}}}}
"
            ),
        );
    }
}

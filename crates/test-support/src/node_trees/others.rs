//! Lays out the platforms on which etcd has neither a manifest nor a unit.

use super::NodeTreeWriter;

impl NodeTreeWriter<'_> {
    /// kubernetes/kops: `nodeup/pkg/model/kube_apiserver.go`, `context.go`. The events etcd is
    /// omitted.
    pub(super) fn kops(&self, srv: &str) {
        let dir = format!("{srv}/kube-apiserver");
        self.copy(&self.pki.ca, &format!("{dir}/etcd-ca.crt"));
        let client = format!("{dir}/etcd-client");
        self.pair(
            self.client(),
            &format!("{client}.crt"),
            &format!("{client}.key"),
        );
        self.files(&[&format!("{srv}/ca.crt"), &format!("{dir}/server.key")]);
        self.file(
            "/etc/kubernetes/manifests/kube-apiserver.manifest",
            0o400,
            format!(
                "apiVersion: v1
kind: Pod
metadata: {{name: kube-apiserver, namespace: kube-system}}
spec:
  containers:
  - name: kube-apiserver
    args:
    - --client-ca-file={srv}/ca.crt
    - --etcd-cafile={dir}/etcd-ca.crt
    - --etcd-certfile={client}.crt
    - --etcd-keyfile={client}.key
    - --etcd-servers=https://127.0.0.1:{}
    volumeMounts:
    - {{name: srvkapi, mountPath: {dir}, readOnly: true}}
  volumes:
  - {{name: srvkapi, hostPath: {{path: {dir}}}}}
",
                self.port
            ),
        );
    }

    /// k0sproject/k0s: `pkg/component/controller/etcd.go`, `certificates.go`. No file contains
    /// etcd's address.
    pub(super) fn k0s(&self) {
        let pki = "/var/lib/k0s/pki";
        self.copy(&self.pki.ca, &format!("{pki}/etcd/ca.crt"));
        for (pair, name) in [
            (self.server(), "etcd/server"),
            (self.client(), "apiserver-etcd-client"),
        ] {
            self.pair(
                pair,
                &format!("{pki}/{name}.crt"),
                &format!("{pki}/{name}.key"),
            );
        }
        self.files(&[
            &format!("{pki}/ca.key"),
            "/var/lib/k0s/manifests/coredns/coredns.yaml",
        ]);
        let _ = std::fs::create_dir_all(self.path("/var/lib/k0s/etcd/member"));
    }

    /// siderolabs/talos: `internal/app/machined/pkg/controllers/etcd/pki.go`. No file contains
    /// etcd's address.
    pub(super) fn talos(&self) {
        let secrets = "/system/secrets/etcd";
        self.copy(&self.pki.ca, &format!("{secrets}/ca.crt"));
        for (pair, name) in [(self.server(), "server"), (self.client(), "admin")] {
            self.pair(
                pair,
                &format!("{secrets}/{name}.crt"),
                &format!("{secrets}/{name}.key"),
            );
        }
        self.files(&["/etc/kubernetes/kubelet.yaml", "/var/lib/kubelet/pki/x.pem"]);
    }
}

//! Lays out the files of a control-plane node under a directory, as each platform does.
//!
//! A comment on each platform cites the source of its layout. Manifests and configurations contain
//! only what locates etcd and what could mislead discovery.

pub mod changed;
mod kubespray;
mod others;
pub mod owners;
mod rancher;

use crate::node_texts::{ADMISSION, CONFIGURED_API_SERVER, ENCRYPTION, KUBEADM_API_SERVER};
use crate::pki::Pki;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// A platform and its way of running etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeTreeKind {
    /// One of three nodes of OpenShift, of version 4.20 or newer.
    OpenShift,
    /// A single node of OpenShift 4.12.
    OpenShiftSingleNode,
    /// MicroShift, which keeps etcd's data in `/var/lib/microshift/etcd`.
    MicroShift,
    /// Plain kubeadm.
    Kubeadm,
    /// kubeadm as configured by kubespray.
    KubesprayKubeadm,
    /// k3s with its own etcd.
    K3s,
    /// RKE2 with a custom data directory.
    Rke2,
    /// kubespray with etcd as a host service.
    Kubespray,
    /// Debian's package, with TLS set up.
    Debian,
    /// A systemd unit that an administrator wrote.
    OwnUnit,
    /// One of two nodes of OpenShift whose etcd is started by pacemaker.
    OpenShiftWithFencing,
    /// RKE2 with `profile: cis`, which runs etcd as a dedicated user.
    Rke2Hardened,
    /// A server of RKE2 that uses the etcd of other nodes.
    Rke2WithoutEtcd,
    K3sWithSqlite,
    /// A control-plane node of kubespray that uses the etcd of other nodes.
    KubesprayWithoutEtcd,
    /// kOps, whose certificates are in `/srv/kubernetes`.
    Kops,
    /// kOps on Google's ContainerOS, whose certificates are in `/etc/srv/kubernetes`.
    KopsContainerOs,
    /// A controller of k0s that is also a worker.
    K0s,
    Talos,
}

impl NodeTreeKind {
    /// Where etcd keeps its data, below the node's root.
    #[must_use]
    pub fn data_dir(self) -> &'static str {
        match self {
            NodeTreeKind::OpenShift
            | NodeTreeKind::OpenShiftSingleNode
            | NodeTreeKind::Kubeadm
            | NodeTreeKind::KubesprayKubeadm
            | NodeTreeKind::Kubespray
            | NodeTreeKind::OpenShiftWithFencing
            | NodeTreeKind::KubesprayWithoutEtcd
            | NodeTreeKind::Talos => "/var/lib/etcd",
            NodeTreeKind::MicroShift => "/var/lib/microshift/etcd",
            NodeTreeKind::K3s => "/var/lib/rancher/k3s/server/db/etcd",
            NodeTreeKind::Rke2 => "/data/rke2/server/db/etcd",
            NodeTreeKind::Debian => "/var/lib/etcd/default",
            NodeTreeKind::OwnUnit => "/srv/etcd",
            NodeTreeKind::Rke2Hardened | NodeTreeKind::Rke2WithoutEtcd => {
                "/var/lib/rancher/rke2/server/db/etcd"
            }
            NodeTreeKind::K3sWithSqlite => "/var/lib/rancher/k3s/server/db/etcd",
            NodeTreeKind::Kops | NodeTreeKind::KopsContainerOs => "/mnt/master-vol/data",
            NodeTreeKind::K0s => "/var/lib/k0s/etcd",
        }
    }

    /// Writes a node's files under `root` for a member at `endpoint`, with the platform's
    /// ownership.
    pub fn lay_out(self, root: &Path, endpoint: &str, pki: &Pki) {
        let node = NodeTreeWriter {
            root: root.to_path_buf(),
            port: endpoint.rsplit(':').next().unwrap().parse().unwrap(),
            pki,
        };
        match self {
            NodeTreeKind::OpenShift => node.openshift(&["master-0", "master-1", "master-2"], true),
            NodeTreeKind::OpenShiftSingleNode => node.openshift(&["master-0"], false),
            NodeTreeKind::MicroShift => node.microshift(),
            NodeTreeKind::Kubeadm => node.kubeadm("pki"),
            NodeTreeKind::KubesprayKubeadm => {
                node.kubeadm("ssl");
                node.configured_api_server();
            }
            NodeTreeKind::K3s => node.k3s(),
            NodeTreeKind::Rke2 => node.rke2(),
            NodeTreeKind::Kubespray => node.kubespray(),
            NodeTreeKind::Debian => node.debian(),
            NodeTreeKind::OwnUnit => node.own_unit(),
            NodeTreeKind::OpenShiftWithFencing => node.openshift_with_fencing(),
            NodeTreeKind::Rke2Hardened => node.rke2_hardened(),
            NodeTreeKind::Rke2WithoutEtcd => node.rke2_without_etcd(),
            NodeTreeKind::K3sWithSqlite => node.k3s_with_sqlite(),
            NodeTreeKind::KubesprayWithoutEtcd => node.kubespray_without_etcd(),
            NodeTreeKind::Kops => node.kops("/srv/kubernetes"),
            NodeTreeKind::KopsContainerOs => node.kops("/etc/srv/kubernetes"),
            NodeTreeKind::K0s => node.k0s(),
            NodeTreeKind::Talos => node.talos(),
        }
        self.apply_startup_permissions(root);
    }
}

struct NodeTreeWriter<'p> {
    root: PathBuf,
    port: u16,
    pki: &'p Pki,
}

impl NodeTreeWriter<'_> {
    fn path(&self, path: &str) -> PathBuf {
        let path = self.root.join(path.trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn file(&self, path: &str, mode: u32, text: impl AsRef<[u8]>) {
        let path = self.path(path);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    /// Writes placeholder files that contain their own paths.
    fn files(&self, paths: &[&str]) {
        for path in paths {
            self.file(path, 0o600, format!("this is {path}\n"));
        }
    }

    fn copy(&self, from: &Path, path: &str) {
        self.file(path, 0o600, std::fs::read(from).unwrap());
    }

    fn pair(&self, (cert, key): (&PathBuf, &PathBuf), cert_path: &str, key_path: &str) {
        self.copy(cert, cert_path);
        self.copy(key, key_path);
    }

    fn client(&self) -> (&PathBuf, &PathBuf) {
        (&self.pki.client_cert, &self.pki.client_key)
    }

    fn server(&self) -> (&PathBuf, &PathBuf) {
        (&self.pki.server_cert, &self.pki.server_key)
    }

    /// kubernetes/kubernetes: `cmd/kubeadm/app/phases/etcd/local.go`, `cmd/kubeadm/app/constants`.
    /// kubespray uses `ssl` instead of `pki` (`roles/kubernetes/control-plane`).
    fn kubeadm(&self, pki: &str) {
        let port = self.port;
        let dir = format!("/etc/kubernetes/{pki}");
        self.copy(&self.pki.ca, &format!("{dir}/etcd/ca.crt"));
        let at = |name: &str| (format!("{dir}/{name}.crt"), format!("{dir}/{name}.key"));
        for (pair, name) in [
            (self.server(), "etcd/server"),
            (self.client(), "etcd/healthcheck-client"),
            (self.client(), "apiserver-etcd-client"),
        ] {
            let (cert, key) = at(name);
            self.pair(pair, &cert, &key);
        }
        let [cert, key] = ["crt", "key"].map(|kind| format!("{dir}/ca.{kind}"));
        self.files(&["/etc/kubernetes/admin.conf", &cert, &key]);
        self.kubelet();
        self.encryption("/etc/kubernetes/encryption.yaml");
        self.file(
            "/etc/kubernetes/manifests/kube-apiserver.yaml",
            0o600,
            KUBEADM_API_SERVER,
        );
        self.file(
            "/etc/kubernetes/manifests/etcd.yaml",
            0o600,
            format!(
                "apiVersion: v1
kind: Pod
metadata:
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://10.0.0.5:{port}
  labels:
    component: etcd
    tier: control-plane
  name: etcd
  namespace: kube-system
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=https://10.0.0.5:{port}
    - --cert-file={dir}/etcd/server.crt
    - --client-cert-auth=true
    - --data-dir=/var/lib/etcd
    - --key-file={dir}/etcd/server.key
    - --listen-client-urls=https://127.0.0.1:{port},https://10.0.0.5:{port}
    - --listen-metrics-urls=http://127.0.0.1:2381
    - --trusted-ca-file={dir}/etcd/ca.crt
    image: registry.k8s.io/etcd:3.6.4-0
    name: etcd
    volumeMounts:
    - mountPath: /var/lib/etcd
      name: etcd-data
    - mountPath: {dir}/etcd
      name: etcd-certs
  hostNetwork: true
  priorityClassName: system-node-critical
  volumes:
  - hostPath:
      path: {dir}/etcd
      type: DirectoryOrCreate
    name: etcd-certs
  - hostPath:
      path: /var/lib/etcd
      type: DirectoryOrCreate
    name: etcd-data
status: {{}}
"
            ),
        );
    }

    /// openshift/cluster-etcd-operator: `bindata/etcd/pod.gotpl.yaml` (before 4.20 `pod.yaml`),
    /// `pkg/etcdenvvar/etcd_env.go`. The installer writes the manifest as JSON in one line.
    fn openshift(&self, masters: &[&str], new: bool) {
        let port = self.port;
        let resources = "/etc/kubernetes/static-pod-resources";
        let in_container = "/etc/kubernetes/static-pod-certs";
        let bundle = if new {
            "configmaps/etcd-all-bundles/server-ca-bundle.crt"
        } else {
            "configmaps/etcd-serving-ca/ca-bundle.crt"
        };
        let more_urls = if new {
            ""
        } else {
            ",unixs://${NODE_master_0_IP}:0"
        };
        for dir in ["etcd-certs", "etcd-pod-7"] {
            self.copy(&self.pki.ca, &format!("{resources}/{dir}/{bundle}"));
            // Each master has the certificates of all masters. Only its own certificate works.
            for master in masters {
                let peer = format!("{resources}/{dir}/secrets/etcd-all-certs/etcd-peer-{master}");
                let (cert, key) = (format!("{peer}.crt"), format!("{peer}.key"));
                if *master == "master-0" {
                    self.pair(self.client(), &cert, &key);
                } else {
                    self.files(&[&cert, &key]);
                }
            }
        }
        let mut environment = vec![
            (
                "ETCDCTL_CACERT".to_string(),
                format!("{in_container}/{bundle}"),
            ),
            (
                "ETCDCTL_CERT".into(),
                format!("{in_container}/secrets/etcd-all-certs/etcd-peer-master-0.crt"),
            ),
            (
                "ETCDCTL_ENDPOINTS".into(),
                "https://10.0.0.5:2379,https://10.0.0.6:2379".into(),
            ),
            (
                "ETCDCTL_KEY".into(),
                format!("{in_container}/secrets/etcd-all-certs/etcd-peer-master-0.key"),
            ),
            ("ETCD_DATA_DIR".into(), "/var/lib/etcd".into()),
        ];
        for (number, master) in (5..).zip(masters) {
            let variable = master.replace('-', "_");
            environment.push((format!("NODE_{variable}_IP"), format!("10.0.0.{number}")));
        }
        let environment: Vec<_> = environment
            .iter()
            .map(|(name, value)| format!(r#"{{"name":"{name}","value":"{value}"}}"#))
            .collect();
        let environment = environment.join(",");
        let mounts = format!(
            r#"[{{"name":"static-pod-dir","mountPath":"/etc/kubernetes/manifests"}},{{"name":"resource-dir","mountPath":"{resources}"}},{{"name":"cert-dir","mountPath":"{in_container}"}},{{"name":"data-dir","mountPath":"/var/lib/etcd/"}}]"#
        );
        // The script runs other commands with the same flag names, and uses shell escapes.
        let script = format!(
            r#"#!/bin/sh\nset -e\nETCD_INITIAL_CLUSTER=$(discover-etcd-initial-cluster \\\n  --endpoints=${{ALL_ETCD_ENDPOINTS}} \\\n  --data-dir=/nowhere)\necho \"a\" \u0026\u0026 exec nice -n -19 etcd \\\n  --cert-file={in_container}/secrets/etcd-all-certs/etcd-serving-master-0.crt \\\n  --advertise-client-urls=https://${{NODE_master_0_IP}}:{port} \\\n  --listen-client-urls=https://0.0.0.0:{port}{more_urls} \\\n  --listen-peer-urls=https://0.0.0.0:2380 ||  mv a b\n"#
        );
        let manifest = format!(
            r#"{{"kind":"Pod","apiVersion":"v1","metadata":{{"name":"etcd","namespace":"openshift-etcd","labels":{{"app":"etcd","revision":"7"}}}},"spec":{{"volumes":[{{"name":"static-pod-dir","hostPath":{{"path":"/etc/kubernetes/manifests"}}}},{{"name":"resource-dir","hostPath":{{"path":"{resources}/etcd-pod-7"}}}},{{"name":"cert-dir","hostPath":{{"path":"{resources}/etcd-certs"}}}},{{"name":"data-dir","hostPath":{{"path":"/var/lib/etcd","type":""}}}},{{"name":"tmp-dir","emptyDir":{{}}}}],"containers":[{{"name":"etcdctl","command":["/bin/bash","-c","sleep infinity"],"env":[{environment}],"resources":{{}},"volumeMounts":{mounts}}},{{"name":"etcd","command":["/bin/sh","-c","{script}"],"env":[{environment}],"resources":{{}},"volumeMounts":{mounts},"securityContext":{{"privileged":true}}}},{{"name":"etcd-metrics","command":["/bin/sh","-c","exec etcd grpc-proxy start --listen-addr=127.0.0.1:9977"],"resources":{{}}}}],"hostNetwork":true}},"status":{{}}}}
"#
        );
        self.file("/etc/kubernetes/manifests/etcd-pod.yaml", 0o600, &manifest);
        self.file(
            &format!("{resources}/etcd-pod-7/etcd-pod.yaml"),
            0o600,
            &manifest,
        );
        for (component, revision) in [
            ("kube-apiserver", 12),
            ("kube-controller-manager", 8),
            ("kube-scheduler", 9),
        ] {
            let dir = format!("{resources}/{component}-pod-{revision}");
            let manifest = format!(
                r#"{{"kind":"Pod","spec":{{"volumes":[{{"name":"resource-dir","hostPath":{{"path":"{dir}"}}}}]}}}}"#
            );
            self.file(
                &format!("/etc/kubernetes/manifests/{component}-pod.yaml"),
                0o600,
                &manifest,
            );
            self.file(&format!("{dir}/{component}-pod.yaml"), 0o600, &manifest);
            self.encryption(&format!(
                "{dir}/secrets/encryption-config/encryption-config"
            ));
            self.files(&[
                &format!("{resources}/{component}-pod-6/{component}-pod.yaml"),
                // A newer revision that is being installed and does not run yet.
                &format!("{resources}/{component}-pod-13/{component}-pod.yaml"),
                &format!("{resources}/{component}-certs/secrets/cert/tls.key"),
            ]);
        }
        self.files(&[
            &format!("{resources}/etcd-pod-6/etcd-pod.yaml"),
            "/etc/kubernetes/kubelet.conf",
        ]);
    }

    /// Writes the manifest without the etcd container, which podman runs instead
    /// (`EnableEtcdContainer` in the template; ClusterLabs/resource-agents:
    /// `heartbeat/podman-etcd`). The configuration is in the data directory.
    fn openshift_with_fencing(&self) {
        self.openshift(&["master-0", "master-1"], true);
        let path = self.path("/etc/kubernetes/manifests/etcd-pod.yaml");
        let manifest = std::fs::read_to_string(&path).unwrap();
        let start = manifest.find(r#"{"name":"etcd","command""#).unwrap();
        let end = manifest.find(r#"{"name":"etcd-metrics""#).unwrap();
        std::fs::write(&path, [&manifest[..start], &manifest[end..]].concat()).unwrap();
        let port = self.port;
        self.file(
            "/var/lib/etcd/config.yaml",
            0o600,
            format!("data-dir: /var/lib/etcd\nlisten-client-urls: https://0.0.0.0:{port}\n"),
        );
    }

    /// kubernetes/kubernetes: `cmd/kubeadm/app/phases/kubelet`, plus pod files that must not be
    /// archived.
    fn kubelet(&self) {
        self.files(&[
            "/var/lib/kubelet/config.yaml",
            "/var/lib/kubelet/instance-config.yaml",
            "/var/lib/kubelet/kubeadm-flags.env",
            "/var/lib/kubelet/pki/kubelet-client-2026-11-22-03-15-00.pem",
            "/var/lib/kubelet/pods/uid/volumes/kubernetes.io~secret/token/token",
        ]);
        let current = self.path("/var/lib/kubelet/pki/kubelet-client-current.pem");
        let _ = std::fs::remove_file(&current);
        let newest = "/var/lib/kubelet/pki/kubelet-client-2026-11-22-03-15-00.pem";
        std::os::unix::fs::symlink(newest, current).unwrap();
    }

    /// An API server with files elsewhere on the node.
    fn configured_api_server(&self) {
        self.file(
            "/etc/kubernetes/manifests/kube-apiserver.yaml",
            0o600,
            CONFIGURED_API_SERVER,
        );
        self.files(&[
            "/etc/ssl/certs/ca-certificates.crt",
            "/srv/admission/webhook.yaml",
            "/srv/audit/policy.yaml",
            "/srv/tls/a.crt",
            "/srv/tls/a.key",
        ]);
        self.file("/srv/admission/config.yaml", 0o600, ADMISSION);
    }

    fn encryption(&self, path: &str) {
        self.file(path, 0o600, ENCRYPTION);
    }

    /// openshift/microshift: `pkg/config/files.go`, `pkg/util/cryptomaterial/certinfo.go`,
    /// `packaging/rpm/microshift.spec`.
    fn microshift(&self) {
        let signer = "/var/lib/microshift/certs/etcd-signer";
        self.copy(&self.pki.ca, &format!("{signer}/ca.crt"));
        let client = format!("{signer}/apiserver-etcd-client/client");
        self.pair(
            self.client(),
            &format!("{client}.crt"),
            &format!("{client}.key"),
        );
        let peer = format!("{signer}/etcd-serving/peer");
        self.pair(
            self.server(),
            &format!("{peer}.crt"),
            &format!("{peer}.key"),
        );
        self.files(&[
            "/etc/microshift/config.yaml.default",
            "/etc/microshift/config.d/10-ours.yaml",
            "/var/lib/microshift/resources/kubeadmin/kubeconfig",
            "/var/lib/microshift/kubelet-plugins/state",
            "/var/lib/microshift/version",
            "/var/lib/microshift/.nodename",
        ]);
        let _ = std::fs::create_dir_all(self.path("/var/lib/microshift/etcd/member"));
    }

    /// Debian's `etcd-server` package: `etcd.service` and `/etc/default/etcd`, which ships with
    /// only comments.
    fn debian(&self) {
        let port = self.port;
        self.copy(&self.pki.ca, "/etc/etcd/tls/ca.crt");
        self.pair(
            self.server(),
            "/etc/etcd/tls/server.crt",
            "/etc/etcd/tls/server.key",
        );
        self.file(
            "/usr/lib/systemd/system/etcd.service",
            0o644,
            "[Service]
Environment=DAEMON_ARGS=
Environment=ETCD_NAME=%H
Environment=ETCD_DATA_DIR=/var/lib/etcd/default
EnvironmentFile=-/etc/default/%p
Type=notify
User=etcd
ExecStart=/usr/bin/etcd $DAEMON_ARGS
",
        );
        self.file(
            "/etc/default/etcd",
            0o644,
            format!(
                "## etcd(1) daemon options
## Use environment to override, for example: ETCD_NAME=default
ETCD_LISTEN_CLIENT_URLS=\"https://10.0.0.5:{port},\\
https://127.0.0.1:{port}\"
ETCD_ADVERTISE_CLIENT_URLS='https://10.0.0.5:{port}'
ETCD_CERT_FILE = /etc/etcd/tls/server.crt
ETCD_KEY_FILE = /etc/etcd/tls/server.key   
DAEMON_ARGS=\"--trusted-ca-file /etc/etcd/tls/ca.crt --logger=zap\"
"
            ),
        );
    }

    /// Passes flags in the unit, as etcd's documentation does, but through a drop-in.
    fn own_unit(&self) {
        let port = self.port;
        self.copy(&self.pki.ca, "/opt/etcd/ca.crt");
        self.pair(
            self.client(),
            "/opt/etcd/client.crt",
            "/opt/etcd/client.key",
        );
        self.pair(
            self.server(),
            "/opt/etcd/server.crt",
            "/opt/etcd/server.key",
        );
        self.file(
            "/etc/systemd/system/etcd.service",
            0o644,
            "[Service]\nExecStart=/usr/bin/etcd --data-dir /nowhere\nEnvironment=\"TLS=/opt/etcd\"\n",
        );
        self.file(
            "/etc/systemd/system/etcd.service.d/10-ours.conf",
            0o644,
            format!(
                "[Service]
# A command is taken back before there is another one.
ExecStart=
ExecStart=/opt/etcd/bin/etcd --name=node-1 --data-dir /srv/etcd \\
  --listen-client-urls https://10.0.0.5:{port},https://127.0.0.1:{port} \\
  --advertise-client-urls https://10.0.0.5:{port} --client-cert-auth \\
  --trusted-ca-file=${{TLS}}/ca.crt --cert-file=${{TLS}}/server.crt --key-file=${{TLS}}/server.key \\
  --client-cert-file=${{TLS}}/client.crt --client-key-file=\"${{TLS}}/client.key\"
"
            ),
        );
    }
}

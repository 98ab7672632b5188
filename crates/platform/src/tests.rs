//! Tests cases that the `test-support` fixtures lack, such as invalid files and incomplete nodes.

use super::*;
use std::collections::BTreeMap;
use std::io;

struct FakeNodeFiles(BTreeMap<String, String>);

impl FakeNodeFiles {
    fn new(files: &[(&str, &str)]) -> FakeNodeFiles {
        let own = |(path, text): &(&str, &str)| (path.to_string(), text.to_string());
        FakeNodeFiles(files.iter().map(own).collect())
    }
}

impl NodeFiles for FakeNodeFiles {
    fn read(&self, path: &str) -> io::Result<Option<String>> {
        Ok(self.0.get(path).cloned())
    }

    fn exists(&self, path: &str) -> bool {
        let below = format!("{path}/");
        self.0
            .keys()
            .any(|name| name == path || name.starts_with(&below))
    }

    fn resolve_file(&self, path: &str) -> Option<String> {
        let path = super::node_files::normalize_path(path);
        self.0.contains_key(&path).then_some(path)
    }

    fn list_dir(&self, path: &str) -> Vec<String> {
        let below = format!("{path}/");
        let mut names: Vec<_> = self
            .0
            .keys()
            .filter_map(|name| name.strip_prefix(&below)?.split('/').next())
            .map(String::from)
            .collect();
        names.dedup();
        names
    }
}

fn detection_error(files: &[(&str, &str)]) -> String {
    locate_etcd(&FakeNodeFiles::new(files))
        .unwrap_err()
        .to_string()
}

#[test]
fn empty_node_uses_default_endpoint() {
    let found = locate_etcd(&FakeNodeFiles::new(&[])).unwrap();
    assert_eq!(found.platform, Platform::Plain);
    assert_eq!(found.endpoint, "http://127.0.0.1:2379");
    assert_eq!(found.resources, [""; 0]);
}

#[test]
fn detects_default_debian_package() {
    let found = locate_etcd(&FakeNodeFiles::new(&[
        ("/etc/default/etcd", "## etcd(1) daemon options\n"),
        ("/var/lib/etcd/default/member/snap/db", ""),
    ]))
    .unwrap();
    assert_eq!(found.platform, Platform::Systemd);
    assert_eq!(found.endpoint, "http://127.0.0.1:2379");
    assert_eq!(found.data_dir.as_deref(), Some("/var/lib/etcd/default"));
    assert_eq!(found.resources, ["/etc/default/etcd"]);
}

#[test]
fn config_file_replaces_other_settings() {
    let unit = "[Service]\nEnvironment=ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:1\n\
                ExecStart=/usr/bin/etcd --config-file /etc/etcd/etcd.conf.yml\n";
    let config = "data-dir: /data\nlisten-client-urls: http://127.0.0.1:9\n";
    let unit_path = "/etc/systemd/system/etcd.service";
    let config_path = "/etc/etcd/etcd.conf.yml";
    let found = locate_etcd(&FakeNodeFiles::new(&[
        (unit_path, unit),
        (config_path, config),
    ]))
    .unwrap();
    assert_eq!(found.endpoint, "http://127.0.0.1:9");
    assert_eq!(found.data_dir.as_deref(), Some("/data"));
    assert_eq!(found.found_in, [unit_path, config_path]);
    assert!(
        detection_error(&[(unit_path, unit)])
            .starts_with(&format!("{config_path}: the file does not exist"))
    );
    // The configuration file is also found without a unit.
    let found = locate_etcd(&FakeNodeFiles::new(&[(config_path, config)])).unwrap();
    assert_eq!(found.endpoint, "http://127.0.0.1:9");
}

#[test]
fn parses_unit_with_shell_wrapper() {
    let unit = "[Service]\nEnvironmentFile=-/etc/etcd/etcd.conf\nUser=etcd\n\
        ExecStart=/bin/bash -c \"GOMAXPROCS=$(nproc) /usr/bin/etcd --name=\\\"${ETCD_NAME}\\\" \
        --data-dir=\\\"${ETCD_DATA_DIR}\\\" --listen-client-urls=\\\"${ETCD_LISTEN_CLIENT_URLS}\\\"\"\n";
    let config = "#[Member]\nETCD_DATA_DIR=\"/var/lib/etcd/default.etcd\"\n\
        ETCD_LISTEN_CLIENT_URLS=\"http://localhost:2379\"\nETCD_NAME=\"default\"\n#ETCD_CERT_FILE=\"\"\n";
    let found = locate_etcd(&FakeNodeFiles::new(&[
        ("/usr/lib/systemd/system/etcd.service", unit),
        ("/etc/etcd/etcd.conf", config),
    ]))
    .unwrap();
    assert_eq!(found.endpoint, "http://localhost:2379");
    assert_eq!(
        found.data_dir.as_deref(),
        Some("/var/lib/etcd/default.etcd")
    );
    assert_eq!(found.resources, ["/etc/etcd/etcd.conf"]);
}

#[test]
fn quoted_unit_variable_may_contain_spaces() {
    let unit = "[Service]\nEnvironment=\"DAEMON_ARGS=--data-dir=/data --listen-client-urls=http://127.0.0.1:9\" \
        'ETCD_NAME=a b' X=1\nExecStart=/usr/bin/etcd $DAEMON_ARGS\n";
    let found = locate_etcd(&FakeNodeFiles::new(&[(
        "/etc/systemd/system/etcd.service",
        unit,
    )]))
    .unwrap();
    assert_eq!(found.endpoint, "http://127.0.0.1:9");
    assert_eq!(found.data_dir.as_deref(), Some("/data"));
}

#[test]
fn rancher_data_dir_follows_upstream_precedence() {
    // Distribution, unit, environment file, configuration file, expected data directory.
    let cases = [
        (
            "k3s",
            "[Service]\nExecStart=/usr/local/bin/k3s \\\n    server \\\n\t'--data-dir' \\\n\t'/of/flag/' \\\n",
            "K3S_DATA_DIR=/of/variable\n",
            "data-dir: /of/file\n",
            "/of/flag",
        ),
        (
            "k3s",
            "[Service]\nEnvironmentFile=-/etc/default/%N\nExecStart=/usr/local/bin/k3s server\n",
            "K3S_DATA_DIR=/of/variable\n",
            "data-dir: /of/file\n",
            "/of/file",
        ),
        (
            "k3s",
            "[Service]\nEnvironmentFile=-/etc/default/%N\nExecStart=/usr/local/bin/k3s server\n",
            "K3S_DATA_DIR=/of/variable\n",
            "",
            "/of/variable",
        ),
        (
            "rke2",
            "[Service]\nEnvironment=\"RKE2_DATA_DIR=/with a space\" X=1\nExecStart=/usr/local/bin/rke2 server\n",
            "",
            "",
            "/with a space",
        ),
        (
            "rke2",
            "[Service]\nExecStart=/usr/local/bin/rke2 server -d /short --config /etc/other.yaml\n",
            "",
            "data-dir: /not/read\n",
            "/short",
        ),
        (
            "rke2",
            "[Service]\nExecStart=/usr/local/bin/rke2 server\n",
            "RKE2_DATA_DIR=/the/unit/does/not/name/this/file\n",
            "",
            "/var/lib/rancher/rke2",
        ),
    ];
    for (name, unit, environment, config, data_dir) in cases {
        let service = if name == "k3s" { "k3s" } else { "rke2-server" };
        let etcd = format!(
            "data-dir: {data_dir}/server/db/etcd\nlisten-client-urls: http://127.0.0.1:9\n"
        );
        let found = locate_etcd(&FakeNodeFiles::new(&[
            (
                &format!("/usr/local/lib/systemd/system/{service}.service"),
                unit,
            ),
            (&format!("/etc/default/{service}"), environment),
            (&format!("/etc/rancher/{name}/config.yaml"), config),
            (&format!("{data_dir}/server/db/etcd/config"), &etcd),
        ]))
        .unwrap();
        assert_eq!(found.platform.name(), name, "{unit}");
        let expected = format!("{data_dir}/server/db/etcd");
        assert_eq!(found.data_dir, Some(expected), "{unit}");
    }
}

#[test]
fn detects_kops_etcds_from_api_server_flags() {
    let manifest = "apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - name: kube-apiserver\n    args:\n    - --log-file=/var/log/kube-apiserver.log\n    - --also-stdout\n    - /usr/local/bin/kube-apiserver\n    - --etcd-cafile=/srv/kubernetes/kube-apiserver/etcd-ca.crt\n    - --etcd-certfile=/srv/kubernetes/kube-apiserver/etcd-client.crt\n    - --etcd-keyfile=/srv/kubernetes/kube-apiserver/etcd-client.key\n    - --etcd-servers-overrides=/events#https://127.0.0.1:4002\n    - --etcd-servers=https://127.0.0.1:4001\n";
    let tls = |name: &str| format!("/srv/kubernetes/kube-apiserver/etcd-{name}");
    let found = locate_etcd(&FakeNodeFiles::new(&[
        (
            "/etc/kubernetes/manifests/kube-apiserver.manifest",
            manifest,
        ),
        (&tls("ca.crt"), ""),
        (&tls("client.crt"), ""),
        (&tls("client.key"), ""),
    ]))
    .unwrap();
    assert_eq!(found.platform, Platform::Kops);
    assert_eq!(found.endpoint, "https://127.0.0.1:4001");
    assert_eq!(found.resources, ["/etc/kubernetes", "/srv/kubernetes"]);
    let [events] = found.others.as_slice() else {
        panic!("{:?}", found.others);
    };
    assert_eq!(events.name, "events");
    assert_eq!(events.endpoints, ["https://127.0.0.1:4002"]);
    assert_eq!(events.cert, Some(tls("client.crt")));
    assert!(
        detection_error(&[(
            "/etc/kubernetes/manifests/kube-apiserver.manifest",
            &manifest.replace("etcd-servers=", "x=")
        )])
        .contains("kube-apiserver's --etcd-servers flag is not set")
    );
}

#[test]
fn detects_kubespray_events_etcd_from_its_service() {
    let environment = |port: u16| {
        format!(
            "ETCD_DATA_DIR=/var/lib/etcd-{port}\nETCD_LISTEN_CLIENT_URLS=https://10.0.0.5:{port},https://127.0.0.1:{port}\nETCD_TRUSTED_CA_FILE=/etc/ssl/etcd/ca.pem\nETCDCTL_CERT=/etc/ssl/etcd/admin.pem\nETCDCTL_KEY=/etc/ssl/etcd/admin-key.pem\n"
        )
    };
    let api_server = "spec:\n  containers:\n  - name: kube-apiserver\n    command: [kube-apiserver, '--etcd-servers=https://10.0.0.5:2379', '--etcd-servers-overrides=/events#https://10.0.0.5:2383;https://10.0.0.6:2383']\n";
    let (main, events) = (environment(2379), environment(2383));
    let mut files = vec![
        ("/etc/etcd.env", main.as_str()),
        ("/etc/etcd-events.env", events.as_str()),
        ("/etc/ssl/etcd/ca.pem", ""),
        ("/etc/ssl/etcd/admin.pem", ""),
        ("/etc/ssl/etcd/admin-key.pem", ""),
    ];
    for with_api_server in [false, true] {
        if with_api_server {
            files.push(("/etc/kubernetes/manifests/kube-apiserver.yaml", api_server));
        }
        let found = locate_etcd(&FakeNodeFiles::new(&files)).unwrap();
        assert_eq!(found.endpoint, "https://127.0.0.1:2379");
        let [events] = found.others.as_slice() else {
            panic!("{:?}", found.others);
        };
        assert_eq!(events.endpoints, ["https://127.0.0.1:2383"]);
        assert_eq!(events.cert.as_deref(), Some("/etc/ssl/etcd/admin.pem"));
        assert!(
            found
                .resources
                .contains(&"/etc/etcd-events.env".to_string())
        );
    }
}

#[test]
fn oversized_command_line_is_ignored() {
    let value = "x".repeat(1 << 16);
    let unit = format!(
        "[Service]\nEnvironment=A={value}\nExecStart=etcd {}\n",
        "${A}".repeat(1 << 16)
    );
    let found = locate_etcd(&FakeNodeFiles::new(&[(
        "/etc/systemd/system/etcd.service",
        &unit,
    )]))
    .unwrap();
    assert_eq!(found.endpoint, "http://127.0.0.1:2379");
}

#[test]
fn node_without_etcd_reports_the_reason() {
    let k3s = "/var/lib/rancher/k3s/server/db/state.db";
    assert_eq!(
        detection_error(&[(k3s, "")]),
        format!("this node has no etcd to back up: k3s stores its data in SQLite ({k3s})")
    );
    let other = detection_error(&[("/var/lib/rancher/k3s/server/db/snapshots/x", "")]);
    assert!(other.contains("uses a different datastore"), "{other}");
    let microshift = detection_error(&[("/etc/microshift/config.yaml.default", "")]);
    assert!(
        microshift.contains("does not appear to have been started"),
        "{microshift}"
    );
}

#[test]
fn invalid_manifest_is_reported() {
    let kubeadm = "/etc/kubernetes/manifests/etcd.yaml";
    let openshift = "/etc/kubernetes/manifests/etcd-pod.yaml";
    let rke2 = "/var/lib/rancher/rke2/server/db/etcd/config";
    for (path, text, expected) in [
        (kubeadm, "", "invalid or unexpected YAML"),
        (kubeadm, "{", "invalid or unexpected YAML"),
        (
            kubeadm,
            "spec: {containers: 7}",
            "invalid or unexpected YAML",
        ),
        (
            kubeadm,
            "spec: {containers: [{name: other}]}",
            "no container named etcd",
        ),
        (
            kubeadm,
            "spec: {containers: [{name: etcd, command: [etcd]}]}",
            "--listen-client-urls",
        ),
        (
            openshift,
            "spec: {containers: [{name: etcd-metrics}]}",
            "no container named etcd",
        ),
        (
            openshift,
            r#"{"spec":{"containers":[{"name":"etcd","command":["sh","-c","etcd --listen-client-urls=https://0.0.0.0:2379"]}]}}"#,
            "the etcd container does not set the environment variable ETCDCTL_CACERT",
        ),
        (rke2, "7", "invalid or unexpected YAML"),
        (rke2, "data-dir: /x\n", "listen-client-urls is not set"),
        (
            rke2,
            "listen-client-urls: https://127.0.0.1:2379\n",
            "no etcd CA certificate is configured (etcd's --trusted-ca-file or \
             kube-apiserver's --etcd-cafile flag)",
        ),
    ] {
        let error = detection_error(&[(path, text)]);
        assert!(
            error.starts_with(path) && error.contains(expected),
            "{text}: {error}"
        );
    }
    let config = detection_error(&[
        ("/etc/rancher/k3s/config.yaml", "data-dir: [1"),
        (
            "/var/lib/rancher/k3s/server/db/etcd/config",
            "listen-client-urls: http://127.0.0.1:1\n",
        ),
    ]);
    assert!(
        config.starts_with("/etc/rancher/k3s/config.yaml: invalid or unexpected YAML at line"),
        "{config}"
    );
}

const ETCD: (&str, &str) = (
    "/etc/kubernetes/manifests/etcd.yaml",
    "spec: {containers: [{name: etcd, args: , env: , volumeMounts: , command: [etcd, --listen-client-urls=http://127.0.0.1:2379]}], volumes: }",
);

fn locate_with_api_server(manifest: &str, more: &[(&str, &str)]) -> LocatedEtcd {
    let api_server = ("/etc/kubernetes/manifests/kube-apiserver.yaml", manifest);
    let kubelet = ("/var/lib/kubelet/config.yaml", "");
    locate_etcd(&FakeNodeFiles::new(
        &[&[ETCD, api_server, kubelet], more].concat(),
    ))
    .unwrap()
}

#[test]
fn kubernetes_version_comes_from_api_server_image() {
    for (image, version) in [
        ("registry.k8s.io/kube-apiserver:v1.35.0", Some("v1.35.0")),
        ("registry.example:5000/kube-apiserver", None),
        ("registry.example/kube-apiserver:latest", None),
        ("quay.io/openshift/release@sha256:00", None),
    ] {
        let manifest = format!(
            "spec: {{containers: [{{name: kube-apiserver, image: '{image}', command: [kube-apiserver]}}]}}"
        );
        let found = locate_with_api_server(&manifest, &[]);
        assert_eq!(found.kubernetes.as_deref(), version, "{image}");
    }
}

#[test]
fn bad_api_server_paths_do_not_affect_others() {
    let manifest = "
spec:
  containers:
  - name: kube-apiserver
    env:
    command: [kube-apiserver]
    args:
    - --audit-policy-file=/srv/x/../audit//./policy.yaml
    - --audit-policy-file=/srv/audit/policy.yaml
    - --authorization-config=/etc/kubernetes/../authz.yaml
    - --client-ca-file=/
    - --oidc-ca-file=/srv/audit
    - --authentication-config=/../../../etc/hostname
    - --admission-control-config-file=/etc/adm/config.yaml
    - --tls-cert-file=relative.crt
    volumeMounts:
    - {name: adm, mountPath: /etc/adm/}
    - {name: part, mountPath: /part/key, subPath: key-1}
    - {name: other}
  volumes:
  - {name: adm, hostPath: {path: /host/adm/}}
";
    let found = locate_with_api_server(
        &manifest.replace("    - {name: other}\n", ""),
        &[
            ("/srv/audit/policy.yaml", ""),
            ("/etc/authz.yaml", ""),
            (
                "/host/adm/config.yaml",
                "plugins: [{name: A, path: sub/../b.yaml}, {name: B, path: ''}, {name: C}]",
            ),
            ("/host/adm/b.yaml", ""),
        ],
    );
    assert_eq!(
        found.resources,
        [
            "/etc/kubernetes",
            "/var/lib/kubelet/config.yaml",
            "/srv/audit/policy.yaml",
            "/etc/authz.yaml",
            "/host/adm/config.yaml",
            "/host/adm/b.yaml"
        ]
    );
    let named: Vec<_> = found
        .not_archived
        .iter()
        .filter_map(|line| line.strip_prefix("cannot archive ")?.split(' ').next())
        .collect();
    assert_eq!(named, ["/", "/srv/audit", "/etc/hostname"]);
    assert_eq!(found.missing, [""; 0]);
}

#[test]
fn sub_path_mount_maps_to_host_path() {
    let manifest = "spec: {containers: [{name: kube-apiserver, command: [a, --service-account-key-file=/part/key], volumeMounts: [{name: part, mountPath: /part/key, subPath: key-1}]}], volumes: [{name: part, hostPath: {path: /host/part}}]}";
    let found = locate_with_api_server(manifest, &[("/host/part/key-1", "")]);
    assert!(
        found.resources.contains(&"/host/part/key-1".into()),
        "{found:?}"
    );
}

#[test]
fn invalid_k3s_api_server_args_are_ignored() {
    for flags in [
        "[audit-policy-file=/a.yaml, null, 7]",
        "null",
        "{a: 1}",
        "7",
    ] {
        let config = format!("kube-apiserver-arg: {flags}\n");
        let found = locate_etcd(&FakeNodeFiles::new(&[
            ("/etc/rancher/k3s/config.yaml", &config),
            (
                "/var/lib/rancher/k3s/server/db/etcd/config",
                "listen-client-urls: http://127.0.0.1:2379",
            ),
            ("/a.yaml", ""),
        ]))
        .unwrap();
        assert_eq!(found.platform, Platform::K3s, "{flags}");
        let archived = found.resources.contains(&"/a.yaml".into());
        assert_eq!(archived, flags.starts_with("[audit"), "{flags}");
    }
}

#[test]
fn service_without_ca_trusts_server_certificate_and_warns() {
    let flags = "--data-dir /srv/etcd --listen-client-urls https://127.0.0.1:2379";
    for (more, own) in [
        ("--auto-tls", "/srv/etcd/fixtures/client/cert.pem"),
        ("--cert-file /srv/own.crt", "/srv/own.crt"),
    ] {
        let unit =
            format!("\u{feff}[Service]\r\nExecStart=/usr/bin/etcd {more} \\\r\n  {flags}\r\n");
        let unit = ("/etc/systemd/system/etcd.service", unit.as_str());
        let found = locate_etcd(&FakeNodeFiles::new(&[unit, (own, "")])).unwrap();
        assert_eq!(found.cacert.as_deref(), Some(own));
        let said = format!("trusting only the certificate in {own}");
        assert!(
            found.missing.iter().any(|one| one.contains(&said)),
            "{:?}",
            found.missing
        );
    }
}

#[test]
fn k0s_data_dir_comes_from_unit() {
    let unit = "[Service]\nExecStart=/usr/local/bin/k0s controller --data-dir=/data/k0s\n";
    let found = locate_etcd(&FakeNodeFiles::new(&[
        ("/etc/systemd/system/k0scontroller.service", unit),
        ("/data/k0s/pki/etcd/ca.crt", ""),
        ("/data/k0s/pki/apiserver-etcd-client.crt", ""),
        ("/data/k0s/pki/apiserver-etcd-client.key", ""),
        ("/data/k0s/etcd/member/snap/db", ""),
    ]));
    let found = found.unwrap();
    assert_eq!(found.platform, Platform::K0s);
    assert_eq!(found.data_dir.as_deref(), Some("/data/k0s/etcd"));
}

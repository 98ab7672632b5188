//! Tests `cluster-restore` with real systemd and etcd, using the file layouts of platforms that the
//! tests cannot run. In place of MicroShift's own process, a script starts etcd in the same systemd
//! scope.

use crate::support::node::told;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::time::{Duration, Instant};
use test_support::etcd_binaries::require_default;
use test_support::node_trees::NodeTreeKind;
use test_support::pki::{CertificateAuthority, CertificateSubject, Pki};
use test_support::private_network::PrivateNetwork;
use test_support::requirement::{scaled_timeout, skip};
use test_support::scratch_dir::TestDir;
use test_support::systemd_machine::{SystemdMachine, install_program};

const SIGNER: &str = "/var/lib/microshift/certs/etcd-signer";
const BACKUPS: &str = "/var/lib/etcd-auto-backup";

/// openshift/microshift: `packaging/systemd/microshift.service`, `pkg/controllers/etcd.go`, `etcd/cmd/microshift-etcd/run.go`.
const UNIT: &str = "[Unit]
Description=MicroShift
DefaultDependencies=no
[Service]
ExecStart=/programs/microshift run
Restart=always
User=root
";
const MICROSHIFT: &str = "#!/bin/bash
signer=/var/lib/microshift/certs/etcd-signer
mkdir -p /var/lib/microshift/etcd
systemd-run --uid=root --scope --collect --unit microshift-etcd \\
  --property Before=microshift.service --property BindsTo=microshift.service \\
  /programs/etcd --data-dir=/var/lib/microshift/etcd --name=edge \\
  --initial-cluster=edge=https://127.0.0.1:2380 --initial-advertise-peer-urls=https://127.0.0.1:2380 \\
  --listen-peer-urls=https://0.0.0.0:2380 \\
  --advertise-client-urls=https://127.0.0.1:2379 --listen-client-urls=https://0.0.0.0:2379 \\
  --cert-file=$signer/etcd-serving/peer.crt --key-file=$signer/etcd-serving/peer.key \\
  --trusted-ca-file=$signer/ca.crt --client-cert-auth \\
  --peer-cert-file=$signer/etcd-peer/peer.crt --peer-key-file=$signer/etcd-peer/peer.key \\
  --peer-trusted-ca-file=$signer/ca.crt --peer-client-cert-auth > /var/etcd.log 2>&1
";

fn client() -> String {
    format!("{SIGNER}/apiserver-etcd-client/client")
}

/// A `VolumeAttachment` as the API server stores it (kubernetes/kubernetes: `generated.proto` of `k8s.io/api/storage/v1`).
fn attachment(node: &str) -> Vec<u8> {
    let field = |number: u8, content: &[u8]| {
        let length = u8::try_from(content.len()).unwrap();
        [&[number << 3 | 2, length], content].concat()
    };
    let volume = field(2, &field(1, b"pvc-1"));
    let spec = [
        field(1, b"disk.example.com"),
        volume,
        field(3, node.as_bytes()),
    ]
    .concat();
    [b"k8s\0".to_vec(), field(1, b""), field(2, &field(2, &spec))].concat()
}

struct PlatformMachine {
    machine: SystemdMachine,
    _programs: TestDir,
}

/// Creates a powered-off machine with the etcd and etcd-lifeboat binaries.
fn machine() -> Option<(SystemdMachine, TestDir)> {
    let binaries = require_default()?;
    let Some(network) = PrivateNetwork::create() else {
        skip("cannot create a network namespace: run as root");
        return None;
    };
    let programs = TestDir::create("lifeboat-programs-");
    let lifeboat = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    let etcdutl = binaries.etcdutl.as_ref().expect("etcdutl");
    for (program, name) in [
        (binaries.etcd.as_path(), "etcd"),
        (binaries.etcdctl.as_path(), "etcdctl"),
        (etcdutl.as_path(), "etcdutl"),
        (lifeboat, "etcd-lifeboat"),
    ] {
        install_program(program, &programs.path().join(name));
    }
    let machine = SystemdMachine::create(&Arc::new(network), programs.path(), &[])?;
    machine.write("/etc/hosts", b"127.0.0.1 localhost\n");
    Some((machine, programs))
}

impl PlatformMachine {
    fn microshift() -> Option<PlatformMachine> {
        let (mut machine, programs) = machine()?;
        let script = programs.path().join("microshift");
        std::fs::write(&script, MICROSHIFT).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&script, mode).unwrap();
        let authority = CertificateAuthority::new();
        machine.write(&format!("{SIGNER}/ca.crt"), authority.pem().as_bytes());
        for pair in [
            "apiserver-etcd-client/client",
            "etcd-serving/peer",
            "etcd-peer/peer",
        ] {
            let (cert, key) = authority.issue(CertificateSubject {
                name: "edge",
                organization: None,
                hosts: &["localhost", "127.0.0.1"],
            });
            machine.write(&format!("{SIGNER}/{pair}.crt"), cert.as_bytes());
            machine.write(&format!("{SIGNER}/{pair}.key"), key.as_bytes());
        }
        machine.write("/etc/microshift/config.yaml.default", b"");
        machine.write("/var/lib/microshift/.nodename", b"edge");
        machine.write("/etc/systemd/system/microshift.service", UNIT.as_bytes());
        machine.power_on();
        let edge = PlatformMachine {
            machine,
            _programs: programs,
        };
        edge.is_version("4.18.2");
        edge.ok("systemctl start --no-block microshift");
        edge.wait_until_healthy(&format!("{SIGNER}/ca.crt"), &client());
        Some(edge)
    }

    /// Starts a machine with another platform's files and an etcd that a test unit runs.
    fn for_platform_kind(kind: NodeTreeKind) -> Option<PlatformMachine> {
        let (mut machine, programs) = machine()?;
        let dir = TestDir::create("lifeboat-pki-");
        let pki = Pki::create(dir.path());
        std::fs::create_dir_all(machine.root()).unwrap();
        kind.lay_out(&machine.root(), "https://127.0.0.1:2379", &pki);
        for (from, name) in [
            (&pki.ca, "ca.crt"),
            (&pki.server_cert, "server.crt"),
            (&pki.server_key, "server.key"),
            (&pki.client_cert, "client.crt"),
            (&pki.client_key, "client.key"),
        ] {
            machine.write(&format!("/pki/{name}"), &std::fs::read(from).unwrap());
        }
        let unit = format!(
            "[Unit]\nDefaultDependencies=no\n[Service]\nType=notify\nExecStart=/programs/etcd --data-dir={} --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 --cert-file=/pki/server.crt --key-file=/pki/server.key --trusted-ca-file=/pki/ca.crt --client-cert-auth\n",
            kind.data_dir()
        );
        machine.write("/etc/systemd/system/its-etcd.service", unit.as_bytes());
        machine.power_on();
        let edge = PlatformMachine {
            machine,
            _programs: programs,
        };
        edge.ok("systemctl start its-etcd");
        edge.wait_until_healthy("/pki/ca.crt", "/pki/client");
        Some(edge)
    }

    fn is_version(&self, version: &str) {
        let text = format!(r#"{{"version":"{version}","boot_id":"f0"}}"#);
        self.machine
            .write("/var/lib/microshift/version", text.as_bytes());
    }

    fn ok(&self, script: &str) -> String {
        let output = self.machine.run(script);
        let said = told(&output);
        println!("{script}: {said}");
        assert!(output.status.success(), "{script}: {said}");
        said
    }

    fn refused(&self, flags: &str) -> String {
        let output = self
            .machine
            .run(&format!("etcd-lifeboat cluster-restore --yes {flags}"));
        let said = told(&output);
        println!("{flags}: {said}");
        assert_eq!(output.status.code(), Some(1), "{flags}: {said}");
        said
    }

    fn etcdctl(&self, command: &str) -> Output {
        self.etcdctl_with(&format!("{SIGNER}/ca.crt"), &client(), command)
    }

    fn etcdctl_with(&self, ca: &str, client: &str, command: &str) -> Output {
        self.machine.run(&format!(
            "etcdctl --endpoints=https://localhost:2379 --cacert={ca} --cert={client}.crt --key={client}.key --command-timeout=3s {command}"
        ))
    }

    fn put(&self, key: &str) {
        let put = self.etcdctl(&format!("put {key} value"));
        assert!(put.status.success(), "{}", told(&put));
    }

    fn has(&self, key: &str) -> bool {
        let got = self.etcdctl(&format!("get --print-value-only {key}"));
        assert!(got.status.success(), "{}", told(&got));
        got.stdout == b"value\n"
    }

    fn wait_until_healthy(&self, ca: &str, client: &str) {
        let deadline = Instant::now() + scaled_timeout(Duration::from_secs(60));
        loop {
            let healthy = self.etcdctl_with(ca, client, "endpoint health");
            if healthy.status.success() {
                return;
            }
            let log = "systemctl --no-pager status microshift its-etcd; tail -n 20 /var/etcd.log";
            assert!(
                Instant::now() < deadline,
                "{}{}",
                told(&healthy),
                told(&self.machine.run(log))
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

#[test]
fn microshift_is_stopped_for_a_restore_and_serves_the_backup_afterwards() {
    let Some(mut edge) = PlatformMachine::microshift() else {
        return;
    };
    edge.put("before-the-backup");
    // One volume is attached to a lost node, and one to a healthy node.
    for (name, node) in [("csi-1", "lost-node"), ("csi-2", "edge")] {
        edge.machine.write("/root/object", &attachment(node));
        let put = edge.etcdctl(&format!(
            "put /registry/volumeattachments/{name} < /root/object"
        ));
        assert!(put.status.success(), "{}", told(&put));
    }
    edge.put("/registry/minions/edge");
    edge.ok(&format!(
        "etcd-lifeboat cluster-backup --backup-dir {BACKUPS}"
    ));
    edge.put("after-the-backup");
    let said = edge.refused("latest");
    assert!(said.contains("the cluster has quorum"), "{said}");

    // A fenced node does not start etcd, even after a reboot.
    edge.ok("etcd-lifeboat cluster-restore --yes --stand-down");
    edge.machine.lose_power();
    edge.machine.power_on();
    let started = edge.machine.run("systemctl start microshift");
    assert!(!started.status.success(), "{}", told(&started));
    let said = edge.refused("--from-this-disk");
    assert!(said.contains("Restore a backup instead"), "{said}");
    edge.is_version("4.17.9");
    let said = edge.refused("latest");
    assert!(
        said.contains("written by MicroShift 4.17, but the backup was taken on MicroShift 4.18"),
        "{said}"
    );
    edge.is_version("4.18.3");

    // An unused etcd unit, as installed by a package.
    let unused = "[Service]\nExecStart=/programs/etcd --data-dir=/var/lib/etcd\n";
    edge.machine
        .write("/etc/systemd/system/etcd.service", unused.as_bytes());
    // Kill the restore midway, then resume it.
    let killed = edge.machine.run(
        "LIFEBOAT_TEST_KILLED_AT_STEP=60 etcd-lifeboat cluster-restore --yes latest || exit $?",
    );
    assert_eq!(killed.status.code(), Some(134), "{}", told(&killed));
    let said = edge.ok("etcd-lifeboat cluster-restore --resume");
    assert!(said.contains("wrote the full list of changes to"), "{said}");
    assert!(
        said.contains("kubectl delete node") && said.contains("csi-1") && !said.contains("csi-2"),
        "{said}"
    );
    assert!(edge.has("before-the-backup") && !edge.has("after-the-backup"));
    edge.ok("systemctl is-active microshift microshift-etcd.scope");
    edge.ok("etcd-lifeboat cluster-restore");

    // Undo the fencing.
    edge.ok("etcd-lifeboat cluster-restore --yes --stand-down");
    edge.ok("etcd-lifeboat cluster-restore --yes --rollback");
    edge.wait_until_healthy(&format!("{SIGNER}/ca.crt"), &client());
    assert!(edge.has("before-the-backup") && !edge.has("after-the-backup"));
}

#[test]
fn k3s_and_rke2_get_reset_commands_and_a_token_check() {
    for (kind, data_dir) in [
        (NodeTreeKind::K3s, "/var/lib/rancher/k3s"),
        (NodeTreeKind::Rke2, "/data/rke2"),
    ] {
        let Some(edge) = PlatformMachine::for_platform_kind(kind) else {
            return;
        };
        let token = format!("{data_dir}/server/token");
        edge.ok(&format!("printf 'K10c0ffee::server:secret\\n' > {token}"));
        // `printf secret | sha256sum`
        let put = edge.etcdctl_with(
            "/pki/ca.crt",
            "/pki/client",
            "put /bootstrap/2bb80d537b1d x",
        );
        assert!(put.status.success(), "{}", told(&put));
        edge.ok(&format!(
            "etcd-lifeboat cluster-backup --backup-dir {BACKUPS}"
        ));
        let said = edge.refused("latest");
        assert!(
            said.contains("has quorum, so no restore is needed. No changes were made"),
            "{said}"
        );
        edge.ok("systemctl stop its-etcd");
        let said = edge.refused("latest");
        for expected in [
            "No changes were made",
            "(revision 2).",
            "is at revision 2 and is no newer than the backup",
            "matches the backup",
            " --cluster-reset --cluster-reset-restore-path=\"${raised:?}\" --etcd-s3=false",
            "https://10.0.0.5:",
        ] {
            assert!(said.contains(expected), "{expected}: {said}");
        }
        let raised = said.split_once("raised=").unwrap().1;
        let raised = raised.lines().next().unwrap();
        let status = edge.ok(&format!(
            "raised={raised} && etcdutl snapshot status \"$raised\" -w json"
        ));
        assert!(status.contains("\"revision\":1000000"), "{status}");
        let said = edge.refused("latest --to-revision 2");
        let raised = said.lines().find(|line| line.contains("raised=")).unwrap();
        edge.ok(&format!(
            "rm /root/snapshot-* && {raised} && etcdutl snapshot status \"$raised\""
        ));

        edge.ok(&format!("printf other > {token}"));
        let said = edge.refused("latest");
        assert!(said.contains("does not match the backup"), "{said}");
        edge.ok(&format!("rm {token}"));
        let said = edge.refused("");
        assert!(
            said.contains("Cannot read the cluster token from"),
            "{said}"
        );
        // The data on disk is newer than the backup.
        edge.ok("systemctl start its-etcd");
        edge.wait_until_healthy("/pki/ca.crt", "/pki/client");
        let put = edge.etcdctl_with("/pki/ca.crt", "/pki/client", "put newer x");
        assert!(put.status.success(), "{}", told(&put));
        edge.ok("systemctl stop its-etcd");
        let said = edge.refused("");
        assert!(
            said.contains("and is newer than the backup") && said.contains(" --cluster-reset\n"),
            "{said}"
        );
        // `recover` relays the same steps, and changes nothing.
        let files = format!("find /etc {data_dir} -type f -exec sha256sum {{}} + | sort");
        let before = edge.ok(&files);
        let relayed = edge
            .machine
            .run("etcd-lifeboat recover local --yes --continue");
        assert_eq!(relayed.status.code(), Some(1), "{}", told(&relayed));
        assert!(
            told(&relayed).contains(" --cluster-reset\n"),
            "{}",
            told(&relayed)
        );
        assert_eq!(edge.ok(&files), before);
        let name = edge.ok(&format!("ls {BACKUPS}"));
        let said = edge.refused(name.trim());
        assert!(said.contains("--cluster-reset-restore-path="), "{said}");
        if kind == NodeTreeKind::K3s {
            // Only the systemd unit remains.
            edge.ok(&format!("rm -rf {data_dir}/server"));
            let said = edge.refused("");
            assert!(said.contains("this node runs k3s"), "{said}");
        }
    }
}

#[test]
fn openshift_gets_its_restore_script_unless_pacemaker_is_used() {
    let Some(edge) = PlatformMachine::for_platform_kind(NodeTreeKind::OpenShift) else {
        return;
    };
    let put = edge.etcdctl_with("/pki/ca.crt", "/pki/client", "put a b");
    assert!(put.status.success(), "{}", told(&put));
    edge.ok(&format!(
        "etcd-lifeboat cluster-backup --backup-dir {BACKUPS}"
    ));
    let name = edge.ok(&format!("ls {BACKUPS}"));
    let name = name.trim();
    let command = format!("etcd-lifeboat restore {BACKUPS}/{name} --replaces-cluster");
    // With quorum, the newest backup has the same bad data as the cluster.
    let said = edge.refused("latest");
    assert!(
        said.contains("BACKUP-NAME") && !said.contains(&command),
        "{said}"
    );
    assert!(edge.refused(name).contains(&command));
    edge.ok("etcd-lifeboat cluster-restore");
    edge.ok("systemctl stop its-etcd");
    let said = edge.refused("latest");
    assert!(said.contains(&command), "{said}");
    // The scripts of 4.18 to 4.20 wait for all containers named `etcd-backup-server` to exit, but
    // ours keeps running.
    let script = "#!/bin/bash\nnames=(\"etcd\" \"etcd-backup-server\")\nfor name in \"${names[@]}\"; do while [[ -n $(crictl ps $name) ]]; do sleep 1; done; done\necho ended $1\n";
    let crictl = "#!/bin/bash\n[[ $2 != etcd-backup-server ]] || echo runs\n";
    edge.machine.write("/root/script", script.as_bytes());
    edge.machine.write("/root/crictl", crictl.as_bytes());
    edge.ok("cd /usr/local/bin && mount -t tmpfs none . && cd . && install /root/crictl /usr/local/bin/ && for name in cluster-restore quorum-restore; do install /root/script /usr/local/bin/$name.sh; done");
    let said = edge.refused("latest");
    let mut lines = said.lines().map(str::trim);
    let printed = lines.find(|line| line.contains("cluster-restore.sh"));
    let printed = printed.expect("the script").as_bytes();
    edge.machine.write("/root/printed", printed);
    let run = edge.ok("PATH=$PATH:/usr/local/bin timeout 20 bash /root/printed");
    let prepare = said.lines().map(str::trim).filter(|line| {
        ["install -d", "etcd-lifeboat restore", "cp "]
            .iter()
            .any(|start| line.starts_with(start))
    });
    edge.ok(&prepare.collect::<Vec<_>>().join(" && "));
    let dir = run.trim().strip_prefix("ended ").unwrap();
    edge.ok(&format!(
        "etcdutl snapshot status {dir}/snapshot*.db && ls {dir}/static_kuberesources_*.tar.gz"
    ));
    // A second attempt cannot pick up these files, and an unavailable point gets no steps.
    assert!(!edge.refused("latest").contains(dir));
    assert!(
        !edge
            .refused("latest --to 1h")
            .contains("cluster-restore.sh")
    );
    // Simulate the state after the first step.
    edge.ok("mv /etc/kubernetes/manifests/etcd-pod.yaml /root/ && rm /usr/local/bin/*.sh");
    assert!(edge.refused("latest").contains(&command));
    // A corrupt backup does not hide the steps.
    edge.ok(&format!(
        "dd if=/dev/zero of={BACKUPS}/{name}/snapshot_{name}.db bs=8192 count=1 conv=notrunc"
    ));
    let said = edge.refused("--newest");
    assert!(
        said.contains("cluster-restore.sh") && !said.contains(&command),
        "{said}"
    );
    edge.machine.write("/etc/corosync/corosync.conf", b"");
    let said = edge.refused("latest");
    assert!(
        said.contains("Pacemaker") && !said.contains(&command),
        "{said}"
    );
}

//! Provides a machine on which systemd runs a single etcd member.

use crate::support::node::{told, wait_until};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_client::BlockingEtcdClient;
use test_support::private_network::PrivateNetwork;
use test_support::requirement::skip;
use test_support::scratch_dir::TestDir;
use test_support::systemd_machine::{SystemdMachine, install_program};

pub(crate) const DB: &str = "/var/lib/etcd/member/snap/db";
pub(crate) const WAL: &str = "/var/lib/etcd/member/wal/0000000000000000-0000000000000000.wal";
pub(crate) const BACKUPS: &str = "/var/lib/etcd-auto-backup";
pub(crate) const BACK_UP: &str =
    "etcd-lifeboat cluster-backup --backup-dir /var/lib/etcd-auto-backup --min-free 1";
/// Flags that make etcd commit its database only for a snapshot, so later changes are only in the
/// WAL.
pub(crate) const LAZY_DATABASE: &str = "--backend-batch-interval=1h --backend-batch-limit=1000000";
const ENDPOINT: &str = "http://127.0.0.1:2379";
/// Names another binary to test, such as that of a release.
pub(crate) const OTHER_PROGRAM: &str = "LIFEBOAT_TEST_OTHER_PROGRAM";

/// The value of each key, and the revision of its last change.
pub(crate) type State = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

pub(crate) struct Machine {
    machine: SystemdMachine,
    programs: TestDir,
}

impl Machine {
    /// Starts the machine and etcd, and moves the calling thread into the machine's network
    /// namespace.
    pub(crate) fn start(binaries: &EtcdInstallation, flags: &str) -> Option<Machine> {
        let Some(network) = PrivateNetwork::create() else {
            skip("cannot create a network namespace: run as root");
            return None;
        };
        let programs = TestDir::create("lifeboat-programs-");
        let lifeboat = PathBuf::from(env!("CARGO_BIN_EXE_etcd-lifeboat"));
        for (program, name) in [
            (&binaries.etcd, "etcd"),
            (&binaries.etcdctl, "etcdctl"),
            (&lifeboat, "etcd-lifeboat"),
        ] {
            install_program(program, &programs.path().join(name));
        }
        network.enter();
        let mut machine = SystemdMachine::create(&Arc::new(network), programs.path(), &[])?;
        machine.power_on();
        let machine = Machine { machine, programs };
        machine.configure(flags);
        machine.ok("install -d -m 700 /var/lib/etcd");
        machine.start_etcd();
        Some(machine)
    }

    /// Installs the binary that [`OTHER_PROGRAM`] names, if it is set.
    pub(crate) fn install_other_program(&self) {
        if let Some(other) = std::env::var_os(OTHER_PROGRAM) {
            let place = self.programs.path().join("etcd-lifeboat");
            // It can be a hard link to the build.
            std::fs::remove_file(&place).unwrap();
            std::fs::copy(other, place).unwrap();
        }
    }

    pub(crate) fn configure(&self, flags: &str) {
        let unit = format!(
            "[Unit]\nDefaultDependencies=no\nStartLimitIntervalSec=0\n[Service]\nExecStart=/programs/etcd --name=m1 \
             --data-dir=/var/lib/etcd --initial-cluster=m1=http://127.0.0.1:2380 \
             --listen-client-urls={ENDPOINT} --advertise-client-urls={ENDPOINT} \
             --listen-peer-urls=http://127.0.0.1:2380 \
             --initial-advertise-peer-urls=http://127.0.0.1:2380 \
             --heartbeat-interval=20 --election-timeout=200 {flags}\n"
        );
        self.machine
            .write("/etc/systemd/system/etcd.service", unit.as_bytes());
        self.ok("systemctl daemon-reload");
    }

    pub(crate) fn start_etcd(&self) {
        self.ok("systemctl start etcd");
        wait_until("etcd", || {
            let (code, _) = self.run("etcdctl --command-timeout=1s get any");
            (code == Some(0)).then_some(())
        });
    }

    /// Ends a unit as a power failure would.
    pub(crate) fn kill(&self, unit: &str) {
        self.run(&format!(
            "systemctl kill --signal KILL {unit}; systemctl stop {unit}; systemctl reset-failed {unit}"
        ));
    }

    /// Starts a backup server that takes one backup and then only feeds the change log.
    /// Waits for that backup, so that it cannot contain later writes.
    pub(crate) fn start_server(&self) {
        let backups = || {
            self.run(&format!("ls {BACKUPS}/*/backup.json 2>/dev/null"))
                .1
                .lines()
                .count()
        };
        let before = backups();
        self.ok(
            "systemd-run --unit server --property DefaultDependencies=no /programs/etcd-lifeboat \
             backup-server --schedule '@every 8760h' --min-free 1 --listen 127.0.0.1:8080",
        );
        wait_until("the server's first backup", || {
            (backups() > before).then_some(())
        });
        wait_until("the change log", || {
            let (code, _) = self.run(&format!("ls {BACKUPS}/.changes/*.changes"));
            (code == Some(0)).then_some(())
        });
    }

    /// Waits until the change log has a revision. A restore asks the server to write it.
    pub(crate) fn wait_until_logged(&self, revision: i64) {
        let plan = format!("etcd-lifeboat restore latest --to-revision {revision} --plan");
        wait_until("a revision in the change log", || {
            (self.run(&plan).0 == Some(0)).then_some(())
        });
    }

    #[allow(clippy::unused_self)]
    pub(crate) fn client(&self) -> BlockingEtcdClient {
        BlockingEtcdClient::connect(ENDPOINT)
    }

    /// Where a path of the machine is on the host.
    pub(crate) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let relative = path.as_ref().strip_prefix("/").unwrap();
        self.machine.root().join(relative)
    }

    pub(crate) fn run(&self, script: &str) -> (Option<i32>, String) {
        let output = self.machine.run(script);
        (output.status.code(), told(&output))
    }

    pub(crate) fn ok(&self, script: &str) -> String {
        let (code, said) = self.run(script);
        assert_eq!(code, Some(0), "{script}: {said}");
        said
    }

    pub(crate) fn json(&self, script: &str) -> Value {
        let output = self.machine.run(script);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)))
    }

    pub(crate) fn diagnosis(&self) -> Value {
        self.json("etcd-lifeboat cluster-restore --output json")
    }

    /// Runs every command that the diagnosis proposes, and returns what they printed.
    pub(crate) fn follow_advice(&self) -> String {
        let diagnosis = self.diagnosis();
        let commands = diagnosis["next"].as_array().unwrap().iter();
        let said = commands.map(|command| match command.as_str().unwrap() {
            ours if ours.starts_with("etcd-lifeboat") => self.ok(&format!("{ours} --yes")),
            other => self.ok(other),
        });
        said.collect()
    }

    pub(crate) fn state(&self) -> State {
        let all = self.json("etcdctl get '' --prefix --write-out json");
        let bytes = |text: &Value| STANDARD.decode(text.as_str().unwrap_or_default()).unwrap();
        let keys = all["kvs"].as_array().into_iter().flatten().map(|one| {
            let revision = one["mod_revision"].as_i64().unwrap();
            (bytes(&one["key"]), (bytes(&one["value"]), revision))
        });
        keys.collect()
    }
}

//! Runs `cluster-restore` on machines that have lost their etcd data.
//!
//! Each machine has its own network, and sees the seed's files under their usual paths.

use super::site::Site;
use crate::support::node::told;
use crate::support::platform_node::own_network;
use std::path::Path;
use std::process::Output;
use test_support::node_trees::NodeTreeKind;
use test_support::pki::Pki;
use test_support::systemd_machine::SystemdMachine;

pub(super) struct Machine<'a> {
    site: &'a Site,
    machine: SystemdMachine,
}

impl<'a> Machine<'a> {
    /// Boots a node of a platform, or else one on which a systemd unit runs etcd.
    pub(super) fn boot(site: &'a Site, platform: Option<NodeTreeKind>) -> Option<Self> {
        let root = site.root();
        let mut machine = SystemdMachine::create(&own_network()?, Path::new(root), &[])?;
        machine.write("/etc/hosts", b"127.0.0.1 localhost\n");
        if let Some(platform) = platform {
            let pki = Pki::create(&machine.root());
            platform.lay_out(&machine.root(), "https://127.0.0.1:2379", &pki);
        } else {
            let unit = format!(
                "[Unit]\nDefaultDependencies=no\nStartLimitIntervalSec=0\n[Service]\n\
                 ExecStart=/programs/etcd --data-dir=/var/lib/etcd {}\n",
                site.ports.etcd_flags()
            );
            machine.write("/etc/systemd/system/etcd.service", unit.as_bytes());
        }
        machine.power_on();
        let machine = Machine { site, machine };
        machine.succeed(&format!("mkdir -p {root} && mount --bind /programs {root}"));
        Some(machine)
    }

    fn succeed(&self, script: &str) {
        let output = self.machine.run(script);
        assert!(output.status.success(), "{script}: {}", told(&output));
    }

    /// Restores the node, and copies the resulting member, if any, to `scratch/out`.
    pub(super) fn restore(&self, arguments: &str) -> Output {
        self.succeed("rm -rf /var/lib/etcd* && install -d -m 700 /var/lib/etcd");
        let output = self.machine.run(&format!("etcd-lifeboat {arguments}"));
        self.succeed(
            "systemctl stop etcd && if [ -e /var/lib/etcd/member ]; then \
             cp -a --sparse=always /var/lib/etcd /programs/scratch/out; fi",
        );
        output
    }

    /// Runs the printed steps that prepare a snapshot, and copies the file that the platform's tool
    /// would read to `scratch/out`. If steps were printed, the exit code is theirs.
    pub(super) fn follow_steps(&self, arguments: &str) -> Output {
        const PREPARATIONS: [&str; 4] = ["install ", "etcd-lifeboat restore ", "cp ", "raised="];
        let printed = self
            .machine
            .run(&format!("rm -rf /root/*; etcd-lifeboat {arguments}"));
        let (mut script, mut shown) = (String::from("set -eo pipefail\ncd /root\n"), String::new());
        for line in told(&printed).lines().map(str::trim) {
            shown += &format!("{line}\n");
            if let Some(snapshot) = snapshot_argument(line) {
                script += &format!("cp {snapshot} {}/scratch/out", self.site.root());
                let mut output = self.machine.run(&script);
                output.stdout.splice(..0, shown.bytes());
                return output;
            }
            if PREPARATIONS.iter().any(|start| line.starts_with(start)) {
                script += &format!("{line}\n");
            }
        }
        printed
    }
}

/// Returns a shell expression for the snapshot, if the line runs a platform's restore tool.
fn snapshot_argument(line: &str) -> Option<String> {
    if let Some((_, rest)) = line.split_once("--cluster-reset-restore-path=") {
        return rest.split(' ').next().map(Into::into);
    }
    let (_, dir) = line.split_once("/cluster-restore.sh ")?;
    Some(format!("{dir}/snapshot*.db"))
}

//! Runs a three-member cluster, and does to one member everything that changes its database file.

use crate::dice::Dice;
use anyhow::{Context, Result};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use test_support::etcd_binaries::{EtcdInstallation, EtcdMinorVersion};
use test_support::etcd_client::{Transaction, TxnOperation};
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};
use xtask::command::output;

/// Up to etcd 3.5, a leader always keeps 5,000 entries. It also sends up to 512 messages ahead.
const ENTRIES_FOR_SNAPSHOT: usize = 7000;
const CONNECTIONS: usize = 50;

pub(super) struct Cluster {
    members: [TestEtcd; 3],
    steps: u64,
}

fn options(binaries: &EtcdInstallation) -> TestEtcdOptions {
    let prefix = if binaries.version < EtcdMinorVersion(3, 6) {
        "experimental-"
    } else {
        ""
    };
    let flags = vec![
        "--backend-batch-interval=10ms".into(),
        "--snapshot-count=500".into(),
        "--logger=zap".into(),
        format!("--{prefix}compaction-batch-limit=200"),
    ];
    TestEtcdOptions {
        flags,
        ..TestEtcdOptions::default()
    }
}

impl Cluster {
    pub(super) fn start(binaries: &EtcdInstallation) -> Result<Self> {
        Self::of(TestEtcd::start_cluster(binaries, &options(binaries), 3))
    }

    fn of(members: Vec<TestEtcd>) -> Result<Self> {
        Ok(Cluster {
            members: members.try_into().ok().context("expected three members")?,
            steps: 0,
        })
    }

    /// Returns the member that is backed up.
    pub(super) fn target(&self) -> &TestEtcd {
        &self.members[0]
    }

    /// Returns a member that is never disrupted.
    pub(super) fn peer(&self) -> &TestEtcd {
        &self.members[1]
    }

    /// Waits a moment, disrupts the target, and returns what it did.
    pub(super) fn disrupt(&mut self, dice: &mut Dice) -> &'static str {
        std::thread::sleep(Duration::from_millis(dice.below(1500)));
        self.steps += 1;
        let [target, peer, _] = &mut self.members;
        let client = peer.client();
        client.try_grant_lease(0, 2);
        if self.steps % 60 == 10 {
            target.signal("-STOP");
            append_entries(peer);
            target.signal("-CONT");
            return "long pause";
        }
        let choice = dice.below(20);
        if choice < 4 {
            target.etcdctl(&["defrag"]);
            return "defragmentation";
        }
        let revision = client.member_id_and_revision().1 - dice.below(10).cast_signed();
        peer.etcdctl(&["compact", &revision.to_string()]);
        if choice > 4 {
            return "compaction";
        }
        target.crash();
        target.restart(&peer.binaries);
        "compaction and kill"
    }

    pub(super) fn leader_snapshots(&self) -> Result<usize> {
        let log = std::fs::read_to_string(self.target().dir().join("log"))?;
        Ok(log.matches(r#""applied snapshot""#).count())
    }

    pub(super) fn restore_with_bump(self, program: &Path) -> Result<Self> {
        let (snapshot, binaries) = (
            self.peer().snapshot("restored.db", &[]),
            &self.peer().binaries,
        );
        let members = [(); 3].map(|()| PreparedMember::with(binaries, &options(binaries)));
        let cluster = members
            .each_ref()
            .map(|member| format!("{}={}", member.name(), member.peer_url()))
            .join(",");
        for member in &members {
            let mut restore = Command::new(program);
            restore
                .arg("restore")
                .arg(&snapshot)
                .arg("--data-dir")
                .arg(member.data_dir());
            restore.args([
                "--name",
                member.name(),
                "--initial-advertise-peer-urls",
                member.peer_url(),
            ]);
            output(restore.args([
                "--initial-cluster",
                &cluster,
                "--initial-cluster-token=restored",
                "--bump-revision=1000",
                "--mark-compacted",
            ]))?;
        }
        Self::of(PreparedMember::start(members.into()))
    }
}

/// Appends so many Raft entries that a paused member needs a snapshot. They change no key.
fn append_entries(peer: &TestEtcd) {
    let success = vec![TxnOperation::DeleteRange(b"none".into(), Vec::new())];
    let transaction = &Transaction {
        success,
        ..Transaction::default()
    };
    std::thread::scope(|scope| {
        for client in (0..CONNECTIONS).map(|_| peer.client()) {
            scope.spawn(move || {
                for _ in 0..ENTRIES_FOR_SNAPSHOT / CONNECTIONS {
                    client.try_transact(transaction.clone());
                }
            });
        }
    });
}

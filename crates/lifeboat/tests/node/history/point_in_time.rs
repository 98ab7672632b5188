//! Tests that point-in-time restores match the state that a real etcd had at the same revision.

use crate::support::node;
use crate::support::node::restore::{hash_kv, read_log, refused, start_restored};
use crate::support::node::{lifeboat, text, told};
use etcd_file::bolt::BoltFile;
use etcd_file::check::{DatabaseFileKind, check};
use etcd_file::mvcc::hash_kv as offline_hash_kv;
use etcd_file::{LengthLimitedFile, ScratchStorage};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use serde_json::Value;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdInstallation, VERSIONS, require, require_default};
use test_support::etcd_client::{BlockingEtcdClient, Transaction, TxnOperation};
use test_support::etcd_server::TestEtcd;

/// A seeded xorshift generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % limit
    }
}

/// The state of etcd at a revision.
struct ExpectedState {
    revision: i64,
    /// Each key with its value, its revisions, its version and its lease.
    keys: Value,
    /// HashKV, if history was compacted up to this revision.
    hash: Option<u64>,
}

/// All keys, as `etcdctl` shows them.
fn keys(server: &TestEtcd) -> (i64, Value) {
    let all = server.etcdctl_ok(&["get", "", "--prefix", "-w", "json"]);
    let mut all: Value = serde_json::from_str(&all).unwrap();
    let revision = all["header"]["revision"].as_i64().unwrap();
    (revision, all["kvs"].take())
}

/// A cluster with a random history. Its change log is in a repository without backups.
struct Cluster {
    server: TestEtcd,
    client: BlockingEtcdClient,
    dir: TempDir,
    random: Random,
    leases: Vec<i64>,
    /// The revision and path of each snapshot.
    snapshots: Vec<(i64, PathBuf)>,
    then: Vec<ExpectedState>,
}

impl Cluster {
    fn start(binaries: &EtcdInstallation, seed: u64) -> Cluster {
        let server = TestEtcd::start(binaries);
        Cluster {
            client: server.client(),
            server,
            dir: TempDir::new().unwrap(),
            random: Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
            leases: vec![0],
            snapshots: Vec::new(),
            then: Vec::new(),
        }
    }

    fn repository(&self) -> PathBuf {
        let path = self.dir.path().join("backups");
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    fn key(&mut self) -> Vec<u8> {
        let types = ["pods", "events", "secrets"];
        let of_type = types[self.random.below(3) as usize];
        format!("/registry/{of_type}/{:02}", self.random.below(12)).into_bytes()
    }

    fn put(&mut self) -> TxnOperation {
        let lease = self.leases[self.random.below(self.leases.len() as u64) as usize];
        let len = [3, 300, 9000][self.random.below(3) as usize];
        let value = vec![self.random.below(256) as u8; len];
        TxnOperation::Put(self.key(), value, lease)
    }

    fn change(&mut self) {
        let changes = match self.random.below(12) {
            0 => {
                let id = 1000 + self.random.below(1 << 40) as i64;
                self.client.grant_lease(id, 3600 + id % 100);
                self.leases.push(id);
                vec![self.put()]
            }
            1 if self.leases.len() > 1 => {
                let index = 1 + self.random.below(self.leases.len() as u64 - 1) as usize;
                let lease = self.leases.remove(index);
                self.client.revoke_lease(lease);
                return;
            }
            2 | 3 => {
                let (from, to) = (self.key(), self.key());
                vec![
                    TxnOperation::DeleteRange(from.clone().min(to.clone()), from.max(to)),
                    self.put(),
                ]
            }
            4 => {
                let key = self.key();
                vec![TxnOperation::DeleteRange(
                    key.clone(),
                    [&key[..], b"\0"].concat(),
                )]
            }
            _ => (0..=self.random.below(3)).map(|_| self.put()).collect(),
        };
        // etcd refuses a transaction that changes a key twice.
        self.client.try_transact(Transaction {
            success: changes,
            ..Transaction::default()
        });
    }

    fn remember(&mut self, hash: Option<u64>) {
        let (revision, keys) = keys(&self.server);
        self.then.push(ExpectedState {
            revision,
            keys,
            hash,
        });
    }

    /// Makes random changes and records them in the change log.
    fn go_on(&mut self, minutes: i64) {
        for _ in 0..5 + self.random.below(30) {
            self.change();
            if self.random.below(12) == 0 {
                self.remember(None);
            }
        }
        let name = format!("{minutes}.db");
        let snapshot = self.server.snapshot(&name, &[]);
        read_log(&self.repository(), &snapshot, minutes);
        let revision = self.client.member_id_and_revision().1;
        self.snapshots.push((revision, snapshot));
        if self.random.below(2) == 0 {
            self.client.compact(revision);
            // For an explicit revision, etcd would return a cached hash from before the compaction.
            let hash = hash_kv(&self.server, 0);
            self.remember(Some(hash));
        }
    }

    /// Restores `revision` to a snapshot file, starting from a random earlier snapshot.
    fn snapshot_of(&mut self, revision: i64) -> Option<PathBuf> {
        let before = self.snapshots.iter().filter(|(own, _)| *own <= revision);
        let before: Vec<_> = before.cloned().collect();
        let (_, base) = &before.get(self.random.below(before.len().max(1) as u64) as usize)?;
        let out = self.dir.path().join(format!("{revision}.db"));
        let _ = std::fs::remove_file(&out);
        let output = lifeboat(&[
            "restore",
            text(base),
            "--backup-path",
            text(&self.repository()),
            "--to-revision",
            &revision.to_string(),
            "--to-snapshot",
            text(&out),
        ]);
        assert!(output.status.success(), "{}", told(&output));
        Some(out)
    }
}

/// HashKV of a snapshot at its end, computed from its file.
fn hash_of_file(snapshot: &Path, revision: i64) -> u64 {
    let file = std::fs::read(snapshot).unwrap();
    let data = LengthLimitedFile::new(&file, file.len() as u64 - 32);
    let scratch = || -> std::io::Result<Box<dyn ScratchStorage>> { Ok(Box::new(Vec::<u8>::new())) };
    let go_on = &mut |_| ControlFlow::Continue(());
    let checked = check(&data, DatabaseFileKind::Snapshot, &scratch, go_on).unwrap();
    let summary = checked.summary.unwrap();
    assert_eq!(summary.current_revision, revision);
    let bolt = BoltFile::open(&data).unwrap();
    u64::from(offline_hash_kv(&bolt, &summary, revision, go_on).unwrap())
}

/// Starts etcd from a snapshot, compares every key, and checks that later writes behave the same.
fn assert_same(binaries: &EtcdInstallation, snapshot: &Path, then: &ExpectedState) {
    let (server, _) = start_restored(binaries, text(snapshot), &[]);
    let (revision, found) = keys(&server);
    assert_eq!((revision, &found), (then.revision, &then.keys));
    let before = found.as_array().map_or(&[][..], Vec::as_slice);
    // A key whose lease is missing would crash etcd here.
    let client = server.client();
    for key in before {
        let key = base64(key["key"].as_str().unwrap());
        client.transact([TxnOperation::PutKeepingLease(key, b"new".to_vec())]);
    }
    let (_, after) = keys(&server);
    for (before, after) in before.iter().zip(after.as_array().into_iter().flatten()) {
        let version = |key: &Value| key["version"].as_i64().unwrap();
        assert_eq!(version(after), version(before) + 1, "{before} {after}");
        for field in ["create_revision", "lease"] {
            assert_eq!(after[field], before[field], "{field}");
        }
    }
}

fn base64(text: &str) -> Vec<u8> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut bits = 0u32;
    let mut bytes = Vec::new();
    let digits = text.bytes().filter(|byte| *byte != b'=');
    for (index, digit) in digits.enumerate() {
        let value = DIGITS.iter().position(|one| *one == digit).unwrap();
        bits = bits << 6 | value as u32;
        if index % 4 != 0 {
            bytes.push((bits >> (6 - 2 * (index % 4))) as u8);
        }
    }
    bytes
}

/// Returns how many revisions were compared by hash and how many by keys.
fn compare_random_history(binaries: &EtcdInstallation, seed: u64) -> [usize; 2] {
    println!("etcd {}, seed {seed}", binaries.version);
    let mut cluster = Cluster::start(binaries, seed);
    for round in 0..4 + cluster.random.below(5) as i64 {
        cluster.go_on(round * 5);
    }
    let mut compared = [0, 0];
    let newest = cluster.snapshots.last().unwrap().0;
    let then = std::mem::take(&mut cluster.then);
    let started = cluster.random.below(then.len().max(1) as u64) as usize;
    for (index, then) in then
        .iter()
        .enumerate()
        .filter(|(_, then)| then.revision <= newest)
    {
        let Some(snapshot) = cluster.snapshot_of(then.revision) else {
            continue;
        };
        if let Some(hash) = then.hash {
            assert_eq!(
                hash_of_file(&snapshot, then.revision),
                hash,
                "{}",
                then.revision
            );
            compared[0] += 1;
        }
        if index == started {
            assert_same(binaries, &snapshot, then);
            compared[1] += 1;
        }
        std::fs::remove_file(snapshot).unwrap();
    }
    compared
}

#[test]
fn restored_revision_matches_what_etcd_had() {
    let Some(binaries) = require_default() else {
        return;
    };
    let compared: Vec<_> = (1..=2)
        .map(|seed| compare_random_history(&binaries, seed))
        .collect();
    assert!(
        compared.iter().all(|[hashes, _]| *hashes > 0),
        "{compared:?}"
    );
    assert!(compared.iter().any(|[_, keys]| *keys > 0), "{compared:?}");
}

#[test]
#[ignore = "takes about ten minutes: 200 histories, a quarter per etcd version"]
fn two_hundred_random_histories_are_restored_with_each_version_of_etcd() {
    std::thread::scope(|scope| {
        for (first, version) in (100..).zip(VERSIONS) {
            scope.spawn(move || {
                let Some(binaries) = require(version) else {
                    return;
                };
                let mut compared = [0, 0];
                for seed in (first..300).step_by(VERSIONS.len()) {
                    let [hashes, keys] = compare_random_history(&binaries, seed);
                    compared = [compared[0] + hashes, compared[1] + keys];
                }
                let [hashes, keys] = compared;
                println!(
                    "etcd {version}: {hashes} moments compared by their hash, {keys} by all keys"
                );
            });
        }
    });
}

#[test]
fn a_log_that_does_not_lead_there_is_refused_with_the_reason() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut cluster = Cluster::start(&binaries, 7);
    for round in 0..4 {
        cluster.go_on(round * 5);
    }
    let repository = cluster.repository();
    let [(_, base), _, (third, _), (last, _)] = &cluster.snapshots[..] else {
        panic!("four snapshots")
    };
    let (third, last) = (*third, *last);
    let dir = TempDir::new().unwrap();
    let refused_to = |revision: i64, snapshot: &Path, repository: &Path| {
        let (code, told) = refused(&[
            text(snapshot),
            "--to-revision",
            &revision.to_string(),
            "--backup-path",
            text(repository),
            "--data-dir",
            text(&dir.path().join("etcd")),
        ]);
        assert_eq!(code, 1, "{told}");
        assert!(!dir.path().join("etcd").exists());
        told
    };
    let told = refused_to(last + 1, base, &repository);
    assert!(told.contains(&format!("--at-revision {last}")), "{told}");

    // Another cluster, with as many changes.
    let mut other = Cluster::start(&binaries, 8);
    while other
        .snapshots
        .last()
        .is_none_or(|(newest, _)| *newest < last)
    {
        other.go_on(other.snapshots.len() as i64);
    }
    let told = refused_to(last, base, &other.repository());
    assert!(told.contains("it is outside the recovery window"), "{told}");

    // A corrupt, truncated or removed segment counts as missing.
    let stored = ChangeLog::for_repository(&Repository::open(&repository).unwrap()).list_segments();
    let segment = repository
        .join(".changes")
        .join(stored.unwrap()[2].name.to_string());
    let whole = std::fs::read(&segment).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 3] ^= 1;
    for damaged in [flipped, whole[..whole.len() / 2].to_vec()] {
        std::fs::write(&segment, damaged).unwrap();
        refused_to(third, base, &repository);
    }
    std::fs::remove_file(&segment).unwrap();
    let told = refused_to(third, base, &repository);
    assert!(told.contains("--at-revision"), "{told}");
    std::fs::remove_dir_all(repository.join(".changes")).unwrap();
    refused_to(third, base, &repository);
}

#[test]
#[ignore = "takes a minute or two: 20,000 changes of 10 kB"]
fn many_long_changes_are_restored_in_little_memory() {
    const CHANGES: u64 = 20_000;
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let client = server.client();
    let dir = TempDir::new().unwrap();
    client.put(b"first", b"");
    let base = server.snapshot("base.db", &[]);
    read_log(dir.path(), &base, 0);
    let mut random = Random(7);
    for part in 0..2 {
        let changes = (0..CHANGES / 2).map(|number| {
            let mut value = Vec::with_capacity(10_000);
            while value.len() < 10_000 {
                value.extend(random.below(1 << 50).to_le_bytes());
            }
            let key = format!("/registry/pods/{part}-{number}");
            vec![TxnOperation::Put(key.into_bytes(), value, 0)]
        });
        client.transact_many(changes);
        let snapshot = server.snapshot("later.db", &[]);
        read_log(dir.path(), &snapshot, 5 * (part + 1));
    }
    let revision = client.member_id_and_revision().1;
    let out = dir.path().join("out.db");
    let to = revision.to_string();
    let flags = [
        "restore",
        text(&base),
        "--to-revision",
        &to,
        "--backup-path",
    ];
    let flags = [&flags[..], &[text(dir.path()), "--to-snapshot", text(&out)]].concat();
    let start = Instant::now();
    let mut child = node::command(&flags).spawn().unwrap();
    let mut peak_kib = 0;
    while child.try_wait().unwrap().is_none() {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id()));
        let status = status.unwrap_or_default();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let peak = peak.and_then(|peak| peak.split_whitespace().next()?.parse().ok());
        peak_kib = peak.unwrap_or(peak_kib);
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(child.wait().unwrap().success());
    let bytes = out.metadata().unwrap().len();
    println!(
        "{bytes} bytes in {:?}, {peak_kib} KiB of memory",
        start.elapsed()
    );
    assert!(bytes > CHANGES * 10_000);
    assert!((1..64 << 10).contains(&peak_kib), "{peak_kib} KiB");
}

//! Tests that a log fed by a watch matches one fed by snapshots of the same member, and that it
//! handles reconnects, bursts and a lost quorum.

use crate::change_log::fixture::{log_in, observed_in};
use backup::ChangeFeedSettings;
use backup::change_feed::follower::{ChangeFeedConnection, ChangeFeedFollower};
use change_log::{LogRecordKind, SegmentHeader};
use disk::DiskWatchdog;
use disk::progress::{NoopMonitor, ProgressMonitor, SharedMonitor};
use etcd_client::ConnectionConfig;
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use repository::change_log::{ChangeLog, ChangeLogError, ChangeLogEvent, SnapshotClusterAndTime};
use repository::directory::Repository;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::etcd_binaries::{VERSIONS, require, require_default};
use test_support::etcd_client::{BlockingEtcdClient, TxnOperation};
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use tokio::runtime::Runtime;

/// A log that follows a server.
struct WatchedLog {
    dir: TempDir,
    log: ChangeLog,
    events: Arc<Mutex<Vec<ChangeLogEvent>>>,
    runtime: Runtime,
    endpoint: String,
}

impl WatchedLog {
    fn new(server: &TestEtcd) -> Self {
        let dir = TempDir::new().unwrap();
        let (log, events) = observed_in(dir.path());
        WatchedLog {
            dir,
            log,
            events,
            runtime: Runtime::new().unwrap(),
            endpoint: server.endpoint.clone(),
        }
    }

    fn log(&self) -> ChangeLog {
        self.log.clone()
    }

    async fn connect(&self) -> ChangeFeedConnection {
        let settings = ChangeFeedSettings {
            connection: ConnectionConfig {
                endpoint: self.endpoint.clone(),
                ..ConnectionConfig::default()
            },
            reserve_bytes: Some(1),
            data_dir: None,
        };
        let disk = DiskWatchdog::default();
        let connected = ChangeFeedConnection::new(self.log(), settings, Timestamp::now, &disk);
        connected.await.unwrap()
    }

    fn catch_up(&self) -> ChangeFeedFollower {
        self.catch_up_with(&(Arc::new(NoopMonitor) as SharedMonitor))
    }

    fn catch_up_with(&self, monitor: &SharedMonitor) -> ChangeFeedFollower {
        let repository = Repository::open(self.dir.path()).unwrap();
        let caught_up = async { self.connect().await.catch_up(&repository, monitor).await };
        self.runtime.block_on(caught_up).unwrap().0
    }

    fn replay(&self) -> Result<ChangeFeedFollower, ChangeLogError> {
        self.runtime.block_on(async {
            let mut follower = self.connect().await.replay().await?;
            follower.sync(true).await?;
            Ok(follower)
        })
    }

    fn flush(&self, follower: &mut ChangeFeedFollower) {
        // On a loaded machine, the quorum check can time out.
        wait_until(|| match self.runtime.block_on(follower.sync(true)) {
            Err(error) if error.is_stalled_member() => false,
            synced => synced.map(|_| true).unwrap(),
        });
        self.runtime.block_on(follower.flush()).unwrap();
    }
}

type Records = Vec<(Vec<u8>, Revision, LogRecordKind, Vec<u8>)>;

fn segments(log: &ChangeLog) -> Vec<(SegmentHeader, Records)> {
    let read = |name| {
        let segment = log.segment(&name).unwrap();
        let mut records = segment.records(b"").unwrap();
        let mut all = Vec::new();
        while let Some(one) = records.current() {
            all.push((one.key.into(), one.revision, one.kind, one.stored.into()));
            records.advance().unwrap();
        }
        (segment.head().clone(), all)
    };
    let stored = log.list_segments().unwrap();
    stored.into_iter().map(|one| read(one.name)).collect()
}

/// Random transactions, range deletions and leases on a few keys.
struct Workload {
    state: u64,
    leases: Vec<i64>,
    granted: i64,
}

impl Workload {
    fn below(&mut self, limit: u64) -> u64 {
        // Marsaglia's xorshift.
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state % limit
    }

    fn step(&mut self, client: &BlockingEtcdClient) {
        let key = |number: u64| format!("/registry/pods/{:02}", number % 30).into_bytes();
        let first = self.below(30);
        match self.below(10) {
            0 => {
                self.granted += 1;
                client.grant_lease(self.granted, 3600 + self.granted);
                self.leases.push(self.granted);
            }
            1 if self.leases.len() > 3 => client.revoke_lease(self.leases.remove(1)),
            2 => client.delete(&key(first.min(24)), &key(first.min(24) + 5)),
            _ => {}
        }
        let changes: Vec<_> = (0..=self.below(4))
            .map(|index| {
                let key = key(first + 7 * index);
                if index > 0 && self.below(4) == 0 {
                    return TxnOperation::DeleteRange(key, Vec::new());
                }
                let value = vec![self.below(256) as u8; self.below(3) as usize * 150];
                let lease = self.below(self.leases.len() as u64) as usize;
                TxnOperation::Put(key, value, self.leases[lease])
            })
            .collect();
        client.transact(changes);
    }
}

#[test]
fn a_watch_and_snapshots_produce_identical_segments() {
    if require_default().is_none() {
        return;
    }
    for (binaries, seed) in VERSIONS.into_iter().filter_map(require).zip(1..) {
        let server = TestEtcd::start(&binaries);
        let client = server.client();
        let watched = WatchedLog::new(&server);
        let dir = TempDir::new().unwrap();
        let expected = log_in(dir.path());
        let mut follower = watched.catch_up();
        let mut workload = Workload {
            state: 0x9e37_79b9_7f4a_7c15 ^ seed,
            leases: vec![0],
            granted: 0,
        };
        let mut compacted = 0;
        for round in 0..9 {
            // Every third round is missed by the watch, and replayed after a reconnect.
            let is_connected = round % 3 != 2;
            if !is_connected {
                drop(follower);
                (0..12).for_each(|_| workload.step(&client));
                follower = watched.replay().unwrap();
            }
            (0..12).for_each(|_| workload.step(&client));
            watched.flush(&mut follower);
            let snapshot = std::fs::read(server.snapshot(&format!("{round}.db"), &[])).unwrap();
            let name = watched.log().list_segments().unwrap().pop().unwrap().name;
            let reading = SnapshotClusterAndTime {
                cluster_id: name.incarnation.cluster_id,
                at: Timestamp::now(),
            };
            let writer = expected.writer(Some(1), reading.at, Arc::new(NoopMonitor));
            let writer = writer.unwrap();
            writer
                .publish(writer.stage(&snapshot, &reading).unwrap())
                .unwrap();
            // Like the API server, compact up to the previous round.
            if compacted > 0 {
                client.compact(compacted);
            }
            compacted = name.to.main();
        }
        let (found, expected) = (segments(&watched.log()), segments(&expected));
        assert_eq!((found.len(), expected.len()), (9, 9));
        for ((mut head, records), (expected_head, expected_records)) in
            found.into_iter().zip(expected)
        {
            let context = format!("etcd {}, revision {}", binaries.version, head.to);
            assert_eq!(records, expected_records, "{context}");
            assert_eq!(head.without_base, 0, "{context}");
            for (lease, ttl_s) in &head.leases {
                assert_eq!(*ttl_s, 3600 + lease, "{context}");
            }
            // The watch has more marks, and may know leases that were revoked before the snapshot.
            head.marks.clone_from(&expected_head.marks);
            let is_kept = |lease: &i64| {
                expected_head.leases.contains_key(lease) || workload.leases.contains(lease)
            };
            head.leases.retain(|lease, _| is_kept(lease));
            // etcd advances its applied index just after it has answered the client.
            let lag = expected_head.progress.index - head.progress.index;
            assert!(lag <= 1, "{context}: {lag}");
            head.progress.index += lag;
            assert_eq!(head, expected_head, "{context}");
        }
    }
}

#[test]
fn a_reconnect_verifies_that_the_history_continues() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    let watched = WatchedLog::new(&server);
    let mut follower = watched.catch_up();
    let write = |server: &TestEtcd, value: &[u8], count| {
        let client = server.client();
        (0..count).map(|_| client.put(b"key", value)).max().unwrap()
    };
    write(&server, b"original", 5);
    watched.flush(&mut follower);
    server.crash();
    server.restart(&binaries);
    write(&server, b"original", 1);
    // The old watch has ended, even though its client can reach the member again.
    assert!(watched.runtime.block_on(follower.sync(true)).is_err());
    watched.flush(&mut watched.replay().unwrap());
    let before = segments(&watched.log());
    // The rebuilt cluster has the same ID, and passes through the same revisions.
    TestEtcd::rebuild_cluster(vec![&mut server]);
    for count in [3, 3, 3] {
        write(&server, b"rebuilt", count);
        let error = watched.replay().err().unwrap();
        assert!(error.requires_snapshot(), "{error}");
        assert_eq!(segments(&watched.log()), before);
    }
    drop(watched.catch_up());
    let (newest, _) = segments(&watched.log()).pop().unwrap();
    assert_eq!(
        (newest.incarnation, &newest.cluster_id),
        (2, &before[0].0.cluster_id)
    );
    // Changes that were compacted while there was no watch show as a gap.
    server.client().compact(write(&server, b"rebuilt", 3));
    assert!(watched.replay().err().unwrap().requires_snapshot());
    let mut follower = watched.catch_up();
    write(&server, b"rebuilt", 1);
    watched.flush(&mut follower);
    assert_eq!(watched.log().coverage().unwrap().unwrap().gaps, 1);
}

#[test]
fn a_burst_is_buffered_on_disk_while_the_log_is_busy() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let client = server.client();
    let watched = WatchedLog::new(&server);
    let mut follower = watched.catch_up();
    // Three times as much as the backlog may hold in memory, and nothing processes it meanwhile.
    let put = |number: u8| client.put(&[b'k', number % 16], &vec![number; 200 << 10]);
    let revision = (0..100).map(put).max().unwrap();
    watched.flush(&mut follower);
    let all = segments(&watched.log());
    assert!(all.iter().all(|(head, _)| head.without_base == 0));
    let records = all.into_iter().flat_map(|(_, records)| records);
    let mut revisions: Vec<_> = records.map(|(_, revision, ..)| revision.main).collect();
    revisions.sort_unstable();
    revisions.dedup();
    assert_eq!(revisions, Vec::from_iter(2..=revision));
}

/// Changes a key twice, more than a second apart, as soon as the snapshot has begun to arrive.
struct WritesDuringSnapshot {
    client: BlockingEtcdClient,
    revisions: OnceLock<[i64; 2]>,
}

impl ProgressMonitor for WritesDuringSnapshot {
    fn step(&self, _: &'static str, _: u64) {}

    fn advance(&self, bytes: u64) -> ControlFlow<()> {
        let put = |()| {
            std::thread::sleep(Duration::from_millis(1100));
            self.client.put(b"key", b"value")
        };
        if bytes > 0 {
            // The client cannot block on a thread of the follower's runtime.
            let write = || *self.revisions.get_or_init(|| [(); 2].map(put));
            std::thread::scope(|scope| scope.spawn(write).join().unwrap());
        }
        ControlFlow::Continue(())
    }
}

#[test]
fn changes_that_arrive_during_a_catch_up_keep_their_exact_time() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"first");
    let watched = WatchedLog::new(&server);
    let writes = Arc::new(WritesDuringSnapshot {
        client: server.client(),
        revisions: OnceLock::new(),
    });
    let mut follower = watched.catch_up_with(&(writes.clone() as SharedMonitor));
    watched.flush(&mut follower);
    let (history, _) = watched.log().history(None).unwrap();
    let revisions = writes.revisions.get().unwrap();
    let [first, second] =
        revisions.map(|revision| history.marks_around_revision(revision).second().unwrap());
    assert!(first < second, "{first} {second}");
}

fn wait_until(mut is_done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < Duration::from_secs(120), "timed out");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn lost_quorum_is_reported_and_lease_lookup_is_not_retried() {
    let Some(binaries) = require_default() else {
        return;
    };
    let members = TestEtcd::start_cluster(&binaries, &TestEtcdOptions::default(), 3);
    let (own, others) = members.split_first().unwrap();
    let watched = WatchedLog::new(own);
    let mut follower = watched.catch_up();
    let put_with_lease = |lease| {
        own.client().grant_lease(lease, 3600);
        let put = TxnOperation::Put(b"key".into(), b"value".into(), lease);
        own.client().transact([put])
    };
    let revision = put_with_lease(1);
    others.iter().for_each(|member| member.signal("-STOP"));
    let status = || own.etcdctl(&["endpoint", "status", "-w", "json"]).stdout;
    wait_until(|| String::from_utf8_lossy(&status()).contains("no leader"));
    // The follower has not noticed the loss yet, so it asks for the lease.
    let follow = follower.follow(Duration::from_secs(1));
    watched.runtime.block_on(follow).unwrap();
    let error = watched.runtime.block_on(follower.sync(true)).unwrap_err();
    assert!(matches!(error, ChangeLogError::NoQuorum), "{error}");
    watched.runtime.block_on(follower.flush()).unwrap();
    let (newest, _) = segments(&watched.log()).pop().unwrap();
    assert_eq!(newest.name().unwrap().to.last_complete_revision(), revision);

    others.iter().for_each(|member| member.signal("-CONT"));
    wait_until(|| own.client().try_put(b"elected", b"").is_some());
    put_with_lease(2);
    watched.flush(&mut follower);
    let events = watched.events.lock().unwrap();
    let is_unknown = |event| matches!(event, &ChangeLogEvent::LeasesUnknown { count: 1, .. });
    assert!(
        events.len() == 2 && events.iter().all(is_unknown),
        "{events:?}"
    );
}

//! Keeps the change log up to date from one long-lived watch on a member.
//!
//! Invariant: a change enters the log only if it directly follows the log's last change in the same
//! history. There are two ways to establish that for a new watch:
//!
//! - [`ChangeFeedConnection::replay`] starts the watch at the log's last revision, and requires etcd to
//!   deliver the same record again. This is limited to short interruptions, because etcd blocks
//!   writes while it loads a watcher's backlog.
//! - [`ChangeFeedConnection::catch_up`] starts the watch at the current revision, then compares a complete
//!   snapshot with the log. The watch buffers changes meanwhile, so nothing has to be replayed.
//!
//! However a follower ends, the log stays valid and one of the two methods can continue it.

use super::watch_buffer::{Backlog, MAX_REPLAYED_REVISIONS};
use crate::change_feed::snapshot_catch_up::CatchUpSnapshot;
use crate::settings::ChangeFeedSettings;
use change_log::{
    Checkpoint, IncarnationId, IngestStart, LastRecordChecksum, RaftProgress, WatchBatch,
    WatchContinuityCheck, WatchedChange,
};
use disk::DiskWatchdog;
use disk::progress::{NoopMonitor, SharedMonitor};
use etcd_client::watch::WatchError;
use etcd_client::{MemberClient, MemberError, MemberStatus};
use jiff::Timestamp;
use policy::metadata::BackupMetadata;
use policy::replacement::HexId;
use repository::change_log::ChangeLog;
use repository::change_log::ChangeLogError;
use repository::change_log::ChangeLogEvent;
use repository::change_log::append::ChangeLogEnd;
use repository::change_log::{ChangeLogWriter, IngestSummary, SnapshotClusterAndTime};
use repository::directory::Repository;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the watch may stay silent about a revision that the member has already applied.
const MAX_SILENCE: Duration = Duration::from_secs(5);
/// How long a change may wait in the backlog. The API server compacts revisions after five minutes,
/// so a log that cannot keep up must fall back to a snapshot before then.
const MAX_LAG: Duration = Duration::from_secs(120);
/// etcd counts a lease lookup that the leader does not answer as a failed request, even if it is
/// canceled (`leaseTimeToLive` in `server/etcdserver/v3_server.go`). Its alert fires if a
/// five-minute window has failures for five minutes, so failures must be further apart than that.
const LEASE_LOOKUP_PAUSE: Duration = Duration::from_secs(7 * 60);
/// How long closing waits for the member to receive the cancellation of the watch.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);
/// A backup run holds the lock briefly when it removes old segments to free space.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct ChangeFeedConnection {
    log: ChangeLog,
    settings: ChangeFeedSettings,
    member: MemberClient,
    status: MemberStatus,
    tail: Option<(IngestStart, LastRecordChecksum)>,
    now: fn() -> Timestamp,
    disk: DiskWatchdog,
}

impl ChangeFeedConnection {
    /// Reads the end of the log and connects to the member, which must not be a learner.
    pub async fn new(
        log: ChangeLog,
        settings: ChangeFeedSettings,
        now: fn() -> Timestamp,
        disk: &DiskWatchdog,
    ) -> Result<Self, ChangeLogError> {
        let (log_clone, reserve_bytes) = (log.clone(), settings.reserve_bytes);
        let read = move || {
            lock_writer(&log_clone, reserve_bytes, now(), Arc::new(NoopMonitor))?.resume_point()
        };
        let tail = disk.run("reading the change log", read).await??;
        let member = MemberClient::connect(&settings.connection).await?;
        let status = member.status().await?;
        // A learner rejects watches, and etcd would count each attempt as a failed request.
        if status.learner {
            return Err(ChangeLogError::Learner(status.member_id));
        }
        Ok(ChangeFeedConnection {
            log,
            settings,
            member,
            status,
            tail,
            now,
            disk: disk.clone(),
        })
    }

    pub fn db_bytes(&self) -> u64 {
        self.status.db_bytes
    }

    /// Continues the log with a watch that replays the missed changes. Fails if too many are
    /// missing; see [`ChangeLogError::requires_snapshot`].
    pub async fn replay(self) -> Result<ChangeFeedFollower, ChangeLogError> {
        let tail = self.tail;
        let tail = tail.filter(|(start, _)| start.incarnation.cluster_id == self.status.cluster_id);
        let (start, last) = tail.ok_or(ChangeLogError::NeedsSnapshot)?;
        let missed = self.status.revision.saturating_sub(last.revision);
        let is_partial = start.after.last_complete_revision() < last.revision;
        if is_partial || missed < 0 || missed.saturating_add(last.sub) >= MAX_REPLAYED_REVISIONS {
            return Err(ChangeLogError::NeedsSnapshot);
        }
        let backlog = self.watch(Some(last.revision)).await?;
        let continuity = WatchContinuityCheck::replaying(last, start.after);
        let end = Some((start.incarnation, start.after));
        let mut follower = self.into_follower(backlog, continuity, start, end);
        follower.assumed_restore = start.restore;
        Ok(follower)
    }

    /// Continues the log from a snapshot, which is stored in `repository` temporarily.
    pub async fn catch_up(
        mut self,
        repository: &Repository,
        monitor: &SharedMonitor,
    ) -> Result<(ChangeFeedFollower, IngestSummary), ChangeLogError> {
        let (db_bytes, disk) = (self.status.db_bytes, self.disk.clone());
        let download =
            CatchUpSnapshot::prepare(repository, &self.settings, db_bytes, &disk).await?;
        let backlog = self.watch(None).await?;
        self.status = self.member.status().await?;
        // Changes that arrive during the snapshot are processed late, but have exact times.
        let live_after = self
            .member
            .linearizable_revision_if_leader_known(&self.status)
            .await?;
        let (log, reserve_bytes, now) = (self.log.clone(), self.settings.reserve_bytes, self.now);
        let writer =
            move |monitor: &SharedMonitor| lock_writer(&log, reserve_bytes, now(), monitor.clone());
        let origin = SnapshotClusterAndTime {
            cluster_id: self.status.cluster_id,
            at: now(),
        };
        let outcome = download.read(&self.member, &self.log, origin, writer, monitor);
        let outcome = outcome.await?;
        let continuity = WatchContinuityCheck::after_snapshot(outcome.revision);
        let mut follower = self.into_follower(backlog, continuity, outcome.next, outcome.end);
        follower.live_after = live_after;
        Ok((follower, outcome.summary))
    }

    async fn watch(&self, start_revision: Option<i64>) -> Result<Backlog, ChangeLogError> {
        let watch = self.member.watch(start_revision).await?;
        Ok(Backlog::start(watch, self.log.dir(), &self.disk, self.now))
    }

    fn into_follower(
        self,
        backlog: Backlog,
        continuity: WatchContinuityCheck,
        start: IngestStart,
        end: ChangeLogEnd,
    ) -> ChangeFeedFollower {
        ChangeFeedFollower {
            connection: self,
            backlog,
            continuity,
            batch: WatchBatch::new(start),
            end,
            started_at: Instant::now(),
            live_after: None,
            assumed_restore: None,
            has_leader: true,
            failed_lease_lookup: None,
            is_disconnected: false,
            summary: IngestSummary::default(),
        }
    }
}

/// Takes the writer's lock, waiting a few seconds for it if necessary.
fn lock_writer(
    log: &ChangeLog,
    reserve_bytes: Option<u64>,
    now: Timestamp,
    monitor: SharedMonitor,
) -> Result<ChangeLogWriter, ChangeLogError> {
    for _ in 0..LOCK_ATTEMPTS {
        match log.writer(reserve_bytes, now, monitor.clone()) {
            Err(ChangeLogError::Locked) => std::thread::sleep(LOCK_RETRY_INTERVAL),
            writer => return writer,
        }
    }
    Err(ChangeLogError::Locked)
}

/// A watch that continues the log. After a canceled call, or an error other than a stalled
/// member ([`ChangeLogError::is_stalled_member`]), only [`Self::close`] may be used.
pub struct ChangeFeedFollower {
    connection: ChangeFeedConnection,
    backlog: Backlog,
    continuity: WatchContinuityCheck,
    batch: WatchBatch,
    end: ChangeLogEnd,
    /// Lag counts from here at the earliest, so that the initial snapshot does not count as lag.
    started_at: Instant,
    /// The cluster's revision when the member last rejoined it. The member may apply changes up to
    /// this revision long after they were made. `None` while the member may be partitioned.
    live_after: Option<i64>,
    /// The origin record that a replay took over from the log. A watch cannot read etcd's own.
    assumed_restore: Option<HexId>,
    /// Only the leader can answer lease lookups.
    has_leader: bool,
    /// When the last lease lookup failed, and why.
    failed_lease_lookup: Option<(Instant, String)>,
    is_disconnected: bool,
    /// The totals written since the last flush.
    summary: IngestSummary,
}

impl ChangeFeedFollower {
    /// Sets the key prefixes that future segments omit.
    pub fn set_excluded_prefixes(&mut self, prefixes: Option<Vec<String>>) {
        self.connection.log.excluded = prefixes;
    }

    /// Returns the incarnation that new changes are logged in.
    pub fn incarnation(&self) -> IncarnationId {
        self.batch.start().incarnation
    }

    /// Fails if `newest` shows a restore that the watch may have missed. A replay notices nothing if
    /// etcd was restored to the end of the log with the same cluster ID.
    pub fn check_origin(&self, newest: &BackupMetadata) -> Result<(), ChangeLogError> {
        match self.assumed_restore.zip(newest.restore.as_ref()) {
            Some((assumed, origin)) if assumed != origin.id => Err(ChangeLogError::NeedsSnapshot),
            _ => Ok(()),
        }
    }

    /// Returns the restore that created the logged incarnation, as in a segment's header.
    pub fn restore(&self) -> Option<HexId> {
        self.batch.start().restore
    }

    /// Returns how far the applied Raft index was ahead of the revision at the last sync. Every entry
    /// that changes no key increases this, such as one that changes a user or grants a lease.
    pub fn keyless_entries(&self) -> i64 {
        let status = &self.connection.status;
        status
            .applied_index
            .cast_signed()
            .saturating_sub(status.revision)
    }

    /// Returns whether etcd's history has a break that no segment records yet. A gap or a new
    /// incarnation is only recorded together with the next change.
    pub fn has_unrecorded_break(&self) -> bool {
        let start = self.batch.start();
        self.end
            .is_some_and(|end| end != (start.incarnation, start.after))
    }

    /// Processes incoming changes for `duration`.
    pub async fn follow(&mut self, duration: Duration) -> Result<(), ChangeLogError> {
        let deadline = Instant::now() + duration;
        while Instant::now() < deadline
            && let Some(change) = self.backlog.next(deadline).await?
        {
            self.process(change).await?;
        }
        Ok(())
    }

    /// Processes every change that the member has applied so far. Fails if the member may be
    /// missing changes that the cluster has committed.
    ///
    /// Calling this regularly also ends the watch promptly when the member shuts down. Otherwise
    /// etcd would wait for it until its request timeout (`stopServers` in `server/embed/etcd.go`).
    ///
    /// With `confirm`, also asks the quorum for its revision. The returned checkpoint becomes valid
    /// with the next flush.
    pub async fn sync(&mut self, confirm: bool) -> Result<Option<Checkpoint>, ChangeLogError> {
        if self.is_disconnected {
            return Err(WatchError::Canceled("the connection was lost".into()).into());
        }
        let status = self.connection.member.status().await;
        let status = status.inspect_err(|error| self.note_failure(error))?;
        self.has_leader = status.leader != 0;
        let mut checkpoint = None;
        if confirm || !self.has_leader || self.live_after.is_none() {
            let (at, is_leader) = ((self.connection.now)(), status.leader == status.member_id);
            let committed = self
                .connection
                .member
                .linearizable_revision_if_leader_known(&status)
                .await;
            let committed = committed.inspect_err(|error| self.note_failure(error))?;
            self.live_after = committed.and(self.live_after.or(committed));
            checkpoint = committed.map(|revision| Checkpoint {
                at,
                revision,
                is_leader,
            });
        }
        // The client reconnects transparently, so trust the status only while the watch is open.
        let revision = status
            .revision
            .max(checkpoint.map_or(0, |checkpoint| checkpoint.revision));
        let revision = revision.max(self.live_after.unwrap_or_default());
        while !self.continuity.has_reached(revision) || self.backlog.has_ended() {
            let change = self.backlog.next(Instant::now() + MAX_SILENCE).await?;
            self.process(change.ok_or(ChangeLogError::FellBehind)?)
                .await?;
        }
        self.connection.status = status;
        for lease in self.batch.unknown_leases() {
            self.look_up_lease(lease).await;
        }
        self.live_after
            .map(|_| checkpoint)
            .ok_or(ChangeLogError::NoQuorum)
    }

    /// Writes the processed changes to disk, and returns the totals since the last call.
    pub async fn flush(&mut self) -> Result<IngestSummary, ChangeLogError> {
        self.write().await?;
        Ok(std::mem::take(&mut self.summary))
    }

    /// Cancels the watch, and writes the processed changes.
    pub async fn close(mut self) -> Result<IngestSummary, ChangeLogError> {
        self.backlog.cancel();
        // If etcd is lost for good, the backlog has the only copy of these changes.
        while self.is_disconnected
            && let Ok(Some(change)) = self.backlog.next(Instant::now()).await
            && self.process(change).await.is_ok()
        {}
        self.write().await?;
        if !self.is_disconnected {
            // A round trip delivers the cancellation. If the process exits first, etcd can count
            // the watch as `Unavailable` (gRPC: `mapRecvMsgError` in
            // `transport/handler_server.go`).
            let _ = tokio::time::timeout(CANCEL_TIMEOUT, self.connection.member.status()).await;
        }
        Ok(self.summary)
    }

    async fn process(&mut self, mut change: WatchedChange) -> Result<(), ChangeLogError> {
        self.check_lag()?;
        if !self.continuity.accept(&change)? {
            return Ok(());
        }
        let main = change.revision.main;
        change.is_live &= self.live_after.is_some_and(|revision| main > revision);
        // Look up first, so that a failure never leaves an incomplete change in the batch.
        let previous = match self.batch.needs_previous(&change) {
            Some(key) => self.look_up_record(key, main - 1).await?,
            None => None,
        };
        if let Some(lease) = self.batch.push(&change, previous)? {
            self.look_up_lease(lease).await;
        }
        if self.batch.is_full() {
            self.write().await?;
        }
        // Changes without a lookup never await, so yield to the task that reads the watch.
        tokio::task::consume_budget().await;
        Ok(())
    }

    fn check_lag(&self) -> Result<(), ChangeLogError> {
        let lag = self.backlog.received_at().max(self.started_at).elapsed();
        if lag > MAX_LAG && !self.is_disconnected {
            return Err(ChangeLogError::FellBehind);
        }
        Ok(())
    }

    fn note_failure(&mut self, error: &MemberError) {
        (self.live_after, self.has_leader) = (None, false);
        if matches!(
            error,
            MemberError::Closed { .. } | MemberError::Stalled { .. }
        ) {
            // The client would reconnect, perhaps to a member with another history.
            self.is_disconnected = true;
        }
    }

    async fn look_up_record(
        &mut self,
        key: &[u8],
        revision: i64,
    ) -> Result<Option<Vec<u8>>, ChangeLogError> {
        while !self.is_disconnected {
            let error = match self.connection.member.record_at(key, revision).await {
                Err(WatchError::Member(error)) => error,
                result => return Ok(result?),
            };
            self.note_failure(&error);
            // A member does not answer while it is being defragmented.
            if !self.is_disconnected && !matches!(error, MemberError::Timeout { .. }) {
                return Err(error.into());
            }
            self.check_lag()?;
        }
        Ok(None)
    }

    /// Looks up the TTL of a lease. Failures are tolerated, because the last changes before a
    /// quorum loss matter more than a TTL.
    async fn look_up_lease(&mut self, lease: i64) {
        let is_expired = |(at, _): &mut (Instant, String)| at.elapsed() > LEASE_LOOKUP_PAUSE;
        self.failed_lease_lookup.take_if(is_expired);
        if self.has_leader && self.failed_lease_lookup.is_none() && !self.is_disconnected {
            match self.connection.member.lease_ttl(lease).await {
                Ok(ttl_s) => self.batch.set_lease_ttl(lease, ttl_s),
                Err(error) => self.failed_lease_lookup = Some((Instant::now(), error.to_string())),
            }
        }
    }

    async fn write(&mut self) -> Result<(), ChangeLogError> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let count = self.batch.unknown_leases().len();
        if count > 0 {
            let problem = match &self.failed_lease_lookup {
                Some((_, problem)) => problem.clone(),
                None => "the member cannot reach its leader".into(),
            };
            let event = ChangeLogEvent::LeasesUnknown { count, problem };
            self.connection.log.report(event);
        }
        let empty = WatchBatch::new(self.batch.start());
        let batch = std::mem::replace(&mut self.batch, empty);
        let connection = &self.connection;
        let (log, status, disk) = (connection.log.clone(), &connection.status, &connection.disk);
        let (reserve_bytes, now) = (connection.settings.reserve_bytes, (connection.now)());
        let (end, raft) = (self.end, (status.revision, stored_progress(status)));
        let append = move |monitor: &SharedMonitor| {
            lock_writer(&log, reserve_bytes, now, monitor.clone())?.append(batch, end, raft)
        };
        // Ignore stop signals: finishing this write saves a replay or snapshot at the next start.
        let monitor: SharedMonitor = Arc::new(NoopMonitor);
        let appended = disk.run_with_progress("writing the change log", &monitor, append);
        let (summary, next) = appended.await??;
        self.summary.add(&summary);
        self.end = Some((next.incarnation, next.after));
        self.batch = WatchBatch::new(next);
        Ok(())
    }
}

/// Returns the Raft state that a snapshot taken with this status would contain. etcd 3.4 does not
/// store the term in its database, and a later snapshot must not appear to have a lower one.
fn stored_progress(status: &MemberStatus) -> RaftProgress {
    let stores_term = !status.version.starts_with("3.4.");
    RaftProgress {
        term: if stores_term { status.term } else { 0 },
        index: status.applied_index,
    }
}

//! Replays unapplied WAL entries onto a database's keys, as a member does at startup (etcd-io/etcd:
//! `server/etcdserver/{server,apply/*,txn/*}.go`, `server/storage/mvcc/kvstore_txn.go`).
//!
//! A member writes its WAL before responding but commits its database only every 100 ms, so after a
//! crash the newest changes exist only in the WAL.
//!
//! `diff` and the database cross-check use this module. It models only keys, so a restore lets etcd
//! replay the WAL instead. Replay never guesses: it stops at any entry whose effect is unknown.

mod apply;
mod decode_request;
mod keyspace_overlay;

use super::error::KeyspaceError;
use super::sorted_keys_file::SortedKeys;
use crate::bolt::{BoltFile, BoltRewrite};
use crate::keyspace::value_fingerprints::ValueFingerprinter;
use crate::new_cluster::read_database_info;
use crate::raft::{WalSegment, WalTail, WalTailProblem};
use crate::{ReadAt, ScratchFileFactory};
use apply::Applier;
use decode_request::{Request, parse_request};
pub(super) use keyspace_overlay::ReplayedKey;
use keyspace_overlay::{ReplayHalt, ReplayStore};
use std::collections::{BTreeMap, BTreeSet};

/// A member applies at most about 10,000 entries before it writes its database, and accepts at most
/// about 5,000 more.
const MAX_ENTRIES: usize = 200_000;

/// The result of a WAL replay. The default has no changes.
#[derive(Debug, Default)]
pub struct WalReplayOutcome {
    pub(super) changed: BTreeMap<Vec<u8>, Option<ReplayedKey>>,
    /// Number of entries that were applied.
    pub entries: u64,
    /// The number of trailing applied entries that are not known to be committed, and so may never
    /// have been acknowledged.
    pub maybe_uncommitted: u64,
    /// The revision after the replay.
    pub revision: i64,
    /// `None` unless the replay stopped at an entry that it could not apply.
    pub stopped: Option<SkippedWalEntries>,
}

/// Describes the entries that a replay could not apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedWalEntries {
    /// The number of skipped entries.
    pub entries: u64,
    /// Why the first of them could not be applied.
    pub reason: String,
}

/// Applies the unapplied WAL entries to `base`, the keys of `database`. Fails if part of the WAL is
/// missing or unreadable.
pub fn replay(
    database: &dyn ReadAt,
    base: &SortedKeys,
    wal: &[WalSegment<'_>],
    fingerprints: &mut ValueFingerprinter,
    scratch: &dyn ScratchFileFactory,
) -> Result<WalReplayOutcome, KeyspaceError> {
    let (replayed, problem) = replay_up_to(i64::MAX, database, base, wal, fingerprints, scratch)?;
    match problem {
        // Trailing data is normal after a crash during a write.
        None | Some(WalTailProblem::DataAfterEnd { .. }) => Ok(replayed),
        Some(problem) => Err(problem.into()),
    }
}

/// Like [`replay`], but stops at `revision` or where the WAL becomes unreadable, and returns any
/// WAL problem alongside the result.
pub fn replay_up_to(
    revision: i64,
    database: &dyn ReadAt,
    base: &SortedKeys,
    wal: &[WalSegment<'_>],
    fingerprints: &mut ValueFingerprinter,
    scratch: &dyn ScratchFileFactory,
) -> Result<(WalReplayOutcome, Option<WalTailProblem>), KeyspaceError> {
    let bolt = &BoltFile::open(database)?;
    let rewrite = BoltRewrite::new(bolt)?;
    let info = read_database_info(&rewrite)?;
    let tail = WalTail::after(wal, info.consistent_index.unwrap_or_default());
    let mut outcome = WalReplayOutcome {
        revision: info.current_revision,
        ..WalReplayOutcome::default()
    };
    if tail.is_empty() || outcome.revision >= revision {
        return Ok((outcome, tail.problem));
    }
    if tail.len() > MAX_ENTRIES as u64 {
        return Err(KeyspaceError::LimitExceeded {
            what: "entries",
            limit: MAX_ENTRIES,
        });
    }
    let mut revoked_leases = BTreeSet::new();
    tail.for_each_entry(&mut |entry| {
        if entry.is_request()
            && let Ok(Request::RevokeLease(id)) = parse_request(entry.data)
        {
            revoked_leases.insert(id);
        }
    })?;
    let mut store = ReplayStore::new(bolt, base, info.current_revision, fingerprints, scratch)?;
    store.find_keys_of_leases(&revoked_leases)?;
    let mut applier = Applier::new(store, &rewrite)?;
    let mut failure = None;
    tail.for_each_entry(&mut |entry| {
        if outcome.stopped.is_some() || failure.is_some() || applier.store.revision >= revision {
            return;
        }
        match applier.apply(entry) {
            Ok(()) => outcome.entries += 1,
            Err(ReplayHalt::Failed(error)) => failure = Some(error),
            Err(ReplayHalt::Stop(reason)) => {
                let entries = tail.len() - outcome.entries;
                outcome.stopped = Some(SkippedWalEntries { entries, reason });
            }
        }
    })?;
    if let Some(error) = failure {
        return Err(error);
    }
    outcome.maybe_uncommitted = tail.uncommitted_count(outcome.entries);
    (outcome.changed, outcome.revision) = (applier.store.changed, applier.store.revision);
    Ok((outcome, tail.problem))
}

//! The entries of a log that are not in a database yet, applied to its keys as a member applies them when it starts (etcd-io/etcd:
//! `server/etcdserver/{server,apply/*,txn/*}.go`, `server/storage/mvcc/kvstore_txn.go`).
//!
//! A member writes its database only every 100 ms, but its log before it answers. So after a crash the newest changes are only in the
//! log.
//!
//! `diff` and the cross-check of a database use this. A restore lets etcd itself replay the log, because this knows only keys. Nothing is guessed: the replay stops at
//! an entry whose effect is unknown.

mod apply;
mod halt;
mod request;
mod store;

use super::error::KeyspaceError;
use super::sorted::SortedKeys;
use super::sources::Fingerprints;
use crate::bolt::{Bolt, Rewrite};
use crate::new_cluster::facts;
use crate::raft::{Segment, TailProblem, WalTail};
use crate::{ReadAt, ScratchSource};
use apply::Applier;
use halt::Halt;
use request::{Request, request};
use std::collections::{BTreeMap, BTreeSet};
pub(super) use store::Changed;
use store::Store;

/// A member applies at most about 10,000 entries before it writes its database, and accepts at most
/// about 5,000 more.
const MAX_ENTRIES: usize = 200_000;

/// What a log changed. By default nothing.
#[derive(Debug, Default)]
pub struct Replayed {
    pub(super) changed: BTreeMap<Vec<u8>, Option<Changed>>,
    /// Number of entries that were applied.
    pub entries: u64,
    /// How many of them, at the end, are not known to be committed: perhaps no client got an answer to them.
    pub maybe_uncommitted: u64,
    /// The revision after them.
    pub revision: i64,
    /// Why entries were left out. `None` if all were applied.
    pub stopped: Option<Stopped>,
}

/// Why entries were left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stopped {
    /// Number of entries that were left out.
    pub entries: u64,
    /// Why the first of them could not be applied.
    pub reason: String,
}

/// Applies the entries that are not in a database yet to its keys, which `base` are.
///
/// # Errors
/// The database or the log can't be read, or a part of the log is missing.
pub fn replay(
    database: &dyn ReadAt,
    base: &SortedKeys,
    log: &[Segment<'_>],
    fingerprints: &mut Fingerprints,
    scratch: &dyn ScratchSource,
) -> Result<Replayed, KeyspaceError> {
    let (replayed, problem) = replay_up_to(i64::MAX, database, base, log, fingerprints, scratch)?;
    match problem {
        // A crash during a write leaves that.
        None | Some(TailProblem::DataAfterEnd { .. }) => Ok(replayed),
        Some(problem) => Err(problem.into()),
    }
}

/// Like [`replay`], but stops at a revision, or where the WAL can no longer be read. Also returns
/// what is wrong with the WAL.
///
/// # Errors
/// The database cannot be read, or the WAL has too many entries.
pub fn replay_up_to(
    revision: i64,
    database: &dyn ReadAt,
    base: &SortedKeys,
    log: &[Segment<'_>],
    fingerprints: &mut Fingerprints,
    scratch: &dyn ScratchSource,
) -> Result<(Replayed, Option<TailProblem>), KeyspaceError> {
    let bolt = &Bolt::open(database)?;
    let rewrite = Rewrite::of(bolt)?;
    let facts = facts(&rewrite)?;
    let tail = WalTail::after(log, facts.consistent_index.unwrap_or_default());
    let mut done = Replayed {
        revision: facts.current_revision,
        ..Replayed::default()
    };
    if tail.is_empty() || done.revision >= revision {
        return Ok((done, tail.problem));
    }
    if tail.len() > MAX_ENTRIES as u64 {
        return Err(KeyspaceError::TooMuch {
            what: "entries",
            limit: MAX_ENTRIES,
        });
    }
    let mut revoked_leases = BTreeSet::new();
    tail.each(&mut |entry| {
        if entry.is_request()
            && let Ok(Request::RevokeLease(id)) = request(entry.data)
        {
            revoked_leases.insert(id);
        }
    })?;
    let mut store = Store::new(bolt, base, facts.current_revision, fingerprints, scratch)?;
    store.find_keys_of_leases(&revoked_leases)?;
    let mut applier = Applier::new(store, &rewrite)?;
    let mut failure = None;
    tail.each(&mut |entry| {
        if done.stopped.is_some() || failure.is_some() || applier.revision() >= revision {
            return;
        }
        match applier.apply(entry) {
            Ok(()) => done.entries += 1,
            Err(Halt::Failed(error)) => failure = Some(error),
            Err(Halt::Stop(reason)) => {
                let entries = tail.len() - done.entries;
                done.stopped = Some(Stopped { entries, reason });
            }
        }
    })?;
    if let Some(error) = failure {
        return Err(error);
    }
    done.maybe_uncommitted = tail.uncommitted_of(done.entries);
    (done.changed, done.revision) = applier.finish();
    Ok((done, tail.problem))
}

//! Hashes the replayed changes, to check that members restored together get identical data. Each
//! member reads the changes from its own node's change log.

use crate::error::RestoreError;
use crate::recovery_target::PointInTimeRevision;
use change_log::{KeyVersion, LogRecordKind};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use repository::timeline::TimelineError;
use ring::digest::{Context, SHA256};
use std::ops::ControlFlow;

/// Returns the SHA-256 of the final state of each key that changed between `after` and `point`.
pub(crate) fn digest_of_changes(
    point: &PointInTimeRevision,
    after: i64,
) -> Result<[u8; 32], RestoreError> {
    let log = ChangeLog::for_repository(&Repository::open(&point.repository)?);
    let (history, _) = log.history(log.find_incarnation(point.incarnation)?)?;
    let mut hash = Context::new(&SHA256);
    let mut last: Option<(Vec<u8>, Vec<u8>)> = None;
    let state = |version: &KeyVersion<'_>| {
        let record = version.record;
        let mut state = record.revision.to_key().to_vec();
        match record.kind {
            LogRecordKind::Deletion => {}
            _ => state.extend_from_slice(record.stored),
        }
        state
    };
    let mut add = |last: Option<(Vec<u8>, Vec<u8>)>| {
        for part in last.iter().flat_map(|(key, state)| [key, state]) {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
    };
    let read = history.for_each_version(b"", after, point.revision, &mut |version| {
        if version.record.revision.main > after {
            let key = version.record.key;
            if last.as_ref().is_some_and(|(before, _)| before != key) {
                add(last.take());
            }
            last = Some((key.to_vec(), state(&version)));
        }
        ControlFlow::Continue(())
    });
    read.map_err(TimelineError::from)?;
    add(last);
    let mut digest = [0; 32];
    digest.copy_from_slice(hash.finish().as_ref());
    Ok(digest)
}

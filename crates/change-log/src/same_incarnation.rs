//! Determines whether two databases are from the same incarnation of a cluster.

use crate::source_database::{IngestError, SourceDatabase};
use etcd_file::mvcc::{KeyValue, Revision, RevisionKey};
use std::collections::BTreeMap;

/// This many keys with the same create revisions are no coincidence.
const MIN_MATCHING_KEYS: usize = 32;
const KEYS_TO_COMPARE: usize = 64;

/// Returns whether two databases can be from the same incarnation, or `None` if it cannot be told.
///
/// They must have the same origin record, because a restore can leave the data unchanged.
///
/// The later database's newest record at or before the earlier one's revision must be in both. If
/// compaction has removed all such records, the keys' create revisions are compared instead.
pub fn is_same_incarnation(
    first: &SourceDatabase<'_>,
    second: &SourceDatabase<'_>,
) -> Result<Option<bool>, IngestError> {
    if first.restore() != second.restore() {
        return Ok(Some(false));
    }
    let (first_rev, second_rev) = (first.revision()?, second.revision()?);
    let (later, earlier, revision) = if first_rev < second_rev {
        (second, first, first_rev)
    } else {
        (first, second, second_rev)
    };
    match has_same_record(later, earlier, revision)? {
        None => has_same_keys(later, earlier, revision),
        known => Ok(known),
    }
}

fn has_same_record(
    later: &SourceDatabase<'_>,
    earlier: &SourceDatabase<'_>,
    revision: i64,
) -> Result<Option<bool>, IngestError> {
    let (Some(mut records), Some(mut earlier_records)) = (later.records()?, earlier.records()?)
    else {
        return Ok(None);
    };
    let next = Revision::first_of(revision.saturating_add(1));
    records.seek_before(&next.to_key())?;
    let Some(item) = records.next()? else {
        return Ok(None);
    };
    let last = RevisionKey::parse(item.key)?;
    if last.revision >= next {
        return Ok(None);
    }
    let in_later = later.record(&mut records, last.revision)?;
    let in_earlier = earlier.record(&mut earlier_records, last.revision)?;
    Ok(match (in_later, in_earlier) {
        (Some((_, in_later)), Some((_, in_earlier))) => Some(in_later == in_earlier),
        // Only some versions of etcd remove a tombstone when they compact.
        _ if last.tombstone && last.revision.main <= earlier.compacted().main() => None,
        _ => Some(false),
    })
}

/// Returns whether `earlier` has the keys of `later` that were created up to `revision`, or `None`
/// if there are too few to tell.
fn has_same_keys(
    later: &SourceDatabase<'_>,
    earlier: &SourceDatabase<'_>,
    revision: i64,
) -> Result<Option<bool>, IngestError> {
    // Use the newest keys, because a cluster restored from older data shares the oldest ones.
    let mut unmatched: BTreeMap<i64, Vec<u8>> = BTreeMap::new();
    for_each_put(later, &mut |key, created| {
        if created <= revision {
            unmatched.insert(created, key);
            if unmatched.len() > KEYS_TO_COMPARE {
                unmatched.pop_first();
            }
        }
    })?;
    if unmatched.is_empty() {
        return Ok(None);
    }
    let count = unmatched.len();
    for_each_put(earlier, &mut |key, created| {
        if unmatched.get(&created) == Some(&key) {
            unmatched.remove(&created);
        }
    })?;
    if !unmatched.is_empty() {
        return Ok(Some(false));
    }
    // Clusters that were set up in the same way share a few keys.
    Ok((count >= MIN_MATCHING_KEYS).then_some(true))
}

/// Calls `each` with the key and create revision of every put.
fn for_each_put(
    database: &SourceDatabase<'_>,
    each: &mut dyn FnMut(Vec<u8>, i64),
) -> Result<(), IngestError> {
    let Some(mut records) = database.records()? else {
        return Ok(());
    };
    while let Some(mut item) = records.next()? {
        if RevisionKey::parse(item.key)?.tombstone {
            continue;
        }
        let kv = KeyValue::decode(&mut item.value)?;
        each(item.value.read_range(kv.key)?, kv.create_revision);
    }
    Ok(())
}

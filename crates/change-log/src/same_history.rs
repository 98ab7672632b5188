//! Whether two databases are of one life of a cluster.

use crate::database::{Database, EdgeError};
use etcd_file::mvcc::{KeyValue, RecordKey, Revision};
use std::collections::BTreeMap;

/// So many keys that were created at the same revisions are no accident.
const TELLING: usize = 32;
/// So many keys are compared.
const COMPARED: usize = 64;

/// Whether two databases can be of the same life of a cluster: the newest record of the later one, up to the revision of the earlier one, must be in that one,
/// too. If there is none, because all keys were changed since and a compaction has removed what they were, its keys must be. `None` if nothing tells them apart.
///
/// # Errors
/// One of them cannot be read.
pub fn has_same_past(one: &Database<'_>, other: &Database<'_>) -> Result<Option<bool>, EdgeError> {
    let (own, others) = (one.revision()?, other.revision()?);
    let (later, earlier, revision) = match own < others {
        true => (other, one, own),
        false => (one, other, others),
    };
    match has_same_record(later, earlier, revision)? {
        None => has_same_keys(later, earlier, revision),
        known => Ok(known),
    }
}

fn has_same_record(
    later: &Database<'_>,
    earlier: &Database<'_>,
    revision: i64,
) -> Result<Option<bool>, EdgeError> {
    let (Some(mut records), Some(mut earlier_records)) = (later.records()?, earlier.records()?)
    else {
        return Ok(None);
    };
    let next = Revision {
        main: revision.saturating_add(1),
        sub: 0,
    };
    records.seek_before(&next.to_key())?;
    let Some(item) = records.next()? else {
        return Ok(None);
    };
    let last = RecordKey::parse(item.key)?;
    if last.revision >= next {
        return Ok(None);
    }
    let own = later.record(&mut records, last.revision)?;
    let found = earlier.record(&mut earlier_records, last.revision)?;
    Ok(match (own, found) {
        (Some((_, own)), Some((_, found))) => Some(own == found),
        // Some versions of etcd remove a deletion with a compaction, and others keep it.
        _ if last.tombstone && last.revision.main <= earlier.compacted().main() => None,
        _ => Some(false),
    })
}

/// Whether the earlier database has the keys of the later one that were created up to its revision. `None` if there are few.
fn has_same_keys(
    later: &Database<'_>,
    earlier: &Database<'_>,
    revision: i64,
) -> Result<Option<bool>, EdgeError> {
    // The newest ones: what began again from older data has the oldest keys, too.
    let mut wanted: BTreeMap<i64, Vec<u8>> = BTreeMap::new();
    each_put(later, &mut |key, created| {
        if created <= revision {
            wanted.insert(created, key);
            if wanted.len() > COMPARED {
                wanted.pop_first();
            }
        }
    })?;
    if wanted.is_empty() {
        return Ok(None);
    }
    let count = wanted.len();
    each_put(earlier, &mut |key, created| {
        if wanted.get(&created) == Some(&key) {
            wanted.remove(&created);
        }
    })?;
    Ok(match wanted.is_empty() {
        false => Some(false),
        // A cluster that was built in the same way has some of the same ones.
        true => (count >= TELLING).then_some(true),
    })
}

/// Passes each key that was written, and at which revision it was created.
fn each_put(database: &Database<'_>, each: &mut dyn FnMut(Vec<u8>, i64)) -> Result<(), EdgeError> {
    let Some(mut records) = database.records()? else {
        return Ok(());
    };
    while let Some(mut item) = records.next()? {
        if RecordKey::parse(item.key)?.tombstone {
            continue;
        }
        let content = KeyValue::decode(&mut item.value)?;
        let mut key = Vec::new();
        item.value
            .pieces(content.key.start, content.key.end, |piece| {
                key.extend_from_slice(piece)
            })?;
        each(key, content.create_revision);
    }
    Ok(())
}

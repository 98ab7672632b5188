//! Overlays a database's keys with the changes made during a replay.

use super::super::error::KeyspaceError;
use super::super::key_state::{KeyMetadata, MAX_KEY_BYTES, encoded_key};
use super::super::sorted_keys_file::SortedKeys;
use super::decode_request::{Put, Range};
use crate::bolt::{BoltFile, ElementValue};
use crate::keyspace::value_fingerprints::{PREFIX_BYTES, ValueFingerprinter};
use crate::mvcc::bucket_names::{KEY_BUCKET, LEASE_BUCKET};
use crate::mvcc::{Revision, RevisionKey, decode_record};
use crate::{FileAccessError, ScratchFileFactory, ScratchStorage};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The memory budget for changed keys. A transaction in progress can need as much again.
const MAX_CHANGED_BYTES: usize = 8 << 20;
/// The memory overhead per changed key.
const OVERHEAD_BYTES: usize = 320;
const END_OF_KEYS: &[u8] = b"\0";

#[derive(Debug, Clone, Copy)]
pub(super) enum ValueLocation {
    /// In the record of this revision.
    Record(Revision),
    /// At this offset in the scratch file.
    Scratch(u64),
}

/// The newest record of a key that the WAL changed.
#[derive(Debug)]
pub(in crate::keyspace) struct ReplayedKey {
    /// Its `key` is empty, because the map already stores the key.
    state: KeyMetadata,
    value: ValueLocation,
}

impl ReplayedKey {
    pub(in crate::keyspace) fn state(&self, key: &[u8]) -> KeyMetadata {
        KeyMetadata {
            key: key.into(),
            ..self.state.clone()
        }
    }
}

/// The keyspace during a replay.
pub(super) struct ReplayStore<'s, 'f> {
    bolt: &'s BoltFile<'f>,
    base: &'s SortedKeys,
    fingerprints: &'s mut ValueFingerprinter,
    pub(super) changed: BTreeMap<Vec<u8>, Option<ReplayedKey>>,
    changed_bytes: usize,
    values: Box<dyn ScratchStorage>,
    values_bytes: u64,
    /// The database's keys that are attached to leases that the WAL revokes.
    keys_of_leases: BTreeMap<i64, Vec<Vec<u8>>>,
    pub(super) revision: i64,
    /// The number of changes in the current transaction.
    changes: i64,
}

impl<'s, 'f> ReplayStore<'s, 'f> {
    pub(super) fn new(
        bolt: &'s BoltFile<'f>,
        base: &'s SortedKeys,
        revision: i64,
        fingerprints: &'s mut ValueFingerprinter,
        scratch: &dyn ScratchFileFactory,
    ) -> Result<Self, FileAccessError> {
        Ok(ReplayStore {
            bolt,
            base,
            fingerprints,
            changed: BTreeMap::new(),
            changed_bytes: 0,
            values: scratch.create().map_err(FileAccessError::scratch)?,
            values_bytes: 0,
            keys_of_leases: BTreeMap::new(),
            revision,
            changes: 0,
        })
    }

    /// Indexes the database's keys that are attached to `leases`.
    pub(super) fn find_keys_of_leases(
        &mut self,
        leases: &BTreeSet<i64>,
    ) -> Result<(), KeyspaceError> {
        if leases.is_empty() {
            return Ok(());
        }
        let mut bytes = 0;
        let mut reader = self.base.reader();
        while let Some(record) = reader.next()? {
            let state = KeyMetadata::decode(record)?;
            if !leases.contains(&state.lease) {
                continue;
            }
            bytes += state.key.len() + OVERHEAD_BYTES;
            if bytes > MAX_CHANGED_BYTES {
                return Err(KeyspaceError::LimitExceeded {
                    what: "bytes of leased keys",
                    limit: MAX_CHANGED_BYTES,
                });
            }
            let keys = self.keys_of_leases.entry(state.lease).or_default();
            keys.push(state.key);
        }
        Ok(())
    }

    pub(super) fn has_stored_lease(&self, id: i64) -> Result<bool, KeyspaceError> {
        let Some(mut leases) = self.bolt.cursor(LEASE_BUCKET)? else {
            return Ok(false);
        };
        Ok(leases.find(&id.to_be_bytes())?.is_some())
    }

    pub(super) fn get(
        &self,
        key: &[u8],
    ) -> Result<Option<(KeyMetadata, ValueLocation)>, FileAccessError> {
        if let Some(changed) = self.changed.get(key) {
            return Ok(changed
                .as_ref()
                .map(|changed| (changed.state(key), changed.value)));
        }
        Ok(self.base.get(key)?.map(with_location))
    }

    /// Calls `each` for the keys in `range`, in order, until it returns false.
    pub(super) fn for_each_in_range(
        &self,
        range: Range<'_>,
        each: &mut dyn FnMut(KeyMetadata, ValueLocation) -> Result<bool, ReplayHalt>,
    ) -> Result<(), ReplayHalt> {
        if range.end.is_empty() {
            if let Some((state, location)) = self.get(range.key)? {
                each(state, location)?;
            }
            return Ok(());
        }
        let is_inside = |key: &[u8]| range.end == END_OF_KEYS || key < range.end;
        let mut base = self.base.reader_from(range.key)?;
        let from = (Bound::Included(range.key), Bound::Unbounded);
        let mut changed = self.changed.range::<[u8], _>(from).peekable();
        loop {
            let stored = base.peek()?.map(encoded_key);
            let order = match (stored, changed.peek()) {
                (None, None) => return Ok(()),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(stored), Some((key, _))) => stored.cmp(key.as_slice()),
            };
            let next = match order {
                Ordering::Less => {
                    let state = base.next()?.map(KeyMetadata::decode).transpose()?;
                    state.map(with_location)
                }
                Ordering::Equal | Ordering::Greater => {
                    if order.is_eq() {
                        base.next()?;
                    }
                    match changed.next() {
                        Some((key, Some(changed))) => Some((changed.state(key), changed.value)),
                        Some((key, None)) if is_inside(key) => continue,
                        _ => return Ok(()),
                    }
                }
            };
            match next {
                Some((state, location)) if is_inside(&state.key) => {
                    if !each(state, location)? {
                        return Ok(());
                    }
                }
                _ => return Ok(()),
            }
        }
    }

    pub(super) fn compare_value(
        &self,
        location: ValueLocation,
        other: &[u8],
    ) -> Result<Ordering, ReplayHalt> {
        match location {
            ValueLocation::Scratch(at) => {
                let mut len = [0; 8];
                let read = |buf: &mut [u8], at| {
                    let read = self.values.read_exact_at(buf, at);
                    read.map_err(FileAccessError::scratch)
                };
                read(&mut len, at)?;
                let mut value = vec![0; u64::from_le_bytes(len) as usize];
                read(&mut value, at + 8)?;
                Ok(value.as_slice().cmp(other))
            }
            ValueLocation::Record(revision) => {
                let missing =
                    || ReplayHalt::Stop(format!("the record for revision {revision} is missing"));
                let mut records = self.bolt.cursor(KEY_BUCKET)?.ok_or_else(missing)?;
                records.seek(&revision.to_key())?;
                let mut item = records.next()?.ok_or_else(missing)?;
                let key = RevisionKey::parse(item.key).map_err(|_| missing())?;
                if key.revision != revision {
                    return Err(missing());
                }
                let record = decode_record(&key, &mut item.value)?;
                let mut rest = other;
                let mut order = Ordering::Equal;
                let (at, end) = (record.value.start, record.value.end);
                item.value.for_each_chunk(at, end, |chunk| {
                    if order.is_eq() {
                        let (first, after) =
                            rest.split_at_checked(chunk.len()).unwrap_or((rest, &[]));
                        order = chunk.cmp(first);
                        rest = after;
                    }
                })?;
                Ok(order.then_with(|| 0.cmp(&rest.len())))
            }
        }
    }

    /// Ends a transaction. All of its changes share one revision.
    pub(super) fn end_transaction(&mut self) {
        if self.changes > 0 {
            self.revision = self.revision.saturating_add(1);
        }
        self.changes = 0;
    }

    /// Reserves memory for changing `keys`, or fails if that exceeds the budget.
    pub(super) fn reserve<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<(), ReplayHalt> {
        let new = keys
            .into_iter()
            .filter(|key| !self.changed.contains_key(*key));
        let bytes = self.changed_bytes + new.map(needed_bytes).sum::<usize>();
        if bytes > MAX_CHANGED_BYTES {
            return Err(too_many_keys());
        }
        self.changed_bytes = bytes;
        Ok(())
    }

    /// Writes a key, which must have been passed to [`ReplayStore::reserve`].
    pub(super) fn put(&mut self, put: &Put<'_>) -> Result<(), ReplayHalt> {
        let main = self.revision.saturating_add(1);
        let mod_revision = Revision {
            main,
            sub: self.changes,
        };
        if put.key.len() > MAX_KEY_BYTES {
            return Err(ReplayHalt::Failed(KeyspaceError::LongKey {
                revision: mod_revision,
                found_bytes: put.key.len() as u64,
            }));
        }
        let before = self.get(put.key)?;
        let (create_revision, version) = match &before {
            Some((state, _)) => (state.create_revision, state.version.saturating_add(1)),
            None => (main, 1),
        };
        let lease = match &before {
            Some((state, _)) if put.keeps_lease => state.lease,
            _ => put.lease,
        };
        let (value_bytes, fingerprint, label, value) = match &before {
            Some((state, location)) if put.keeps_value => {
                (state.value_bytes, state.fingerprint, state.label, *location)
            }
            _ => {
                let mut value = ElementValue::from_slice(put.value);
                let end = value.len();
                let fingerprint = self.fingerprints.fingerprint(&mut value, 0, end)?;
                let prefix = value.chunk(0, PREFIX_BYTES)?;
                let label = self.fingerprints.intern_label(prefix);
                (end, fingerprint, label, self.spill_value(put.value)?)
            }
        };
        let state = KeyMetadata {
            key: Vec::new(),
            mod_revision,
            create_revision,
            version,
            lease,
            value_bytes,
            fingerprint,
            label,
            is_deleted: false,
        };
        self.changes += 1;
        self.changed
            .insert(put.key.into(), Some(ReplayedKey { state, value }));
        Ok(())
    }

    fn spill_value(&mut self, value: &[u8]) -> Result<ValueLocation, FileAccessError> {
        let at = self.values_bytes;
        let len = (value.len() as u64).to_le_bytes();
        for bytes in [&len, value] {
            self.values
                .append(bytes)
                .map_err(FileAccessError::scratch)?;
            self.values_bytes += bytes.len() as u64;
        }
        Ok(ValueLocation::Scratch(at))
    }

    /// Deletes existing keys, which must have been passed to [`ReplayStore::reserve`].
    pub(super) fn delete(&mut self, keys: impl IntoIterator<Item = Vec<u8>>) {
        for key in keys {
            self.changes += 1;
            self.changed.insert(key, None);
        }
    }

    /// Adds the keys in `range` to `keys`, within the memory budget.
    pub(super) fn add_keys_in(
        &self,
        range: Range<'_>,
        keys: &mut BTreeSet<Vec<u8>>,
    ) -> Result<(), ReplayHalt> {
        let mut bytes: usize = keys.iter().map(|key| needed_bytes(key)).sum();
        self.for_each_in_range(range, &mut |state, _| {
            let key_bytes = needed_bytes(&state.key);
            if keys.insert(state.key) {
                bytes += key_bytes;
            }
            if bytes > MAX_CHANGED_BYTES {
                Err(too_many_keys())
            } else {
                Ok(true)
            }
        })
    }

    pub(super) fn keys_of_lease(&self, lease: i64) -> Vec<Vec<u8>> {
        let stored = self.keys_of_leases.get(&lease).into_iter().flatten();
        let stored = stored.filter(|key| !self.changed.contains_key(*key));
        let changed = self.changed.iter().filter(|(_, changed)| {
            let changed = changed.as_ref();
            changed.is_some_and(|changed| changed.state.lease == lease)
        });
        stored.chain(changed.map(|(key, _)| key)).cloned().collect()
    }
}

/// Pairs a key of the database with the location of its value.
fn with_location(state: KeyMetadata) -> (KeyMetadata, ValueLocation) {
    let location = ValueLocation::Record(state.mod_revision);
    (state, location)
}

fn needed_bytes(key: &[u8]) -> usize {
    key.len() + OVERHEAD_BYTES
}

fn too_many_keys() -> ReplayHalt {
    ReplayHalt::Stop("too many changed keys to fit in memory".into())
}

/// Why a replay ends early.
pub(super) enum ReplayHalt {
    Failed(KeyspaceError),
    /// The entry's effect cannot be determined.
    Stop(String),
}

impl<E: Into<KeyspaceError>> From<E> for ReplayHalt {
    fn from(error: E) -> Self {
        ReplayHalt::Failed(error.into())
    }
}

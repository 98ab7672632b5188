//! Tracks per-key state in bounded memory.
//!
//! Counting live keys and checking versions requires each key's previous record, but a database can
//! have more keys than fit in memory. The first keys go in a table, and the records of all others
//! are spilled, in order, to partitions of a scratch file. Keys are identified by a 128-bit SipHash
//! with a random key for each run, so no file can be crafted to collide.

use crate::{FileAccessError, ScratchFileFactory, ScratchStorage};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::collections::HashMap;
use std::collections::hash_map::{Entry, RandomState};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher};

/// The number of keys held in memory. The table takes 7.1 MiB and is preallocated, because growing
/// it would take three times as much.
const RESIDENT_KEYS: usize = 100_000;
const PARTITIONS: usize = 64;
const PARTITION_BITS: u32 = PARTITIONS.trailing_zeros();
/// The number of records buffered per partition before a write.
const BUFFERED_RECORDS: usize = 170;
const RECORD_BYTES: usize = 7 * 8;
/// The maximum partitioning depth. At 64 partitions per level, no file has enough keys to reach it.
const MAX_DEPTH: u32 = 8;

/// A hash that stands in for a user key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyHash {
    pub(crate) high: u64,
    pub(crate) low: u64,
}

impl std::hash::Hash for KeyHash {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.low);
    }
}

/// The fields of a record that are tracked per key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyRecord {
    pub(crate) revision: i64,
    /// The record's zero-based position in the database.
    pub(crate) index: u32,
    pub(crate) tombstone: bool,
    pub(crate) create_revision: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
}

/// Receives each key's records in revision order.
pub(crate) trait KeyObserver {
    /// Observes a record along with the key's previous record.
    fn record(&mut self, before: Option<&KeyRecord>, record: &KeyRecord);
    /// Observes the last record of a key.
    fn newest(&mut self, record: &KeyRecord) -> Result<(), FileAccessError>;
}

#[derive(Clone)]
pub(crate) struct KeyHasher(SipHasher13);

impl KeyHasher {
    /// Creates a hasher with a random key.
    pub(crate) fn new() -> Self {
        let random = RandomState::new();
        KeyHasher(SipHasher13::new_with_keys(
            random.hash_one(0u8),
            random.hash_one(1u8),
        ))
    }

    /// Hashes input that is supplied in chunks.
    pub(crate) fn hash(
        &self,
        chunks: impl FnOnce(&mut dyn FnMut(&[u8])) -> Result<(), FileAccessError>,
    ) -> Result<KeyHash, FileAccessError> {
        let mut hasher = self.0;
        chunks(&mut |chunk| hasher.write(chunk))?;
        let hash = hasher.finish128();
        Ok(KeyHash {
            high: hash.h1,
            low: hash.h2,
        })
    }
}

/// Pairs each record with its key's previous record, spilling to a scratch file as needed.
pub(crate) struct KeyTracker<'s> {
    scratch: &'s dyn ScratchFileFactory,
    resident: HashMap<KeyHash, KeyRecord, BuildHasherDefault<IdentityHasher>>,
    resident_keys: usize,
    spilled: Option<Spilled>,
    depth: u32,
}

impl<'s> KeyTracker<'s> {
    pub(crate) fn new(scratch: &'s dyn ScratchFileFactory) -> Self {
        KeyTracker::with_capacity(RESIDENT_KEYS, scratch)
    }

    fn with_capacity(resident_keys: usize, scratch: &'s dyn ScratchFileFactory) -> Self {
        KeyTracker {
            scratch,
            resident: HashMap::with_capacity_and_hasher(resident_keys, BuildHasherDefault::new()),
            resident_keys,
            spilled: None,
            depth: 0,
        }
    }

    pub(crate) fn push(
        &mut self,
        key: KeyHash,
        record: KeyRecord,
        observer: &mut dyn KeyObserver,
    ) -> Result<(), FileAccessError> {
        let full = self.resident.len() >= self.resident_keys;
        match self.resident.entry(key) {
            Entry::Occupied(mut known) => {
                observer.record(Some(known.get()), &record);
                known.insert(record);
                Ok(())
            }
            Entry::Vacant(unknown) if !full => {
                observer.record(None, &record);
                unknown.insert(record);
                Ok(())
            }
            Entry::Vacant(_) => {
                let spilled = match &mut self.spilled {
                    Some(spilled) => spilled,
                    None => self.spilled.insert(Spilled::new(self.scratch, self.depth)?),
                };
                spilled.push(key, &record)
            }
        }
    }

    /// Passes all spilled records, and the newest record of each key, to the observer.
    pub(crate) fn finish(mut self, observer: &mut dyn KeyObserver) -> Result<(), FileAccessError> {
        // A stack of unread partitions. Reading one can create smaller ones.
        let mut pending = Vec::new();
        loop {
            for (_, record) in self.resident.drain() {
                observer.newest(&record)?;
            }
            if let Some(spilled) = self.spilled.take() {
                let depth = self.depth + 1;
                if depth > MAX_DEPTH {
                    return Err(FileAccessError::scratch(std::io::Error::other(
                        "the number of keys is implausibly high",
                    )));
                }
                pending.extend(spilled.into_partitions().map(|part| (depth, part)));
            }
            let Some((depth, partition)) = pending.pop() else {
                return Ok(());
            };
            self.depth = depth;
            partition.for_each(&mut |key, record| self.push(key, record, observer))?;
        }
    }
}

/// Spilled records, by partition.
struct Spilled {
    file: Box<dyn ScratchStorage>,
    file_bytes: u64,
    depth: u32,
    partitions: Vec<PartitionBuffer>,
}

#[derive(Default)]
struct PartitionBuffer {
    buffer: Vec<u8>,
    /// Offsets of the written buffers in the scratch file.
    written: Vec<u64>,
}

/// One partition, ready to be read back.
struct Partition {
    file: std::rc::Rc<dyn ScratchStorage>,
    pending: PartitionBuffer,
}

const BUFFER_BYTES: usize = BUFFERED_RECORDS * RECORD_BYTES;

impl Spilled {
    fn new(scratch: &dyn ScratchFileFactory, depth: u32) -> Result<Self, FileAccessError> {
        Ok(Spilled {
            file: scratch.create().map_err(FileAccessError::scratch)?,
            file_bytes: 0,
            depth,
            partitions: std::iter::repeat_with(PartitionBuffer::default)
                .take(PARTITIONS)
                .collect(),
        })
    }

    fn push(&mut self, key: KeyHash, record: &KeyRecord) -> Result<(), FileAccessError> {
        // The table uses the low half of the hash, and each depth uses different bits of the high
        // half.
        let index = (key.high >> (PARTITION_BITS * self.depth)) as usize % PARTITIONS;
        let Some(pending) = self.partitions.get_mut(index) else {
            return Ok(());
        };
        pending.buffer.extend_from_slice(&record.to_bytes(key));
        if pending.buffer.len() == BUFFER_BYTES {
            self.file
                .append(&pending.buffer)
                .map_err(FileAccessError::scratch)?;
            pending.written.push(self.file_bytes);
            self.file_bytes += BUFFER_BYTES as u64;
            pending.buffer.clear();
        }
        Ok(())
    }

    fn into_partitions(self) -> impl Iterator<Item = Partition> {
        let file: std::rc::Rc<dyn ScratchStorage> = self.file.into();
        self.partitions.into_iter().map(move |pending| Partition {
            file: file.clone(),
            pending,
        })
    }
}

impl Partition {
    fn for_each(
        self,
        each: &mut dyn FnMut(KeyHash, KeyRecord) -> Result<(), FileAccessError>,
    ) -> Result<(), FileAccessError> {
        let mut each_in = |bytes: &[u8]| {
            let mut records = bytes.as_chunks().0.iter().map(KeyRecord::from_bytes);
            records.try_for_each(|(key, record)| each(key, record))
        };
        let mut buffer = vec![0; BUFFER_BYTES];
        for offset in &self.pending.written {
            self.file
                .read_exact_at(&mut buffer, *offset)
                .map_err(FileAccessError::scratch)?;
            each_in(&buffer)?;
        }
        each_in(&self.pending.buffer)
    }
}

impl KeyRecord {
    fn to_bytes(self, key: KeyHash) -> [u8; RECORD_BYTES] {
        let mut bytes = [0; RECORD_BYTES];
        let fields: [u64; RECORD_BYTES / 8] = [
            key.low,
            key.high,
            self.revision.cast_unsigned(),
            u64::from(self.index) << 1 | u64::from(self.tombstone),
            self.create_revision.cast_unsigned(),
            self.version.cast_unsigned(),
            self.lease.cast_unsigned(),
        ];
        bytes.copy_from_slice(fields.map(u64::to_le_bytes).as_flattened());
        bytes
    }

    fn from_bytes(bytes: &[u8; RECORD_BYTES]) -> (KeyHash, Self) {
        let (fields, _) = bytes.as_chunks::<8>();
        let field = |index: usize| {
            fields
                .get(index)
                .map_or(0, |field| u64::from_le_bytes(*field))
        };
        let key = KeyHash {
            low: field(0),
            high: field(1),
        };
        let record = KeyRecord {
            revision: field(2).cast_signed(),
            index: (field(3) >> 1) as u32,
            tombstone: field(3) & 1 != 0,
            create_revision: field(4).cast_signed(),
            version: field(5).cast_signed(),
            lease: field(6).cast_signed(),
        };
        (key, record)
    }
}

/// An identity hasher, since the table's keys are already hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        // Never called: `KeyHash` only uses `write_u64`.
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[derive(Default)]
    struct Observed {
        history: BTreeMap<i64, Vec<i64>>,
        newest: BTreeMap<i64, i64>,
    }

    impl KeyObserver for Observed {
        fn record(&mut self, before: Option<&KeyRecord>, record: &KeyRecord) {
            let history = self.history.entry(record.lease).or_default();
            assert_eq!(before.map(|b| b.revision), history.last().copied());
            history.push(record.revision);
        }

        fn newest(&mut self, record: &KeyRecord) -> Result<(), FileAccessError> {
            assert!(self.newest.insert(record.lease, record.revision).is_none());
            Ok(())
        }
    }

    fn scratch() -> std::io::Result<Box<dyn ScratchStorage>> {
        Ok(Box::new(Vec::<u8>::new()))
    }

    #[test]
    fn spilled_keys_keep_history_order() {
        let hasher = KeyHasher::new();
        let mut keys = KeyTracker::with_capacity(10, &scratch);
        let mut observed = Observed::default();
        let mut wanted: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        // 20,000 keys in a table for 10 need four levels of partitions.
        for revision in 0..60_000 {
            let number = revision * 7919 % 20_000;
            let name = number.to_string();
            let key = hasher
                .hash(|each| {
                    each(name.as_bytes());
                    Ok(())
                })
                .unwrap();
            wanted.entry(number).or_default().push(revision);
            let record = KeyRecord {
                revision,
                index: 0,
                tombstone: revision % 3 == 0,
                create_revision: -1,
                version: i64::MAX,
                lease: number,
            };
            keys.push(key, record, &mut observed).unwrap();
        }
        keys.finish(&mut observed).unwrap();
        assert_eq!(observed.history, wanted);
        assert_eq!(observed.newest.len(), 20_000);
        for (key, newest) in observed.newest {
            assert_eq!(wanted[&key].last(), Some(&newest));
        }
    }

    #[test]
    fn record_encoding_round_trips() {
        let key = KeyHash {
            high: 0x0123_4567_89ab_cdef,
            low: 0x0011_2233_4455_6677,
        };
        let record = KeyRecord {
            revision: 42,
            index: u32::MAX,
            tombstone: true,
            create_revision: -3,
            version: 9,
            lease: i64::MIN,
        };
        assert_eq!(KeyRecord::from_bytes(&record.to_bytes(key)), (key, record));
    }
}

//! Maps each key to its newest revision, so that the record before a change can be found without
//! scanning the database, which is ordered by revision.
//!
//! The index is a large base table, sorted by key hash, plus the entries that have changed since it
//! was written. The hash is keyed with a secret to prevent deliberate collisions, and callers must
//! still check the record's key. A lost index is rebuilt in one pass over a snapshot.

pub(crate) mod table;

pub use table::{KeyIndexError, KeyIndexTable, KeyIndexValue};

use crate::LogPosition;
use crate::segment_name::IncarnationId;
use etcd_file::{ScratchFileFactory, ScratchStorage};
use std::collections::HashMap;
use std::io::{self, BufWriter, Write};
use table::{Entry, Header, hash};

/// Recent entries are rewritten on every save, so their number is limited.
const MAX_RECENT: usize = 1 << 17;
const MIN_RECENT: usize = 1 << 14;

/// The newest revision of every key, up to some position.
pub struct KeyIndex<'f> {
    base: KeyIndexTable<'f>,
    recent: HashMap<u64, KeyIndexValue>,
    header: Header,
    /// Whether `base` has been replaced by a temporary file.
    is_spilled: bool,
}

impl<'f> KeyIndex<'f> {
    /// Opens the base table, and applies `recent` if it belongs to that table.
    pub fn open(
        base: KeyIndexTable<'f>,
        recent: Option<KeyIndexTable<'_>>,
    ) -> Result<Self, KeyIndexError> {
        let mut index = KeyIndex {
            header: base.header,
            recent: HashMap::new(),
            base,
            is_spilled: false,
        };
        let is_newer = |recent: &KeyIndexTable<'_>| {
            let (base_header, recent_header) = (index.header, recent.header);
            (base_header.incarnation, base_header.secret)
                == (recent_header.incarnation, recent_header.secret)
                && base_header.up_to <= recent_header.up_to
        };
        if let Some(recent) = recent.filter(is_newer) {
            index.header = recent.header;
            recent.for_each(&mut |entry| {
                index.recent.insert(entry.hash, entry.newest);
                Ok(())
            })?;
        }
        Ok(index)
    }

    pub fn incarnation(&self) -> IncarnationId {
        self.header.incarnation
    }

    /// Returns the position up to which all records are indexed.
    pub fn up_to(&self) -> LogPosition {
        self.header.up_to
    }

    /// Looks up a key's newest record. Hashes can collide, so the caller must check the record's
    /// key.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyIndexValue>, KeyIndexError> {
        let hash = hash(self.header.secret, key);
        match self.recent.get(&hash) {
            Some(newest) => Ok(Some(*newest)),
            None => self.base.get(hash),
        }
    }

    /// Indexes a record, which must be newer than all previous records of its key.
    pub(crate) fn set(&mut self, key: &[u8], newest: KeyIndexValue) {
        self.recent.insert(hash(self.header.secret, key), newest);
        self.header.up_to = self.header.up_to.max(LogPosition::at(newest.revision));
    }

    pub(crate) fn set_up_to(&mut self, up_to: LogPosition) {
        self.header.up_to = self.header.up_to.max(up_to);
    }

    /// Merges the changed entries into a temporary table once there are too many to keep in memory.
    pub(crate) fn limit_memory(
        &mut self,
        scratch: &dyn ScratchFileFactory,
    ) -> Result<(), KeyIndexError> {
        if self.recent.len() <= MAX_RECENT {
            return Ok(());
        }
        let mut file = scratch.create().map_err(KeyIndexError::Write)?;
        let mut out = BufWriter::with_capacity(1 << 16, Appender(&mut *file));
        self.write_all(&mut out)?;
        out.flush().map_err(KeyIndexError::Write)?;
        drop(out);
        self.base = KeyIndexTable::open(file)?;
        self.recent.clear();
        self.is_spilled = true;
        Ok(())
    }

    /// Returns whether enough has changed that the base table should be rewritten.
    pub fn needs_rewrite(&self) -> bool {
        let threshold = (self.base.entries / 8) as usize;
        self.is_spilled || self.recent.len() > threshold.clamp(MIN_RECENT, MAX_RECENT)
    }

    fn recent_entries(&self) -> Vec<Entry> {
        let entries = self.recent.iter();
        let mut entries: Vec<_> = entries
            .map(|(&hash, &newest)| Entry { hash, newest })
            .collect();
        entries.sort_unstable_by_key(|entry| entry.hash);
        entries
    }

    /// Writes the entries that have changed since the base table was written.
    pub fn write_recent(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.header.to_bytes())?;
        for entry in self.recent_entries() {
            out.write_all(&entry.to_bytes())?;
        }
        Ok(())
    }

    /// Writes a new base table, omitting deleted keys.
    pub fn write_all(&self, out: &mut dyn Write) -> Result<(), KeyIndexError> {
        let header = out.write_all(&self.header.to_bytes());
        header.map_err(KeyIndexError::Write)?;
        let mut write = |entry: Entry| entry.write_if_live(out).map_err(KeyIndexError::Write);
        let mut recent = self.recent_entries().into_iter().peekable();
        self.base.for_each(&mut |old| {
            while let Some(new) = recent.next_if(|new| new.hash < old.hash) {
                write(new)?;
            }
            let changed = recent.next_if(|new| new.hash == old.hash);
            write(changed.unwrap_or(old))
        })?;
        recent.try_for_each(write)
    }
}

struct Appender<'s>(&'s mut dyn ScratchStorage);

impl Write for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.append(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that fails with a full disk after this many bytes.
    struct Full(usize);

    impl Write for Full {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 = self
                .0
                .checked_sub(bytes.len())
                .ok_or(io::ErrorKind::StorageFull)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn empty_index() -> KeyIndex<'static> {
        let header = Header {
            incarnation: IncarnationId {
                number: 1,
                cluster_id: 7,
            },
            up_to: LogPosition::end_of(1),
            secret: [1, 2],
        };
        let base = KeyIndexTable::open(Box::new(header.to_bytes().to_vec())).unwrap();
        KeyIndex::open(base, None).unwrap()
    }

    #[test]
    fn memory_stays_bounded_however_many_keys_change() {
        let mut index = empty_index();
        let scratch = || Ok(Box::new(Vec::new()) as Box<dyn ScratchStorage>);
        let newest = |main| KeyIndexValue {
            revision: etcd_file::mvcc::Revision { main, sub: 0 },
            is_deletion: false,
        };
        let keys = MAX_RECENT as i64 + 100;
        for number in 2..keys {
            index.set(&number.to_be_bytes(), newest(number));
            index.limit_memory(&scratch).unwrap();
            assert!(index.recent.len() <= MAX_RECENT);
        }
        for number in [2, keys / 2, keys - 1] {
            let found = index.get(&number.to_be_bytes()).unwrap();
            assert_eq!(found, Some(newest(number)));
        }
        // The remaining entries are relative to the temporary table, not the one on disk.
        assert!(index.needs_rewrite());
    }

    #[test]
    fn full_disk_is_not_reported_as_corruption() {
        let mut index = empty_index();
        let newest = KeyIndexValue {
            revision: etcd_file::mvcc::Revision { main: 2, sub: 0 },
            is_deletion: false,
        };
        index.set(b"key", newest);
        for bytes in [0, 70] {
            let error = index.write_all(&mut Full(bytes)).unwrap_err();
            assert!(matches!(error, KeyIndexError::Write(_)), "{error}");
        }
        index.write_all(&mut Full(84)).unwrap();
    }
}

//! Defines the key index file: a header followed by fixed-size entries, sorted by hash.

use crate::LogPosition;
use crate::segment_name::IncarnationId;
use etcd_file::ReadAt;
use etcd_file::mvcc::Revision;
use siphasher::sip::SipHasher13;
use std::hash::Hasher;
use std::io;

const MAGIC: [u8; 8] = *b"LBplace1";
pub(crate) const HEADER_BYTES: usize = 64;
pub(crate) const ENTRY_BYTES: usize = 20;
const ENTRIES_PER_READ: usize = 3200;

/// Identifies the newest record of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyIndexValue {
    pub revision: Revision,
    pub is_deletion: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum KeyIndexError {
    #[error("cannot read the key index: {0}")]
    Read(#[from] io::Error),
    /// The existing index is still intact.
    #[error("cannot write the key index: {0}")]
    Write(io::Error),
    #[error("the key index is corrupt")]
    Damaged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) incarnation: IncarnationId,
    pub(crate) up_to: LogPosition,
    pub(crate) secret: [u64; 2],
}

impl Header {
    pub(crate) fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let last = self.up_to.revision();
        let numbers = [
            self.incarnation.number,
            self.incarnation.cluster_id,
            last.main.cast_unsigned(),
            last.sub.cast_unsigned(),
            self.secret[0],
            self.secret[1],
        ];
        let mut bytes = MAGIC.to_vec();
        bytes.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        bytes.extend(u64::from(crc32c::crc32c(&bytes)).to_le_bytes());
        bytes.try_into().unwrap_or([0; HEADER_BYTES])
    }

    fn from_bytes(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let (numbers, _) = bytes.as_chunks::<8>();
        let number = |index: usize| numbers.get(index).map(|bytes| u64::from_le_bytes(*bytes));
        let header = Header {
            incarnation: IncarnationId {
                number: number(1)?,
                cluster_id: number(2)?,
            },
            up_to: LogPosition::at(Revision {
                main: number(3)?.cast_signed(),
                sub: number(4)?.cast_signed(),
            }),
            secret: [number(5)?, number(6)?],
        };
        // This also compares the magic and the checksum.
        (header.to_bytes() == *bytes).then_some(header)
    }
}

/// Hashes a key with the table's secret.
pub(crate) fn hash(secret: [u64; 2], key: &[u8]) -> u64 {
    let [first, second] = secret;
    let mut hasher = SipHasher13::new_with_keys(first, second);
    hasher.write(key);
    hasher.finish()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) hash: u64,
    pub(crate) newest: KeyIndexValue,
}

impl Entry {
    pub(crate) fn to_bytes(self) -> [u8; ENTRY_BYTES] {
        let Revision { main, sub } = self.newest.revision;
        let main = main.cast_unsigned() << 1 | u64::from(self.newest.is_deletion);
        // No transaction has this many changes.
        let sub = u32::try_from(sub).unwrap_or(u32::MAX);
        let mut bytes = [0; ENTRY_BYTES];
        bytes[..8].copy_from_slice(&self.hash.to_le_bytes());
        bytes[8..16].copy_from_slice(&main.to_le_bytes());
        bytes[16..].copy_from_slice(&sub.to_le_bytes());
        bytes
    }

    /// Writes the entry to a base table, which omits deleted keys.
    pub(crate) fn write_if_live(self, out: &mut dyn io::Write) -> io::Result<()> {
        if self.newest.is_deletion {
            return Ok(());
        }
        out.write_all(&self.to_bytes())
    }

    pub(crate) fn from_bytes(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let (hash, rest) = bytes.split_first_chunk().unwrap_or((&[0; 8], &[]));
        let (main, rest) = rest.split_first_chunk().unwrap_or((&[0; 8], &[]));
        let sub = rest.first_chunk().unwrap_or(&[0; 4]);
        let main = u64::from_le_bytes(*main);
        Entry {
            hash: u64::from_le_bytes(*hash),
            newest: KeyIndexValue {
                revision: Revision {
                    main: (main >> 1).cast_signed(),
                    sub: i64::from(u32::from_le_bytes(*sub)),
                },
                is_deletion: main & 1 != 0,
            },
        }
    }
}

/// An open key index file.
pub struct KeyIndexTable<'f> {
    file: Box<dyn ReadAt + 'f>,
    pub(crate) header: Header,
    pub(crate) entries: u64,
}

impl<'f> KeyIndexTable<'f> {
    pub fn open(file: Box<dyn ReadAt + 'f>) -> Result<Self, KeyIndexError> {
        let mut header = [0; HEADER_BYTES];
        let entries_bytes = file.size_bytes()?.checked_sub(HEADER_BYTES as u64);
        let entries_bytes = entries_bytes.filter(|bytes| bytes % ENTRY_BYTES as u64 == 0);
        let entries_bytes = entries_bytes.ok_or(KeyIndexError::Damaged)?;
        file.read_exact_at(&mut header, 0)?;
        Ok(KeyIndexTable {
            file,
            header: Header::from_bytes(&header).ok_or(KeyIndexError::Damaged)?,
            entries: entries_bytes / ENTRY_BYTES as u64,
        })
    }

    fn read(&self, first: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file
            .read_exact_at(buf, HEADER_BYTES as u64 + first * ENTRY_BYTES as u64)
    }

    pub(crate) fn get(&self, hash: u64) -> Result<Option<KeyIndexValue>, KeyIndexError> {
        let (mut low, mut high) = (0, self.entries);
        let mut bytes = [0; ENTRY_BYTES];
        while low < high {
            let middle = low + (high - low) / 2;
            self.read(middle, &mut bytes)?;
            let entry = Entry::from_bytes(&bytes);
            match entry.hash.cmp(&hash) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(Some(entry.newest)),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Ok(None)
    }

    pub(crate) fn for_each(
        &self,
        each: &mut dyn FnMut(Entry) -> Result<(), KeyIndexError>,
    ) -> Result<(), KeyIndexError> {
        let mut buf = vec![0; ENTRIES_PER_READ * ENTRY_BYTES];
        let mut first = 0;
        while first < self.entries {
            let count = (self.entries - first).min(ENTRIES_PER_READ as u64);
            let chunk = buf
                .get_mut(..count as usize * ENTRY_BYTES)
                .unwrap_or_default();
            self.read(first, chunk)?;
            for entry in chunk.as_chunks().0 {
                each(Entry::from_bytes(entry))?;
            }
            first += count;
        }
        Ok(())
    }
}

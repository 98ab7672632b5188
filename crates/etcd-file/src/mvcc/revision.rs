//! Parses and encodes the keys of the `key` bucket (etcd-io/etcd:
//! `server/storage/mvcc/revision.go`).

use std::fmt;

const REVISION_BYTES: usize = 17;
const SEPARATOR_AT: usize = 8;
const SEPARATOR: u8 = b'_';
const TOMBSTONE: u8 = b't';

/// A point in the history of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// Counts transactions; what etcd calls *the* revision.
    pub main: i64,
    /// Counts the changes in one transaction, from 0.
    pub sub: i64,
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.main, self.sub)
    }
}

impl Revision {
    /// Returns the first change of the transaction `main`.
    #[must_use]
    pub fn first_of(main: i64) -> Self {
        Self { main, sub: 0 }
    }

    /// Encodes the bucket key of a put at this revision.
    #[must_use]
    pub fn to_key(self) -> Vec<u8> {
        let mut key = self.main.to_be_bytes().to_vec();
        key.push(SEPARATOR);
        key.extend(self.sub.to_be_bytes());
        key
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionKey {
    pub revision: Revision,
    pub tombstone: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseRevisionError {
    #[error("revision is {found} bytes, expected {REVISION_BYTES} (or one more for a tombstone)")]
    Length { found: usize },
    #[error("revision separator (byte {SEPARATOR_AT}) is {found:#04x}, expected {SEPARATOR:#04x}")]
    Separator { found: u8 },
    #[error("revision tombstone marker is {found:#04x}, expected {TOMBSTONE:#04x}")]
    Mark { found: u8 },
    #[error("revision {found} is negative")]
    Negative { found: Revision },
}

impl RevisionKey {
    /// Encodes the key. This is the inverse of [`RevisionKey::parse`].
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        let mut key = self.revision.to_key();
        key.extend(self.tombstone.then_some(TOMBSTONE));
        key
    }

    /// Parses a key of the `key` bucket.
    pub fn parse(key: &[u8]) -> Result<Self, ParseRevisionError> {
        let wrong_length = ParseRevisionError::Length { found: key.len() };
        let (bytes, mark) = key
            .split_first_chunk::<REVISION_BYTES>()
            .ok_or(wrong_length)?;
        let tombstone = match mark {
            [] => false,
            [TOMBSTONE] => true,
            [found] => return Err(ParseRevisionError::Mark { found: *found }),
            _ => return Err(wrong_length),
        };
        let [m0, m1, m2, m3, m4, m5, m6, m7, separator, sub @ ..] = *bytes;
        if separator != SEPARATOR {
            return Err(ParseRevisionError::Separator { found: separator });
        }
        let revision = Revision {
            main: i64::from_be_bytes([m0, m1, m2, m3, m4, m5, m6, m7]),
            sub: i64::from_be_bytes(sub),
        };
        if revision.main < 0 || revision.sub < 0 {
            return Err(ParseRevisionError::Negative { found: revision });
        }
        Ok(RevisionKey {
            revision,
            tombstone,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(main: i64, sub: i64, mark: &[u8]) -> Vec<u8> {
        [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes(), mark].concat()
    }

    #[test]
    fn record_key_round_trips() {
        let revision = Revision { main: 7, sub: 2 };
        assert_eq!(revision.to_key(), key(7, 2, b""));
        for tombstone in [false, true] {
            let record = RevisionKey {
                revision,
                tombstone,
            };
            assert_eq!(RevisionKey::parse(&record.to_bytes()), Ok(record));
        }
    }

    #[test]
    fn parses_puts_and_tombstones() {
        let revision = Revision { main: 7, sub: 2 };
        assert_eq!(
            RevisionKey::parse(&key(7, 2, b"")),
            Ok(RevisionKey {
                revision,
                tombstone: false
            })
        );
        assert_eq!(
            RevisionKey::parse(&key(7, 2, b"t")),
            Ok(RevisionKey {
                revision,
                tombstone: true
            })
        );
    }

    #[test]
    fn rejects_invalid_revisions() {
        for (bytes, reason) in [
            (Vec::new(), "revision is 0 bytes"),
            (key(7, 2, b"")[..16].to_vec(), "revision is 16 bytes"),
            (key(7, 2, b"tt"), "revision is 19 bytes"),
            (key(7, 2, b"x"), "revision tombstone marker is 0x78"),
            (key(-7, 2, b""), "revision -7/2 is negative"),
            (key(7, -2, b""), "revision 7/-2 is negative"),
            ([0; 17].to_vec(), "revision separator (byte 8) is 0x00"),
        ] {
            let error = RevisionKey::parse(&bytes).unwrap_err().to_string();
            assert!(error.starts_with(reason), "{error}");
        }
    }
}

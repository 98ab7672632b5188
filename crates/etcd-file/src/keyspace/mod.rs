//! Lists and compares the live keys of databases, in key order and bounded memory.
//!
//! etcd stores every change in revision order, but a comparison needs the newest record of each key
//! in key order. So the records are sorted in a scratch file ([`read`]), overlaid with the changes
//! from the WAL ([`WalReplayOutcome`]) and compared in one merge pass ([`compare`]).

mod error;
mod key_state;
mod live_keys;
mod sorted_keys_file;
mod value_fingerprints;
mod value_lookup;
mod wal_replay;

pub use error::KeyspaceError;
pub use key_state::{KeyMetadata, MAX_KEY_BYTES};
pub use live_keys::{KeyDifference, KeyDifferenceKind, LiveKeys, compare};
pub use sorted_keys_file::{SortedKeys, read, select};
pub use value_fingerprints::{ValueFingerprinter, ValueLabelFn};
pub use value_lookup::{KeyFilter, RecordsByRevision, map_newest_values, newest_values, values_at};
pub use wal_replay::{SkippedWalEntries, WalReplayOutcome, replay, replay_up_to};

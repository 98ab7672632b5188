//! Lists and compares the live keys of databases, in key order and bounded memory.
//!
//! etcd stores every change in revision order, but a comparison needs the newest record of each key
//! in key order. So the records are sorted in a scratch file ([`read`]), overlaid with the changes
//! from the WAL ([`ReplayOutcome`]) and compared in one merge pass ([`compare`]).

mod compare;
mod error;
mod fingerprints;
mod key_sorter;
mod key_state;
mod live_keys;
mod lookup;
mod read;
mod replay;
mod select;
mod sorted;

pub use compare::{KeyDifference, KeyDifferenceKind, compare};
pub use error::KeyspaceError;
pub use fingerprints::{LabelFn, ValueFingerprinter};
pub use key_state::{KeyState, MAX_KEY_BYTES};
pub use live_keys::LiveKeys;
pub use lookup::{KeyFilter, map_newest_values, newest_values, values_at};
pub use read::read;
pub use replay::{ReplayOutcome, ReplayStop, replay, replay_up_to};
pub use select::{RecordsByRevision, select};
pub use sorted::SortedKeys;

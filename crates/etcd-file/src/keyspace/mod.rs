//! The keys that users see at the end of a database, in their order, in bounded memory.
//!
//! etcd stores every change of a key, ordered by revision. To compare two databases key by key, the newest record of each key is
//! needed, ordered by key. So the records are sorted in a scratch file ([`read`]), what a log adds is laid over them
//! ([`Replayed`]), and two sets of keys are compared in one merge ([`compare`]).

mod compare;
mod error;
mod key_sorter;
mod key_state;
mod live_keys;
mod lookup;
mod read;
mod replay;
mod select;
mod sorted;
mod sources;

pub use compare::{Change, ChangeType, compare};
pub use error::KeyspaceError;
pub use key_state::{KeyState, MAX_KEY_BYTES};
pub use live_keys::LiveKeys;
pub use lookup::{Wanted, newest, newest_values, values_at};
pub use read::read;
pub use replay::{Replayed, Stopped, replay, replay_up_to};
pub use select::{RecordsByRevision, select};
pub use sorted::SortedKeys;
pub use sources::{Fingerprints, LabelOf};

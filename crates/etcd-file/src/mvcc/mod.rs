//! Decodes and checks what etcd stores in its database: a record in the `key` bucket for every
//! change, plus members, leases, users, alarms and the applied raft index (etcd-io/etcd:
//! `server/storage/schema`, `server/storage/mvcc`).
//!
//! - `revision`, `key_value`, `records`: record decoding and iteration.
//! - `content`: the content check, built on `key_chains`, `gaps`, `keys`, `startup_checks` and `captured_values`.
//! - `hash_kv`, `live_key_sizes`: HashKV and the sizes of live keys.

pub(crate) mod buckets;
mod captured_values;
mod content;
mod gaps;
mod hash_kv;
mod key_chains;
mod key_value;
mod keys;
mod live_key_sizes;
mod records;
mod revision;
pub(crate) mod startup_checks;

pub use captured_values::CapturedValues;
pub use content::{ContentChecker, ContentSummary};
pub use hash_kv::{HashKvError, hash_kv};
pub use key_value::{KeyValue, KeyValueDecodeError};
pub(crate) use keys::{KeyHash, KeyHasher};
pub use live_key_sizes::{LiveKeyCallback, for_each_live_key};
pub use records::RecordsError;
pub(crate) use records::{decode_record, for_each_record};
pub use revision::{RecordKey, Revision, RevisionError};

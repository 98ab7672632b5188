//! Decodes and checks what etcd stores in its database: a record in the `key` bucket for every
//! change, plus members, leases, users, alarms and the applied raft index (etcd-io/etcd:
//! `server/storage/schema`, `server/storage/mvcc`).

pub mod bucket_names;
mod compaction;
mod content_check;
mod hash_kv;
mod key_history_check;
mod key_tracker;
mod key_value;
mod live_key_sizes;
mod revision;
mod revision_gaps;
pub(crate) mod startup_checks;

pub(crate) use compaction::Compaction;
pub use content_check::{ContentChecker, ContentSummary};
pub use hash_kv::{HashKvError, hash_kv};
pub(crate) use key_tracker::{KeyHash, KeyHasher};
pub use key_value::{CapturedKeyValues, KeyBucketError, KeyValue, KeyValueDecodeError};
pub(crate) use key_value::{decode_record, for_each_record};
pub use live_key_sizes::{LiveKeyCallback, for_each_live_key};
pub use revision::{ParseRevisionError, Revision, RevisionKey};

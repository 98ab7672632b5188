//! A restore: from a snapshot to a data directory that etcd starts from.
//!
//! The database is put in its place as a clone, or as a copy, and proven there. Then only the pages that must differ are written
//! again. Everything is built in a directory beside its place, and one rename publishes it. After a crash there is nothing that etcd
//! would start from, and the next restore begins again.

mod data_dir;
pub mod data_dir_lock;
mod database;
pub mod database_facts;
mod diff;
mod error;
pub mod etcd_log;
mod leftovers;
pub mod new_cluster;
mod objects;
mod old_data_dir;
pub mod options;
mod owner;
mod place_database;
mod plan;
mod point_in_time;
mod random;
mod refusal;
mod restore_point;
mod revision_floor;
mod select_snapshot;
mod settings;
mod source;
mod surviving_member;
mod verify;
mod wal_files;
mod wal_replay;
mod write_snapshot;

pub use etcd_file::keyspace::ChangeType;
pub use etcd_file::membership::StoredMember;

pub use data_dir::{Restored, restore};

pub use data_dir_lock::is_locked;

pub use diff::compare::{ChangedKey, Difference, KeyRecord, LogPart, Side};
pub use diff::report::{Summary, Totals, WriteError, kind_of, write_json};
pub use error::RestoreError;
pub use leftovers::{RECORD, restored_cluster};
pub use objects::{attachments_in, cluster_uid, value_in, values_in};
pub use old_data_dir::OldMember;
pub use options::{Backups, MemberFiles, RecoveryOptions};
pub use place_database::Placing;
pub use plan::{Accepted, Plan, plan};
pub use point_in_time::describe::in_both_zones;
pub use point_in_time::find::{find_point, reach};
pub use point_in_time::recovery_window::Span;
pub use point_in_time::roll_forward::caveats;
pub use random::random_id;
pub use refusal::Refusal;
pub use restore_point::{FoundPoint, Lost, RestorePoint, Wanted};
pub use select_snapshot::{
    ChoiceError, Chosen, LATEST, Latest, QUESTION, choose, described, latest, one_before,
};
pub use settings::{Identity, RestoreSettings, Witnesses};
pub use source::Source;
pub use surviving_member::{EtcdBinary, Survived, Survivor};
pub use verify::Proof;
pub use write_snapshot::{RaisedSnapshot, TemporarySnapshot, raise_snapshot, temporary_snapshot};

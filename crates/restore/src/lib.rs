//! Restores a snapshot to a data directory that etcd can start from.
//!
//! The database is cloned or copied into a staging directory and verified there. Only the pages
//! that must change are rewritten, and a single rename publishes the result. A crash leaves nothing
//! that etcd would start from, and the next restore starts over.
//!
//! - `select_snapshot`, `source`, [`options`]: choose and open what to restore.
//! - `plan`, [`new_cluster`]: decide the members, token and revision without changing anything.
//! - `data_dir`, `leftovers`: build the directory and clean up after interruptions.
//! - `point_in_time`, `wal_replay`: apply the change log or a WAL.
//! - `write_snapshot`: writes a snapshot for other tools to restore.
//! - `diff`: shows what a restore would change.

mod data_dir;
pub mod data_dir_lock;
mod database;
pub mod database_facts;
mod diff;
mod error;
pub mod etcd_log;
mod leftovers;
pub mod new_cluster;
pub mod newest;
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

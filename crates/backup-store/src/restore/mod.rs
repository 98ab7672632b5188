//! A restore: from a snapshot to a data directory that etcd starts from.
//!
//! The database is put in its place as a clone, or as a copy, and proven there. Then only the pages that must differ are written
//! again. Everything is built in a directory beside its place, and one rename publishes it. After a crash there is nothing that etcd
//! would start from, and the next restore begins again.

mod choice;
mod data_dir;
mod database;
mod difference;
mod difference_report;
mod earlier;
mod error;
mod evidence;
mod facts;
mod find_point;
mod later;
mod life;
mod lock;
mod log_files;
mod nearest;
mod objects;
mod old_data_dir;
mod options;
mod owner;
mod place;
mod plan;
mod point;
mod point_text;
mod proof;
mod random;
mod reach;
mod refusal;
mod replay;
mod same_data;
mod settings;
mod snapshot;
mod source;
mod survivor;
mod unfinished;

pub use etcd_file::keyspace::ChangeType;
pub use etcd_file::membership::StoredMember;

pub use choice::{
    ChoiceError, Chosen, LATEST, Latest, QUESTION, choose, described, latest, one_before,
};
pub use data_dir::{Restored, restore};
pub use difference::{ChangedKey, Difference, KeyRecord, LogPart, Side};
pub use difference_report::{Summary, Totals, WriteError, kind_of, write_json};
pub use error::RestoreError;
pub(crate) use facts::read_facts;
pub use find_point::{find_point, reach};
pub use later::caveats;
pub(crate) use lock::DB_FILE;
pub use lock::is_locked;
pub use objects::{attachments_in, cluster_uid, value_in, values_in};
pub use old_data_dir::OldMember;
pub use options::{Backups, MemberFiles, RecoveryOptions};
pub use place::Placing;
pub use plan::{Accepted, Plan, plan};
pub use point::{FoundPoint, Lost, RestorePoint, Wanted};
pub use point_text::in_both_zones;
pub use proof::Proof;
pub use random::random_id;
pub use reach::Span;
pub use refusal::Refusal;
pub use settings::{Identity, RestoreSettings, Witnesses};
pub use snapshot::{RaisedSnapshot, TemporarySnapshot, raise_snapshot, temporary_snapshot};
pub use source::Source;
pub use survivor::{EtcdBinary, Survived, Survivor};
pub use unfinished::{RECORD, restored_cluster};

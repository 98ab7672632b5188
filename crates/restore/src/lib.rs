//! Restores a snapshot to a data directory that etcd can start from.
//!
//! The database is cloned or copied into a staging directory and verified there. Only the pages
//! that must change are rewritten, and a single rename publishes the result. A crash leaves nothing
//! that etcd would start from, and the next restore starts over.
//!
//! A restored cluster is isolated from the old one: its token is derived from the restored data,
//! and its revision is bumped past any that clients may have seen.

mod backup_source;
mod build_data_dir;
mod caveat;
mod copy_database;
mod diff;
mod error;
pub mod etcd_fatal_log;
mod highest_seen_revision;
mod metadata_and_cleanup;
pub mod new_cluster;
pub mod newest_source;
mod plan;
mod point_in_time;
mod read_objects;
pub mod recovery_options;
mod recovery_target;
mod refusal;
mod resolver;
pub mod rewrite_database;
mod select_snapshot;
mod settings;
mod source;
mod stopped_member_state;
mod surviving_member;
pub mod v2_store;
mod verify;
mod wal_files;
mod wal_replay;
mod write_snapshot;

pub use backup_source::{BackupSource, LATEST};
pub use build_data_dir::{RestoreOutcome, restore};
pub use caveat::{Caveat, CaveatKind};
pub use copy_database::CopyMethod;
pub use diff::{
    ChangedKey, DiffKeyState, DiffSide, DiffSummary, DiffTotals, DiffWriteError, KeyspaceDiff,
    WalReplaySummary, display_kind, write_diff_json,
};
pub use error::RestoreError;
pub use metadata_and_cleanup::{RESTORE_METADATA_FILE, restored_cluster_id};
pub use plan::{RestorePlan, SourceCheckOptions, plan_restore};
pub use point_in_time::caveats::{caveats_after_backup, point_in_time_caveats};
pub use point_in_time::recovery_window::RestorableRange;
pub use point_in_time::resolve_target::{PointSearch, restorable_ranges};
pub use read_objects::{
    cluster_uid, read_stored_value, read_stored_values, read_volume_attachments,
};
pub use recovery_options::{CandidateBackupFilter, MemberRecoveryFiles, RecoveryOptions};
pub use recovery_target::{
    LostChanges, PointInTimeRevision, ResolvedRecoveryPoint, format_utc_and_local,
};
pub use refusal::RestoreRefusal;
pub use resolver::{HistoryChooser, OmittedChanges, ResolveError, Resolver, has_own_log};
pub use select_snapshot::{
    INCARNATION_PROMPT, LatestBackup, SelectSnapshotError, describe_backup, find_latest_backup,
    previous_verified_backup, related_repositories,
};
pub use settings::{ClusterIdSeed, ObservedRevisionSources, RestoreSettings, random_restore_id};
pub use source::RestoreSource;
pub use stopped_member_state::{DB_FILE, SNAP_DIR, StoppedMemberState, is_locked};
pub use surviving_member::{SurvivingMemberData, WalReplayedDatabase};
pub use verify::VerificationMethod;
pub use write_snapshot::{
    StandaloneSnapshot, TemporarySnapshot, temporary_snapshot, write_standalone_snapshot,
};

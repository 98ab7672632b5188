//! Contains the operator's controllers and their pure planning functions.
//!
//! - `default_backup`: creates `Backup/default`.
//! - `periodic_backup`: applies the DaemonSets or CronJob of each `Backup`.
//! - `etcd_backup`, `backup_removal`: run and clean up `EtcdBackup`s.
//! - `freshness`: reports stale backups.
//! - `volumes`: manages a backup volume for each node.
//! - `saved_backups`, `mirrored_backups`: preserve and sync `Backup` settings.
//! - `crd_problems`, `ignored_objects`: report incompatible CRDs and objects in the wrong group.
//! - `on_change`: the shared reconcile loop.

pub(crate) mod backup_progress;
pub(crate) mod backup_removal;
pub(crate) mod crd_problems;
pub(crate) mod default_backup;
pub(crate) mod etcd_backup;
pub(crate) mod etcd_backup_plan;
pub(crate) mod freshness;
pub(crate) mod ignored_objects;
pub(crate) mod mirrored_backups;
pub(crate) mod on_change;
pub(crate) mod periodic_backup;
pub(crate) mod saved_backups;
pub(crate) mod volume_state;
pub(crate) mod volumes;

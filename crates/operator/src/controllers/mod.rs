//! Contains the operator's controllers and their pure planning functions.
//!
//! - `default_backup`: creates `Backup/default`.
//! - `periodic_backup`: applies the DaemonSets or CronJob of each `Backup`.
//! - `etcd_backup`, `etcd_backup_cleanup`: run and clean up `EtcdBackup`s.
//! - `freshness`: reports stale backups.
//! - `volume_provisioning`: manages a backup volume for each node.
//! - `saved_backup_settings`, `openshift_settings_sync`: preserve and sync `Backup` settings.
//! - `crd_problems`, `wrong_api_group`: report incompatible CRDs and objects in the wrong group.
//! - `reconcile_loop`: the shared reconcile loop.

pub(crate) mod crd_problems;
pub(crate) mod default_backup;
pub(crate) mod etcd_backup;
pub(crate) mod etcd_backup_cleanup;
pub(crate) mod etcd_backup_plan;
pub(crate) mod freshness;
pub(crate) mod latest_backup_tracker;
pub(crate) mod openshift_settings_sync;
pub(crate) mod periodic_backup;
pub(crate) mod reconcile_loop;
pub(crate) mod saved_backup_settings;
pub(crate) mod volume_health;
pub(crate) mod volume_provisioning;
pub(crate) mod wrong_api_group;

//! Contains the operator's controllers and their pure planning functions.

pub(crate) mod crd_problems;
pub(crate) mod default_backup;
pub(crate) mod drill;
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

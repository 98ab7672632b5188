//! Defines the custom resources, their defaults and limits, and when a node's backups are stale.
//! Uses neither the network nor the clock.
//!
//! `Backup` and `EtcdBackup` belong to `lifeboat.etcd.io`. OpenShift's API groups, which released
//! builds used, are also supported; the installed CRDs determine which group is in use.

pub mod annotations;
pub mod api_group;
pub mod backup_settings;
pub mod cel_rules;
pub mod conditions;
pub mod drill_status;
pub mod etcd_status;
pub mod freshness;
pub mod offsite_target;
pub mod recovery_point_status;
pub mod resources;
pub mod validation;

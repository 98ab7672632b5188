//! Defines the custom resources, their defaults and limits, and when a node's backups are stale.
//! Uses neither the network nor the clock.
//!
//! `Backup` and `EtcdBackup` belong to `lifeboat.etcd.io`. OpenShift's API groups, which released
//! builds used, are also supported; the installed CRDs determine which group is in use.
//!
//! - [`resources`], [`offsite_target`]: the custom resources and their CRDs.
//! - [`annotations`], [`backup_settings`]: settings without a CRD field, and all settings.
//! - [`api_group`]: the API groups that the resources can be in.
//! - [`cel_rules`], [`validation`]: validation by the API server and by the operator.
//! - [`conditions`]: the types and reasons of conditions and events.
//! - [`freshness`]: whether the backups of a node, or of all nodes, are stale.

pub mod annotations;
pub mod api_group;
pub mod backup_settings;
pub mod cel_rules;
pub mod conditions;
pub mod freshness;
pub mod offsite_target;
pub mod resources;
pub mod validation;

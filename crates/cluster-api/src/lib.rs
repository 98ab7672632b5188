//! Defines the custom resources, their defaults and limits, and when a node's backups are stale.
//! Uses neither the network nor the clock.
//!
//! - [`resources`], [`offsite_target`]: the custom resources and their CRDs.
//! - [`annotations`]: the settings for which the CRD has no field.
//! - [`api_group`]: the API groups in which a cluster can have the resources.
//! - [`admission`], [`validation`]: what the API server and the operator reject.
//! - [`conditions`]: the types and reasons of conditions and events.
//! - [`freshness`]: whether the backups of a node, or of all nodes, are stale.

pub mod admission;
pub mod annotations;
pub mod api_group;
pub mod conditions;
pub mod freshness;
pub mod offsite_target;
pub mod resources;
pub mod settings;
pub mod validation;

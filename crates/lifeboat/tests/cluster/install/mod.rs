//! Tests installation and upgrades.

mod chart;
mod manifests;
mod monitoring;
mod namespaces;
mod permissions;
mod version_skew;

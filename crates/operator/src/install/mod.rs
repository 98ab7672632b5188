//! Generates and migrates the objects that make up an installation.
//!
//! Manifests and policies are built as JSON because they contain CEL and templates. The tests
//! validate them against an API server.

mod admission_policies;
pub mod api_group_migration;
mod crd_migration;
pub(crate) mod crds;
pub mod drill_admission;
pub mod etcd_sidecar;
pub mod kyverno_exceptions;
pub mod manifests;
pub mod monitoring;
mod openshift_scc;
mod pod_admission_rules;
mod rbac;

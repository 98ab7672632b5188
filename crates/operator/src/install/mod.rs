//! Generates and migrates the objects that make up an installation.
//!
//! Manifests and policies are built as JSON because they contain CEL and templates. The tests
//! validate them against an API server.
//!
//! - [`manifests`], [`monitoring`]: the operator's manifests, monitors and alerts.
//! - `rbac`, `admission_policies`, `pod_admission_rules`, `openshift_scc`: permissions and their limits.
//! - [`kyverno_exceptions`]: exceptions for Kyverno.
//! - [`etcd_sidecar`]: the backup server as a container in etcd's static pod.
//! - `crds`, [`api_group_migration`]: CRD creation and migration between API groups.

mod admission_policies;
pub mod api_group_migration;
mod crd_migration;
pub(crate) mod crds;
pub mod etcd_sidecar;
pub mod kyverno_exceptions;
pub mod manifests;
pub mod monitoring;
mod openshift_scc;
mod pod_admission_rules;
mod rbac;

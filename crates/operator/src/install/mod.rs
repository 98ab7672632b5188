//! Generates and migrates the objects that make up an installation.
//!
//! Manifests and policies are built as JSON because they contain CEL and templates. The tests
//! validate them against an API server.
//!
//! - [`manifests`], [`monitoring`]: the operator's manifests, monitors and alerts.
//! - `rbac`, `admission_policies`, `pod_policy`, `security_context`: permissions and their limits.
//! - [`policy_exceptions`]: exceptions for Kyverno.
//! - [`sidecar`]: the backup server as a container in etcd's static pod.
//! - `crds`, [`move_resources`]: CRD creation and migration between API groups.

mod admission_policies;
pub(crate) mod crds;
pub mod manifests;
pub mod monitoring;
mod move_crds;
pub mod move_resources;
mod pod_policy;
pub mod policy_exceptions;
mod rbac;
mod security_context;
pub mod sidecar;

//! What is installed in a cluster.
//!
//! Policies and manifests are JSON and not typed objects, because they contain CEL and templates. The API server checks them in the tests.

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

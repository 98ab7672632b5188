//! What is installed in a cluster.
//!
//! Policies and manifests are JSON and not typed objects, because they contain CEL and templates. The API server checks them in the tests.

mod constraints;
pub(crate) mod crds;
pub mod manifests;
pub mod monitoring;
mod move_crds;
pub mod move_resources;
mod pod_policy;
pub(crate) mod policies;
pub mod policy_exceptions;
mod rights;
pub mod sidecar;

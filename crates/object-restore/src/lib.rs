//! Restoring deleted or changed Kubernetes objects through the API server.

pub mod plan;

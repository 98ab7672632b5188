//! Plans the restore of deleted or changed Kubernetes objects: which objects to restore, with which
//! edits, and in what order. With the feature `kubernetes`, it also applies and undoes plans.

#[cfg(feature = "kubernetes")]
pub mod cluster;
pub mod plan;
pub mod requested_objects;

//! Plans the restore of deleted or changed Kubernetes objects: which objects to restore, with which
//! edits, and in what order.

pub mod plan;

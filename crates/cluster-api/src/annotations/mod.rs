//! Settings of `Backup/default` that are annotations, because the CRD has only the fields of
//! OpenShift's `Backup`.

pub mod change_log;
pub mod defragmentation;
pub mod placement;
pub mod snapshot_source;
pub mod tiered_retention;

//! Parses the settings of `Backup/default` that are annotations, because the CRD has only the
//! fields of OpenShift's `Backup`. Each module covers one setting or a related group.

pub mod change_log;
pub mod defragmentation;
pub mod placement;
pub mod snapshot_source;
pub mod tiered_retention;

//! Parses the settings of `Backup/default` that are annotations, because the CRD has only the
//! fields of OpenShift's `Backup`. Each module covers one setting or a related group.

pub mod change_log;
pub mod defragmentation;
pub mod placement;
pub mod snapshot_source;
pub mod tiered_retention;

/// Why the value of an annotation or flag cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSetting(String);

//! The commands that show Kubernetes objects as they were. The crate `queries` finds the results,
//! and these modules parse the flags and print tables, YAML and JSON.

pub(crate) mod get;
#[cfg(feature = "kubernetes")]
pub(crate) mod in_cluster;
pub(crate) mod log;
pub(crate) mod log_table;
pub(crate) mod print;
pub(crate) mod top;
pub(crate) mod upgrade_check;
mod upgrade_text;
pub(crate) mod which;

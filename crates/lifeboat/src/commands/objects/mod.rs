//! Implements the commands that show past states of Kubernetes objects. The `queries` crate finds
//! the results; these modules parse flags and print tables, YAML and JSON.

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

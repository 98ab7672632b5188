//! Implements the commands that show past states of Kubernetes objects. The `queries` crate finds
//! the results; these modules parse flags and print tables, YAML and JSON.

pub(crate) mod get;
mod history_table;
#[cfg(feature = "kubernetes")]
pub(crate) mod in_cluster;
pub(crate) mod object_history;
pub(crate) mod print;
pub(crate) mod raw;
pub(crate) mod selector_args;
pub(crate) mod top;
pub(crate) mod upgrade_check;
mod upgrade_text;

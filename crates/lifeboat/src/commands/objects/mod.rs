//! Implements the commands that show past states of Kubernetes objects. The `queries` crate finds
//! the results; these modules parse flags and print tables, YAML and JSON.

pub(crate) mod get;
mod history_output;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubectl_plugin;
pub(crate) mod object_history;
pub(crate) mod object_output;
pub(crate) mod raw_keys;
pub(crate) mod restore_keys;
pub(crate) mod selector_args;
pub(crate) mod top;
pub(crate) mod upgrade_check;

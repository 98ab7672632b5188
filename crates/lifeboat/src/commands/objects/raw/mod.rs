//! Implements the commands that work on raw keys, for etcd without Kubernetes.
//!
//! These are `restore-keys` and the `--raw` mode of `get`, `history` and `diff`.

pub(crate) mod diff;
pub(crate) mod get;
pub(crate) mod key_history;
pub(crate) mod key_selection;
mod key_value_format;
pub(crate) mod restore_keys;

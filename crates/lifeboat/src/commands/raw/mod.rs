//! Plain keys, for an etcd without Kubernetes: `--raw` of `get`, `log` and `diff`, and `restore-keys`.

pub(crate) mod diff;
pub(crate) mod get;
pub(crate) mod log;
pub(crate) mod restore_keys;
pub(crate) mod select;
mod text;

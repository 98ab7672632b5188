//! Objects of Kubernetes as they were: `get`, `log`, and what they share.
//!
//! A node reads its own backups and its change log (`read`), and passes on what it finds as [`line::Line`]s. Here or on the machine of a person they become
//! tables, YAML and JSON (`print`, `log_table`). `kubectl lifeboat` asks the nodes (`from_nodes`), and
//! joins their histories (`combined`).

mod before_deletion;
#[cfg(feature = "kubernetes")]
mod combined;
mod diff;
mod fill;
#[cfg(feature = "kubernetes")]
pub(crate) mod from_nodes;
pub(crate) mod get;
#[cfg(feature = "kubernetes")]
pub(crate) mod in_cluster;
#[cfg(feature = "kubernetes")]
mod jsonpath;
mod keys;
pub(crate) mod line;
pub(crate) mod log;
pub(crate) mod log_table;
mod newest;
pub(crate) mod now;
mod object_source;
pub(crate) mod print;
mod read;
pub(crate) mod roots;
mod tally;
pub(crate) mod top;
pub(crate) mod upgrade_check;
mod upgrade_text;
mod versions;
pub(crate) mod which;

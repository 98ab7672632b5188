//! Answers queries about the past state of a cluster: `get`, `history`, `diff`, `top` and
//! `upgrade-check`.
//!
//! - [`ClusterHistory`]: the queries. Results go to a [`ResultLineSink`], and warnings to a
//!   [`WarningHandler`].
//! - [`local`]: reads a backup directory or one snapshot.
//! - `remote` (feature `kubernetes`): runs the same queries in the pods of backup servers.
//! - [`result_line`]: the results, which are also the wire format between the two.
//! - [`raw_keys`]: queries for plain etcd keys.

mod error;
pub mod local;
mod query;
pub mod raw_keys;
#[cfg(feature = "kubernetes")]
pub mod remote;
pub mod result_line;
mod warning;

pub use error::QueryError;
pub use query::{
    BEFORE_DELETION, ClusterHistory, DiffQuery, GetQuery, LogQuery, ObjectSelector, PointInTime,
    ResultLineSink,
};
pub use warning::{QueryWarning, WarningHandler};

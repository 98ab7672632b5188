//! Answers queries about the past state of a cluster: `get`, `history`, `diff`, `top` and
//! `upgrade-check`.
//!
//! [`local`] and `remote` both implement [`ClusterHistory`], which sends results to a
//! [`ResultLineSink`] and warnings to a [`WarningHandler`]. [`result_line`] is their wire format.

#[cfg(feature = "kubernetes")]
pub mod browse;
mod error;
pub mod local;
mod query;
pub mod raw_keys;
#[cfg(feature = "kubernetes")]
pub mod remote;
pub mod result_line;

pub use error::QueryError;
pub use query::{
    BEFORE_DELETION, ClusterHistory, DiffQuery, GetQuery, LogQuery, ObjectSelector, PointInTime,
    QueryWarning, ResultLineSink, WarningHandler,
};

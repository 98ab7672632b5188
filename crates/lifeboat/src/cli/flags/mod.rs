//! Defines flags that several commands share.

#[cfg(feature = "kubernetes")]
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod node;
#[cfg(feature = "offsite")]
pub(crate) mod offsite;
pub(crate) mod point_in_time;
pub(crate) mod retention;
pub(crate) mod revision_bump;
#[cfg(feature = "kubernetes")]
pub(crate) mod secure_metrics;

//! Defines flags that several commands share.

pub(crate) mod bump;
#[cfg(feature = "kubernetes")]
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod moment;
pub(crate) mod node;
#[cfg(feature = "offsite")]
pub(crate) mod offsite;
pub(crate) mod retention;
#[cfg(feature = "kubernetes")]
pub(crate) mod secure_metrics;

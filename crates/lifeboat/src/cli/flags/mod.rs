//! Defines flags that several commands share.

pub(crate) mod etcd_connection;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubectl_connection;
pub(crate) mod node;
#[cfg(feature = "offsite")]
pub(crate) mod offsite;
pub(crate) mod point_in_time;
pub(crate) mod retention;
pub(crate) mod revision_bump;
#[cfg(feature = "kubernetes")]
pub(crate) mod secure_metrics;

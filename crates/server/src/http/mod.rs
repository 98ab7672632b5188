//! Serves the health and metrics endpoints of the backup server and the operator.

pub(crate) mod listener;
pub(crate) mod openmetrics;
#[cfg(feature = "kubernetes")]
pub(crate) mod secure;

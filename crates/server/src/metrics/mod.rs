//! Encodes the metrics of the backup server and the operator.

mod backup_metrics;
#[cfg(feature = "kubernetes")]
pub(crate) mod operator_metrics;

//! Encodes the metrics of the backup server and the operator.

mod backup_metrics;
mod etcd_quota;
#[cfg(feature = "kubernetes")]
pub(crate) mod operator_metrics;

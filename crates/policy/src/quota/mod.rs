//! Assesses etcd's database size against its quota.

pub mod advice;
pub mod thresholds;
pub mod usage;

//! Assesses etcd's database size against its quota.

pub mod cleanup_advice;
pub mod usage;

//! Assesses etcd's database size against its quota.

pub mod advice;
pub mod usage;

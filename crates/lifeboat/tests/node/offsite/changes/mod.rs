//! Tests continuous off-site backup with real etcd members, backup servers and an S3 server.

mod fixture;
mod reading;
mod total_loss;
mod uploading;

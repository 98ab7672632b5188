//! Tests of off-site backups.
#![cfg(feature = "offsite")]

mod advice;
mod catalog;
mod changes;
mod fixture;
mod lost_objects;
mod manual;
mod previous_cluster;
mod restored_history;
mod round_trip;
mod server;

//! Tests `verify` with real snapshots, malformed files and torn copies.

mod etcd_versions;
mod malformed_files;
mod torn_copies;

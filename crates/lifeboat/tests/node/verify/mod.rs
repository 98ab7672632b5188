//! Tests of `verify`.

mod etcd_versions;
mod malformed_files;
mod torn_copies;

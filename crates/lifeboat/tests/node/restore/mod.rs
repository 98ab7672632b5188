//! Tests of `restore`.

mod data_dir;
mod faults;
mod sources;

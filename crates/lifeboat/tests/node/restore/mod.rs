//! Tests `restore`: the data directories that it creates, its sources, and its failures.

mod data_dir;
mod faults;
mod origin;
mod quota;
mod sources;

//! Tests of the command line, its help and its reference.

mod help;
mod plugin_without_cluster;
mod reference;
mod spellings;
mod tutorial;
mod units;

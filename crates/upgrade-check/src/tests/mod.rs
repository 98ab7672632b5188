//! Tests that each problem is reported, and that a cluster without it has no findings.

mod cluster;
mod control_plane;
mod data;
mod hostile;
mod workload;

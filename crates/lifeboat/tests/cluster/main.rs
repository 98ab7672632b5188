//! Tests etcd-lifeboat on a real Kubernetes control plane with simulated nodes, whose pods run as
//! local processes.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod install;
mod manual;
mod object_restore;
mod operator;
mod plugin;
mod simulator;
mod stored_objects;
#[path = "../support/mod.rs"]
mod support;
mod ui;

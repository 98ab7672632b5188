//! Tests etcd-lifeboat end to end on kubeadm nodes with real kubelets and containerd.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod drill;
mod new_machine;
mod operator;
mod recover;
mod release;
mod restore;
mod sidecar;
#[path = "../support/mod.rs"]
mod support;
mod ui;
mod volumes;

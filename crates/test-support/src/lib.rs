//! Provides the fixtures that etcd-lifeboat's tests share.
//!
//! - [`bolt_file`], [`etcd_content`]: handcrafted database files.
//! - [`etcd_server`], [`etcd_client`], [`etcd_binaries`]: real etcd servers.
//! - `kubernetes`, `real_nodes`, [`systemd_machine`]: clusters and hosts.
//! - [`node_trees`]: the node file layout of each platform.
//! - [`object_stores`], [`azure_store`], [`http_server`], [`registry`]: servers on loopback.
//! - [`faulty_disk`], [`hanging_dir`], `lying_member`: fault injection.
//! - [`requirement`]: skipping tests that the host cannot run.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

pub mod azure_store;
pub mod bolt_file;
pub mod etcd_binaries;
pub mod etcd_client;
pub mod etcd_content;
pub mod etcd_server;
pub mod etcd_start;
pub mod faulty_disk;
pub mod hanging_dir;
pub mod http_server;
#[cfg(feature = "kubernetes")]
pub mod kubernetes;
#[cfg(feature = "lying-member")]
pub mod lying_member;
mod node_texts;
pub mod node_trees;
pub mod object_stores;
pub mod peak_memory;
pub mod pki;
pub mod private_network;
#[cfg(feature = "kubernetes")]
pub mod real_nodes;
pub mod registry;
pub mod requirement;
pub mod reserved_port;
pub mod scratch_dir;
pub mod store_programs;
pub mod systemd_machine;
pub mod tools;
pub mod web_ui;

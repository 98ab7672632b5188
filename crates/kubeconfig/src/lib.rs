//! Connects to an API server as kubectl does, so that the plugin works wherever kubectl works.
//!
//! kube-rs differs from client-go in how it merges kubeconfig files, chooses a proxy, loads client
//! certificates and runs credential plugins, and its errors contain passwords. This crate replaces
//! those parts and returns an ordinary [`kube::Client`]. Each file names the part of client-go
//! v0.37 whose behavior it follows.

mod client_factory;
mod connection_settings;
mod credentials;
mod error;
mod exec_plugin;
mod http_transport;
mod loader;
mod oidc;
mod proxy;
mod tls;

pub use client_factory::KubeClientFactory;
pub use connection_settings::{ConnectionSettings, KubeconfigOverrides};
pub use error::Error;

//! Connects to an API server as kubectl does, so that the plugin works wherever kubectl works.
//!
//! kube-rs differs from client-go in how it merges kubeconfig files, chooses a proxy, loads client
//! certificates and runs credential plugins, and its errors contain passwords. This crate replaces
//! those parts and returns an ordinary [`kube::Client`]. Each file names the part of client-go
//! v0.37 whose behavior it follows.
//!
//! - `file`, `settings`: the kubeconfig files, and what the flags select from them.
//! - `proxy`, `tls`, `transport`: the connection.
//! - `credentials`, `exec`, `oidc`: the user's identity.
//! - `client`: puts them together.

mod client;
mod credentials;
mod error;
mod exec;
mod file;
mod oidc;
mod proxy;
mod settings;
mod tls;
mod transport;

pub use client::ApiServerConnection;
pub use error::Error;
pub use settings::{ConnectionSettings, KubeconfigOverrides};

//! Holds the state shared by the components of a simulated node.

use super::container::Spawner;
use super::image::FakeImageStore;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

pub(super) struct FakeNodeContext {
    pub(super) node: String,
    /// The version that the kubelet reports: the version of the API server.
    pub(super) version: String,
    /// The directory that stands in for the node's root.
    pub(super) root: PathBuf,
    /// The directory for the files of pods.
    pub(super) pods: PathBuf,
    pub(super) client: kube::Client,
    pub(super) images: Arc<Mutex<FakeImageStore>>,
    pub(super) spawner: Spawner,
    /// Whether pods reach the API server over IPv6, as in an IPv6-only cluster.
    pub(super) only_ipv6: AtomicBool,
    /// The pod IP on this node. All nodes share one host, so by default they share it too.
    pub(super) pod_address: Mutex<String>,
    /// The port on which pods reach the API server.
    pub(super) api_port: u16,
    /// The port of the streaming server for logs and exec.
    pub(super) streams_port: u16,
}

impl FakeNodeContext {
    pub(super) fn pod_address(&self) -> String {
        self.pod_address.lock().unwrap().clone()
    }
}

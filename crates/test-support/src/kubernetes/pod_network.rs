//! Configures the addresses that pods use.

use super::cluster::TestCluster;
use std::sync::atomic::Ordering;

impl TestCluster {
    /// Makes new pods on a node reach the API server over IPv6 only.
    pub fn use_only_ipv6(&self, node: &str) {
        let context = &self.contexts[node];
        context.only_ipv6.store(true, Ordering::Relaxed);
    }

    /// Sets the address of new pods on a node, so that pods on different nodes can use the same
    /// ports. The host must have this address.
    pub fn set_pod_address(&self, node: &str, address: &str) {
        *self.contexts[node].pod_address.lock().unwrap() = address.into();
    }
}

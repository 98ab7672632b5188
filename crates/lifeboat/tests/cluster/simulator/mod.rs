//! Tests the simulated cluster itself.
#![allow(dead_code, missing_docs)]

mod faults;
mod lifecycle;
mod pods;

use crate::support::node::wait_until;
use std::process::Command;
use test_support::etcd_binaries::require_default;
use test_support::kubernetes::binaries;
use test_support::kubernetes::cluster::{TestCluster, TestClusterOptions};
use test_support::kubernetes::image::FakeImageStore;

/// Returns the options for a cluster, or `None` if the test must be skipped.
pub(crate) fn options(nodes: usize) -> Option<TestClusterOptions> {
    let root = Command::new("unshare").args(["--mount", "true"]).status();
    if !root.is_ok_and(|status| status.success()) {
        test_support::requirement::skip("no mounts of one's own: run as root");
        return None;
    }
    Some(TestClusterOptions {
        nodes,
        kubernetes: binaries::require()?,
        etcd: require_default()?,
        openshift: None,
        images: FakeImageStore::default(),
        etcd_flags: Vec::new(),
    })
}

/// A field of an object, as kubectl prints it.
pub(crate) fn field(cluster: &TestCluster, object: &[&str], path: &str) -> String {
    let path = format!("jsonpath={{{path}}}");
    cluster.kubectl_ok(&[&["get"], object, &["-o", &path]].concat())
}

pub(crate) fn wait_for_field(cluster: &TestCluster, object: &[&str], path: &str, value: &str) {
    wait_until(&format!("{path} of {object:?} to be {value:?}"), || {
        (field(cluster, object, path) == value).then_some(())
    });
}

//! Provides the helpers that the test binaries share. Each binary uses only some of them.
#![allow(dead_code)]

pub(crate) mod cluster;
pub(crate) mod full_etcd;
pub(crate) mod kubeadm;
pub(crate) mod manual;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod platform_node;
pub(crate) mod workstation;

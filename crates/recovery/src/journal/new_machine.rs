//! Defines the part of a journal that describes a restore onto a new machine.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::net::IpAddr;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMachineRecord {
    pub name: String,
    pub address: IpAddr,
    /// The paths that the restore creates, parents first. A rollback removes them.
    pub created: Vec<String>,
    /// Whether all of `created` exists. Until then, the machine cannot be loaded as a node.
    pub is_installed: bool,
    /// The URLs at which the original cluster would answer.
    pub old_urls: Vec<String>,
    /// The files with the CAs that issued the certificates of etcd and the API server.
    pub ca_files: Vec<String>,
    /// `None` for a machine that runs only etcd.
    pub kubernetes: Option<ReplacedControlPlane>,
}

/// What has to change in Kubernetes when one machine replaces the control plane.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplacedControlPlane {
    /// The UIDs of the lost control-plane Nodes, by name.
    pub nodes: BTreeMap<String, String>,
    /// The addresses of those Nodes.
    pub hosts: Vec<String>,
    /// The `controlPlaneEndpoint`, unless it is unset or the address of a lost node.
    pub endpoint: Option<String>,
    /// Whether kubeadm lets additional control-plane nodes join.
    pub accepts_joins: bool,
    /// The labels and taints that the new Node inherits.
    pub labels: Map<String, Value>,
    pub taints: Vec<Value>,
}

//! Inspects the node, the other members and the backups without changing anything.

pub(crate) mod cluster_identity;
pub(crate) mod component_logs;
pub(crate) mod etcd_binary;
pub(crate) mod node_and_peers;
pub(crate) mod node_facts;
pub(crate) mod recovery_options;

//! What a person does after a disaster, step by step. `cluster-restore` prints these steps on a node, and the runbook has them on paper, so
//! both say the same.

pub mod cluster_restore;
pub mod kops;
pub mod kubeadm;
pub mod openshift;
pub mod rancher;
pub mod scenarios;

pub use text::instruction::{Instruction, numbered};

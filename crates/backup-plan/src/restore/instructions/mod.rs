//! What a person does after a disaster, step by step. `cluster-restore` prints these steps on a node, and the runbook has them on paper, so
//! both say the same.

pub mod cases;
pub mod kops;
pub mod kubeadm;
pub mod openshift;
pub mod ours;
pub mod rancher;

pub use crate::instruction::{Instruction, numbered};

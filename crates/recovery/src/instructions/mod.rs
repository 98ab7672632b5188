//! Builds the step-by-step recovery instructions for an administrator. `cluster-restore` and the
//! printable runbook share them, so the two always agree.

pub mod cluster_restore;
pub mod kops;
pub mod kubeadm;
pub(crate) mod new_machine;
pub mod openshift;
pub mod rancher;
pub mod runbook_scenarios;

pub use text::manual_steps::{ManualStep, format_numbered};

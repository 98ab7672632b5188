//! Builds the step-by-step recovery instructions for an administrator. `cluster-restore` and the
//! printable runbook share them, so the two always agree.
//!
//! - [`cluster_restore`]: platforms that etcd-lifeboat restores itself.
//! - [`kops`], [`kubeadm`], [`openshift`], [`rancher`]: procedures that use a platform's own tools.
//! - [`runbook_scenarios`]: the runbook's failure scenarios.

pub mod cluster_restore;
pub mod kops;
pub mod kubeadm;
pub mod openshift;
pub mod rancher;
pub mod runbook_scenarios;

pub use text::manual_steps::{ManualStep, format_numbered};

//! Plans how to free space in etcd, without doing any I/O.
//!
//! The plan is recomputed from the cluster's state after each step, so an interrupted run can
//! resume and a leader change needs no special handling. The user's guide is
//! `docs/runbooks/quota-exceeded.md`.
//!
//! - `facts`: the cluster's state.
//! - `steps`, `refusal`, `caveats`: the steps, their preconditions and their unverifiable risks.
//! - `auto_defrag`: the rules for unattended defragmentation.
//! - `deletion`: the resources that are safe to delete in bulk.

mod caveats;
mod deletion;
mod facts;
mod refusal;
mod steps;

pub use auto_defrag::{AutoDefragAction, AutoDefragBlocker, is_in_defrag_slot, plan_auto_defrag};
pub use caveats::caveats;
pub use deletion::{DeletableResource, DeletionRefusal, check_deletable};
pub use facts::{
    AbsenceReason, ClusterSpace, EtcdAlarm, LiveDataSize, MemberAvailability, MemberSpace,
    MemberSpaceStatus, has_reclaimable_space,
};
pub use refusal::{ReclaimLimits, ReclaimRefusal, refusals};
pub use steps::{PauseEstimate, ReclaimProgress, ReclaimStep, remaining_steps};

mod auto_defrag;
#[cfg(test)]
mod tests;

//! Plans how to free space in etcd, without doing any I/O.
//!
//! The plan is recomputed from the cluster's state after each step, so an interrupted run can
//! resume and a leader change needs no special handling. The user's guide is
//! `docs/runbooks/quota-exceeded.md`.
//!
//! - `space_usage`: the cluster's state.
//! - `steps`, `preconditions`, `unchecked_risks`: the steps, their preconditions and their
//!   unverifiable risks.
//! - `auto_defrag`: the rules for unattended defragmentation.
//! - `deletable_resources`: the resources that are safe to delete in bulk.

mod deletable_resources;
mod preconditions;
mod space_usage;
mod steps;
mod unchecked_risks;

pub use auto_defrag::{AutoDefragAction, AutoDefragBlocker, is_in_defrag_slot, plan_auto_defrag};
pub use deletable_resources::{BulkDeleteRefusal, DeletableResource, check_deletable};
pub use preconditions::{DefragSafetyLimits, ReclaimRefusal, refusals};
pub use space_usage::{
    ClusterSpaceUsage, EtcdAlarm, InspectedMember, LiveDataSize, MemberAvailability,
    MemberDbStatus, MemberUnavailableReason, has_reclaimable_space,
};
pub use steps::{DefragPauseEstimate, ReclaimProgress, ReclaimStep, remaining_steps};
pub use unchecked_risks::caveats;

mod auto_defrag;
#[cfg(test)]
mod tests;

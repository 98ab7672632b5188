//! Plans how to free space in etcd, without doing any I/O.
//!
//! The plan is recomputed from the cluster's state after each step, so an interrupted run can
//! resume and a leader change needs no special handling. The user's guide is
//! `docs/runbooks/quota-exceeded.md`.

mod auto_defrag;
mod deletable_resources;
mod preconditions;
mod space_usage;
mod steps;
#[cfg(test)]
mod tests;

pub use auto_defrag::{AutoDefragAction, AutoDefragBlocker, is_in_defrag_slot, plan_auto_defrag};
pub use deletable_resources::{BulkDeleteRefusal, DeletableResource, check_deletable};
pub use preconditions::{DefragSafetyLimits, ReclaimRefusal, caveats, refusals};
pub use space_usage::{
    ClusterSpaceUsage, EtcdAlarm, InspectedMember, LiveDataSize, MemberAvailability,
    MemberDbStatus, MemberUnavailableReason, has_reclaimable_space,
};
pub(crate) use steps::defragments;
pub use steps::{DefragPauseEstimate, ReclaimProgress, ReclaimStep, remaining_steps};

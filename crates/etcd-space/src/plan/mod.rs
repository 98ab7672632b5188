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

pub use auto_defrag::{Obstacle, Turn, is_own_time, own_turn};
pub use caveats::caveats;
pub use deletion::{Deletion, Stays, deletion};
pub use facts::{Absence, Alarm, Facts, Live, Member, Serving, State, can_win};
pub use refusal::{Limits, Refusal, refusals};
pub use steps::{Done, Pause, Step, steps};

mod auto_defrag;
#[cfg(test)]
mod tests;

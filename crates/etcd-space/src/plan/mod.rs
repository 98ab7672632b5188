//! etcd is full: what is known of it, what forbids to free space, and the steps that free it.
//!
//! A command asks after each step again, with the state that it finds then. So one that was killed goes on, and a leader that changes in the middle is
//! a usual case. `docs/runbooks/quota-exceeded.md` is for the person who runs it.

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

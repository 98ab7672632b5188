//! etcd is full: what is known of it, what forbids to free space, and the steps that free it.
//!
//! A command asks after each step again, with the state that it finds then. So one that was killed goes on, and a leader that changes in the middle is
//! a usual case. `docs/runbooks/quota-exceeded.md` is for the person who runs it.

mod advice;
mod caveats;
mod deletion;
mod facts;
mod forecast;
mod fullness;
mod own_turn;
mod refusal;
mod steps;
mod thresholds;
mod window;

pub use advice::advice;
pub use caveats::caveats;
pub use deletion::{Deletion, Stays, deletion};
pub use facts::{Absence, Alarm, Facts, Live, Member, Serving, State, can_win};
pub use forecast::forecast;
pub use fullness::{days_until, fullness, warning};
pub use own_turn::{Obstacle, Turn, is_own_time, own_turn};
pub use refusal::{Limits, Refusal, refusals};
pub use steps::{Done, Pause, Step, steps};
pub(crate) use thresholds::is_nearly_full;
pub use window::{NotAWindow, Window};

#[cfg(test)]
mod tests;

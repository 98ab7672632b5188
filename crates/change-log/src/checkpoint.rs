//! Defines the evidence from which the RPO is measured.

use jiff::Timestamp;

/// Records that the log on disk has every change that the cluster had committed at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The time just before the linearizable read that returned `revision`.
    pub at: Timestamp,
    pub revision: i64,
    pub is_leader: bool,
}

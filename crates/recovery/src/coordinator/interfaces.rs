//! Defines how the coordinator reaches the nodes and the administrator, and how a run ends.

use super::protocol::{ClusterContents, Command, ManagedNode, Reply};
use crate::decision::facts::NodeFacts;
use crate::decision::{Refusal, Step};
use crate::journal::plan::RecoveryPlan;

/// The sessions on all connected hosts, which are numbered from zero.
pub trait Sessions {
    fn count(&self) -> usize;

    /// Runs the commands concurrently, and returns their replies in the same order.
    fn run(&mut self, commands: Vec<(usize, Command)>) -> Result<Vec<Reply>, Failure>;
}

/// What the administrator is asked to confirm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposal {
    Restore(Box<RecoveryPlan>),
    Resume(Box<RecoveryPlan>),
    Rejoin(Vec<String>),
}

#[derive(Debug, Clone, Copy)]
pub enum Activity<'a> {
    /// An operation that no administrator is attached to is still running on this node.
    WaitingForLock(&'a str),
    Validating,
    BackingUp(&'a str),
    BackupFailed {
        node: &'a str,
        problem: &'a str,
    },
    Step(&'a Step),
    /// The last step has yet to take effect.
    Verifying,
}

pub trait Administrator {
    /// Shows a proposal, with the facts that it rests on and the nodes' warnings.
    fn propose(&mut self, nodes: &[NodeFacts], proposal: &Proposal, warnings: &[String]);

    fn confirm(&mut self, proposal: &Proposal) -> bool;

    /// Asks whether to start the controllers on the restored data.
    fn release(&mut self, node: &str, contents: &ClusterContents) -> bool;

    fn report(&mut self, activity: Activity<'_>);

    /// Waits for about a second.
    fn wait(&mut self);
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Every member was verified to be healthy.
    Healthy,
    /// The proposal was shown, but this is a dry run.
    Proposed,
    NotConfirmed,
    /// The cluster is restored on this node, whose controllers are still stopped.
    Paused(String),
    Refused(Refusal),
    /// The steps were run, but the cluster is not in the expected state.
    Unexpected,
    Busy {
        node: String,
        holder: Option<String>,
    },
    /// The host with this number has no etcd.
    Blank(usize),
    /// These hosts belong to a platform that has its own restore tools.
    Managed(Vec<(usize, ManagedNode)>),
}

/// A command failed, or its connection was lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub host: usize,
    pub problem: String,
}

pub struct Report {
    pub outcome: Result<Outcome, Failure>,
    /// The latest facts.
    pub nodes: Vec<NodeFacts>,
    pub confirmed: Option<Proposal>,
    /// Whether this run has changed any node.
    pub has_changed: bool,
}

//! Defines the messages between `recover` and the session on each node.
//!
//! Both ends run the same build, so the format is not versioned.

use crate::decision::JoinTarget;
use crate::decision::facts::{NodeFacts, ValidatedOptions};
use crate::journal::plan::RecoveryPlan;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The requested data, with any relative time evaluated on the workstation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceQuery {
    pub backup: Option<String>,
    pub time: Option<Timestamp>,
    pub revision: Option<i64>,
    pub newest: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Identify(SourceQuery),
    /// Locks out other recoveries until the session ends. Holds the administrator's name.
    Lock(String),
    Survey,
    Validate(SourceQuery),
    /// Checks that the node can be restored, while the cluster may still be running.
    CheckRestore(Box<RecoveryPlan>),
    /// Checks that the node can join a cluster, and reach this endpoint if there is one yet.
    CheckJoin(Option<String>),
    BackUp,
    /// Journals the plan without stopping anything.
    Record(Box<RecoveryPlan>),
    Fence(Option<Box<RecoveryPlan>>),
    /// Restores the journaled plan. Holds the other members, which are all fenced or excluded.
    Restore(Vec<String>),
    Resume(Option<String>),
    ListContents,
    /// Starts the controllers and restarts the kubelet.
    Continue,
    Join(JoinTarget),
    Finish,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Identity(NodeIdentity),
    /// Another process has the lock. Holds its administrator, if one is still connected.
    Busy(Option<String>),
    Facts(Box<NodeFacts>),
    Options(ValidatedOptions),
    Warnings(Vec<String>),
    Contents(ClusterContents),
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeIdentity {
    /// Holds the name of the node's member.
    Member(String),
    /// The platform restores etcd with its own tools.
    Managed(ManagedNode),
    /// etcd is not set up on the machine.
    Blank,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedNode {
    pub has_quorum: bool,
    /// Whether the others have quorum, so that `steps` repair only this member.
    pub is_member_lost: bool,
    /// The revision that `steps` restore. `None` if they restore nothing.
    pub revision: Option<i64>,
    pub steps: String,
}

/// The restored Kubernetes objects, for the user to check during the pause.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterContents {
    /// The first of `node_count` names.
    pub nodes: Vec<String>,
    pub node_count: u64,
    pub pod_count: u64,
}

/// What a session sends. Every command ends with one `Reply`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Progress(String),
    Warning(String),
    /// Objects that the user should review before the controllers start.
    Review(String),
    Reply(Reply),
}

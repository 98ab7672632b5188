//! Defines the request and the result of a decision.

use crate::journal::plan::{RecoveryPlan, Selection};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub selection: Selection,
    /// The members that the user confirms are powered off or destroyed.
    pub without: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Healthy,
    /// The cluster has quorum, and these nodes have yet to become working members of it.
    Rejoin {
        members: Vec<String>,
        next: Step,
    },
    /// The decision depends on the recovery options of these nodes.
    NeedsOptions(Vec<String>),
    /// A new plan, which the user has to confirm.
    Restore(Box<RecoveryPlan>),
    /// The next step of the plan in progress.
    Resume {
        plan: Box<RecoveryPlan>,
        next: Step,
    },
    Refuse(Refusal),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Fence(Vec<String>),
    /// Restores the plan's node. `without` has every name under which it may know the others.
    Restore {
        node: String,
        without: Vec<String>,
    },
    /// Finishes an interrupted restore, or a join through `endpoint`.
    Resume {
        node: String,
        endpoint: Option<String>,
    },
    /// Starts the controllers of a restored node, if the user agrees.
    Release(String),
    Join {
        node: String,
        target: JoinTarget,
    },
    /// Waits for the API server of a node that has joined.
    Wait(String),
    /// Starts the controllers of a node that has joined.
    Continue(String),
    /// Closes the plan on its node.
    Finish(String),
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct JoinTarget {
    pub endpoint: String,
    pub history: crate::journal::plan::History,
    /// The members of the other fenced nodes. etcd adds no member while one is down
    /// (etcd-io/etcd: `mayAddMember` in `server/etcdserver/server.go`).
    pub stale_members: Vec<u64>,
}

/// Why nothing can be done safely. All names are those of etcd members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    Duplicate(String),
    DifferentCas(String, String),
    /// The two nodes know no member in common.
    Unrelated(String, String),
    UnknownQuorum {
        node: String,
        problem: String,
    },
    CorruptAlarm(String),
    NoSpaceAlarm,
    /// Lists the members of each cluster that has quorum.
    TwoClusters(Vec<Vec<String>>),
    /// `node` has data that the running cluster lacks, but that cluster may be the intended one.
    Disputed {
        running: Vec<String>,
        node: String,
    },
    /// Each of these nodes has a plan to restore it.
    ConflictingPlans(Vec<String>),
    /// The node has an unfinished operation that is not part of a plan.
    Unfinished(String),
    /// `--newest` could mean the data from before or after this rollback.
    RollbackInProgress(Box<RecoveryPlan>),
    /// Repeating the request would roll back a second time.
    RestoredClusterDown(String),
    /// The node cannot reach the members that have quorum.
    Partitioned(String),
    /// The cluster has quorum without the members `down`, which are not connected. The nodes in
    /// `blocked` cannot rejoin it as long as they are.
    MembersDown {
        down: Vec<String>,
        blocked: Vec<String>,
    },
    /// The running cluster does not know this node, and there is no backup to show that it has the
    /// data. It may be a wiped first member.
    Unverifiable(String),
    /// Too few other members report quorum for these nodes to be stopped.
    NeededForQuorum(Vec<String>),
    NotRunning {
        node: String,
        components: Vec<String>,
    },
    /// These members are neither connected nor excluded.
    Unreachable(Vec<String>),
    /// An excluded member responds, or is one of the hosts.
    NotGone(String),
    /// These members are a majority, and could regain quorum without any loss.
    DataIntact(Vec<String>),
    /// The node was fenced while the cluster worked, so the newest data may be unwanted.
    FencedWhileHealthy(String),
    /// The selected node is not one of the hosts.
    NoSuchNode(String),
    /// Lists a node with each of several histories.
    Ambiguous(Vec<String>),
    /// The best data, on this node, is from a cluster that a later restore replaced.
    Replaced(String),
    NothingToRestore,
}

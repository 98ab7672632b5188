//! Decides what `cluster-restore --rollback` does in each state of a node. No state is a dead end:
//! where a rollback is impossible, `--stand-down` applies.
//!
//! The old member restarts only if no member of a new cluster has been started on the node.
//! Anything else risks split brain.

use crate::journal::{Journal, NodeOperation, OperationStep};
use serde::{Serialize, Serializer};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RollbackAction {
    /// Nothing has been stopped yet. Removes what was built.
    Forget,
    /// Moves everything back and restarts the old member.
    OldMember,
    /// Fences the node. Either no new member was started, or it can still leave its cluster.
    StandDown,
    /// Fences the node and never restarts the old member, because the new one may have served.
    GiveUp,
    /// A rollback is not possible.
    Closed,
}

/// The on-disk state of a node that a rollback depends on.
#[derive(Debug, Clone, Copy)]
pub struct RollbackNodeState {
    /// Whether the kubelet or systemd may start etcd.
    pub etcd_can_start: bool,
    /// Whether the old member's data exists, in place or moved aside. Without it, etcd would start
    /// empty.
    pub has_old_member: bool,
}

impl RollbackAction {
    #[must_use]
    pub fn for_journal(journal: &Journal, node: RollbackNodeState) -> Self {
        match journal.operation {
            // Finish what an earlier rollback started.
            NodeOperation::StandDown if journal.is_unfinished_rollback_fence() => Self::StandDown,
            NodeOperation::StandDown if node.has_old_member && !journal.began_new_cluster => {
                Self::OldMember
            }
            NodeOperation::StandDown if journal.is_undone => Self::StandDown,
            NodeOperation::StandDown => Self::Closed,
            // The cluster may need a voting member for quorum.
            NodeOperation::Join if journal.next > OperationStep::Promote => Self::Closed,
            NodeOperation::Join => Self::StandDown,
            NodeOperation::Restore | NodeOperation::RestoreFromDisk => {
                // During a rollback, the member that can start is the old one.
                if !journal.is_undone && journal.next > OperationStep::StartEtcd {
                    Self::Closed
                } else if !journal.is_undone
                    && journal.next == OperationStep::StartEtcd
                    && node.etcd_can_start
                {
                    Self::GiveUp
                } else if journal.was_stood_down {
                    Self::StandDown
                } else if journal.next == OperationStep::Build {
                    Self::Forget
                } else if node.has_old_member {
                    Self::OldMember
                } else {
                    Self::StandDown
                }
            }
        }
    }

    /// Serializes whether a rollback is possible, for the diagnosis JSON.
    pub(crate) fn serialize_is_possible<S: Serializer>(
        &self,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        (*self != Self::Closed).serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    const ALL: [NodeOperation; 4] = [
        NodeOperation::Restore,
        NodeOperation::RestoreFromDisk,
        NodeOperation::StandDown,
        NodeOperation::Join,
    ];

    fn journal(operation: NodeOperation, next: OperationStep) -> Journal {
        let id = "0123456789abcdef";
        let begun = Journal::begin(operation, &[], None, id, Timestamp::UNIX_EPOCH);
        Journal { next, ..begun }
    }

    fn on_node(etcd_can_start: bool, has_old_member: bool) -> RollbackNodeState {
        RollbackNodeState {
            etcd_can_start,
            has_old_member,
        }
    }

    #[test]
    fn restore_is_reversible_until_new_member_starts() {
        let restore = |next, can_start| {
            RollbackAction::for_journal(
                &journal(NodeOperation::Restore, next),
                on_node(can_start, true),
            )
        };
        assert_eq!(restore(OperationStep::Build, true), RollbackAction::Forget);
        assert_eq!(
            restore(OperationStep::Place, false),
            RollbackAction::OldMember
        );
        assert_eq!(
            restore(OperationStep::StartEtcd, false),
            RollbackAction::OldMember
        );
        assert_eq!(
            restore(OperationStep::StartEtcd, true),
            RollbackAction::GiveUp
        );
        assert_eq!(
            restore(OperationStep::StartApiServer, true),
            RollbackAction::Closed
        );
        let undone = Journal {
            is_undone: true,
            ..journal(NodeOperation::Restore, OperationStep::StartEtcd)
        };
        let way = RollbackAction::for_journal(&undone, on_node(true, true));
        assert_eq!(
            way,
            RollbackAction::OldMember,
            "what can start is the old one"
        );
    }

    #[test]
    fn interrupted_rollback_can_always_finish() {
        for operation in [
            NodeOperation::Restore,
            NodeOperation::RestoreFromDisk,
            NodeOperation::StandDown,
        ] {
            for next in operation.steps() {
                for (can_start, has_old) in
                    [(false, false), (false, true), (true, false), (true, true)]
                {
                    let undone = Journal {
                        is_undone: true,
                        ..journal(operation, *next)
                    };
                    let way = RollbackAction::for_journal(&undone, on_node(can_start, has_old));
                    assert!(
                        ![RollbackAction::Closed, RollbackAction::GiveUp].contains(&way),
                        "{undone:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn rollback_never_starts_empty_member() {
        for operation in ALL {
            for next in operation.steps() {
                for is_undone in [false, true] {
                    let journal = Journal {
                        is_undone,
                        ..journal(operation, *next)
                    };
                    let way = RollbackAction::for_journal(&journal, on_node(false, false));
                    assert_ne!(way, RollbackAction::OldMember, "{journal:?}");
                }
            }
        }
    }

    #[test]
    fn old_member_never_restarts_after_new_cluster() {
        let given_up = Journal {
            began_new_cluster: true,
            ..journal(NodeOperation::Restore, OperationStep::StartEtcd).to_rollback_fence()
        };
        let id = "0123456789abcdef";
        for operation in ALL {
            for next in operation.steps() {
                let begun = Journal::begin(operation, &[], Some(&given_up), id, Timestamp::now());
                let later = Journal {
                    next: *next,
                    ..begun
                };
                let down = Journal {
                    next: OperationStep::Done,
                    ..later.to_rollback_fence()
                };
                for journal in [down, later] {
                    let way = RollbackAction::for_journal(&journal, on_node(false, true));
                    assert_ne!(way, RollbackAction::OldMember, "{journal:?}");
                }
            }
        }
    }

    #[test]
    fn old_member_never_restarts_after_join() {
        for next in [
            OperationStep::AddMember,
            OperationStep::StartEtcd,
            OperationStep::Promote,
        ] {
            let down = Journal {
                next: OperationStep::Done,
                ..journal(NodeOperation::Join, next).to_rollback_fence()
            };
            let way = RollbackAction::for_journal(&down, on_node(false, true));
            assert_eq!(way, RollbackAction::Closed, "{next:?}");
        }
    }

    #[test]
    fn next_rollback_finishes_interrupted_fence() {
        let mut down = journal(NodeOperation::Join, OperationStep::MoveAside).to_rollback_fence();
        assert_eq!(
            RollbackAction::for_journal(&down, on_node(true, true)),
            RollbackAction::StandDown
        );
        down.next = OperationStep::Done;
        let way = RollbackAction::for_journal(&down, on_node(false, true));
        assert_eq!(
            way,
            RollbackAction::OldMember,
            "it is stood down, as others are"
        );
    }
}

//! Decides what `cluster-restore --rollback` does in each state of a node. No state is a dead end:
//! where a rollback is impossible, `--stand-down` applies.
//!
//! The old member restarts only if no member of a new cluster has been started on the node.
//! Anything else risks split brain.

use crate::journal::{Journal, OperationStep, RecoveryOperation};
use serde::{Serialize, Serializer};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RollbackAction {
    /// Nothing has been stopped yet. Removes what was built.
    Discard,
    /// Moves everything back and restarts the old member.
    RestartOldMember,
    /// Fences the node. Either no new member was started, or it can still leave its cluster.
    Fence,
    /// Fences the node and never restarts the old member, because the new one may have served.
    Abandon,
    /// A rollback is not possible.
    Unavailable,
}

/// The on-disk state of a node that a rollback depends on.
#[derive(Debug, Clone, Copy)]
pub struct RollbackPreconditions {
    /// Whether the kubelet or systemd may start etcd.
    pub etcd_can_start: bool,
    /// Whether the old member's data exists, in place or moved aside. Without it, etcd would start
    /// empty.
    pub has_old_member: bool,
}

impl RollbackAction {
    #[must_use]
    pub fn for_journal(journal: &Journal, node: RollbackPreconditions) -> Self {
        match journal.operation {
            // Finish what an earlier rollback started.
            RecoveryOperation::StandDown if journal.is_unfinished_rollback_fence() => Self::Fence,
            RecoveryOperation::StandDown if node.has_old_member && !journal.began_new_cluster => {
                Self::RestartOldMember
            }
            RecoveryOperation::StandDown if journal.is_undone => Self::Fence,
            RecoveryOperation::StandDown => Self::Unavailable,
            // The cluster may need a voting member for quorum.
            RecoveryOperation::Join if journal.next > OperationStep::Promote => Self::Unavailable,
            RecoveryOperation::Join => Self::Fence,
            RecoveryOperation::Restore | RecoveryOperation::RestoreFromDisk => {
                // During a rollback, the member that can start is the old one.
                if !journal.is_undone && journal.next > OperationStep::StartEtcd {
                    Self::Unavailable
                } else if !journal.is_undone
                    && journal.next == OperationStep::StartEtcd
                    && node.etcd_can_start
                {
                    Self::Abandon
                } else if journal.was_stood_down {
                    Self::Fence
                } else if journal.next == OperationStep::Build || journal.began_on_blank_machine() {
                    Self::Discard
                } else if node.has_old_member {
                    Self::RestartOldMember
                } else {
                    Self::Fence
                }
            }
        }
    }

    /// Returns whether the operation has gone too far to be rolled back normally.
    pub(crate) fn is_too_late(self) -> bool {
        matches!(self, Self::Abandon | Self::Unavailable)
    }

    /// Serializes whether a rollback is possible, for the diagnosis JSON.
    pub(crate) fn serialize_is_possible<S: Serializer>(
        &self,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        (*self != Self::Unavailable).serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    const ALL: [RecoveryOperation; 4] = [
        RecoveryOperation::Restore,
        RecoveryOperation::RestoreFromDisk,
        RecoveryOperation::StandDown,
        RecoveryOperation::Join,
    ];

    fn journal(operation: RecoveryOperation, next: OperationStep) -> Journal {
        let id = "0123456789abcdef";
        let begun = Journal::begin(operation, &[], None, id, Timestamp::UNIX_EPOCH);
        Journal { next, ..begun }
    }

    fn on_node(etcd_can_start: bool, has_old_member: bool) -> RollbackPreconditions {
        RollbackPreconditions {
            etcd_can_start,
            has_old_member,
        }
    }

    #[test]
    fn restore_is_reversible_until_new_member_starts() {
        let restore = |next, can_start| {
            RollbackAction::for_journal(
                &journal(RecoveryOperation::Restore, next),
                on_node(can_start, true),
            )
        };
        assert_eq!(restore(OperationStep::Build, true), RollbackAction::Discard);
        assert_eq!(
            restore(OperationStep::Place, false),
            RollbackAction::RestartOldMember
        );
        assert_eq!(
            restore(OperationStep::StartEtcd, false),
            RollbackAction::RestartOldMember
        );
        assert_eq!(
            restore(OperationStep::StartEtcd, true),
            RollbackAction::Abandon
        );
        assert_eq!(
            restore(OperationStep::StartApiServer, true),
            RollbackAction::Unavailable
        );
        let undone = Journal {
            is_undone: true,
            ..journal(RecoveryOperation::Restore, OperationStep::StartEtcd)
        };
        let way = RollbackAction::for_journal(&undone, on_node(true, true));
        assert_eq!(
            way,
            RollbackAction::RestartOldMember,
            "what can start is the old one"
        );
    }

    #[test]
    fn interrupted_rollback_can_always_finish() {
        for operation in [
            RecoveryOperation::Restore,
            RecoveryOperation::RestoreFromDisk,
            RecoveryOperation::StandDown,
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
                        ![RollbackAction::Unavailable, RollbackAction::Abandon].contains(&way),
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
                    assert_ne!(way, RollbackAction::RestartOldMember, "{journal:?}");
                }
            }
        }
    }

    #[test]
    fn old_member_never_restarts_after_new_cluster() {
        let given_up = Journal {
            began_new_cluster: true,
            ..journal(RecoveryOperation::Restore, OperationStep::StartEtcd).to_rollback_fence()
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
                    assert_ne!(way, RollbackAction::RestartOldMember, "{journal:?}");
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
                ..journal(RecoveryOperation::Join, next).to_rollback_fence()
            };
            let way = RollbackAction::for_journal(&down, on_node(false, true));
            assert_eq!(way, RollbackAction::Unavailable, "{next:?}");
        }
    }

    #[test]
    fn next_rollback_finishes_interrupted_fence() {
        let mut down =
            journal(RecoveryOperation::Join, OperationStep::MoveAside).to_rollback_fence();
        assert_eq!(
            RollbackAction::for_journal(&down, on_node(true, true)),
            RollbackAction::Fence
        );
        down.next = OperationStep::Done;
        let way = RollbackAction::for_journal(&down, on_node(false, true));
        assert_eq!(
            way,
            RollbackAction::RestartOldMember,
            "it is stood down, as others are"
        );
    }
}

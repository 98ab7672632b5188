//! Decides what `cluster-restore --rollback` does in each state of a node. No state is a dead end:
//! where a rollback is impossible, `--stand-down` applies.
//!
//! The old member restarts only if no member of a new cluster has been started on the node.
//! Anything else risks split brain.

use crate::journal::{Journal, Operation, Step};
use serde::{Serialize, Serializer};

/// The action that a rollback takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WayBack {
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
pub struct OnNode {
    /// Whether the kubelet or systemd may start etcd.
    pub etcd_can_start: bool,
    /// Whether the old member's data exists, in place or moved aside. Without it, etcd would start
    /// empty.
    pub has_old_member: bool,
}

impl WayBack {
    #[must_use]
    pub fn from(journal: &Journal, node: OnNode) -> Self {
        match journal.operation {
            // Finish what an earlier rollback started.
            Operation::StandDown if journal.leads_back() => WayBack::StandDown,
            Operation::StandDown if node.has_old_member && !journal.began_new_cluster => {
                WayBack::OldMember
            }
            Operation::StandDown if journal.is_undone => WayBack::StandDown,
            Operation::StandDown => WayBack::Closed,
            // The cluster may need a voting member for quorum.
            Operation::Join if journal.next > Step::Promote => WayBack::Closed,
            Operation::Join => WayBack::StandDown,
            Operation::Restore | Operation::RestoreFromDisk => {
                // During a rollback, the member that can start is the old one.
                if !journal.is_undone && journal.next > Step::StartEtcd {
                    WayBack::Closed
                } else if !journal.is_undone
                    && journal.next == Step::StartEtcd
                    && node.etcd_can_start
                {
                    WayBack::GiveUp
                } else if journal.was_stood_down {
                    WayBack::StandDown
                } else if journal.next == Step::Build {
                    WayBack::Forget
                } else if node.has_old_member {
                    WayBack::OldMember
                } else {
                    WayBack::StandDown
                }
            }
        }
    }

    /// Serializes whether a rollback is possible, for the diagnosis JSON.
    pub(crate) fn exists<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (*self != WayBack::Closed).serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    const ALL: [Operation; 4] = [
        Operation::Restore,
        Operation::RestoreFromDisk,
        Operation::StandDown,
        Operation::Join,
    ];

    fn journal(operation: Operation, next: Step) -> Journal {
        let id = "0123456789abcdef";
        let begun = Journal::begin(operation, &[], None, id, Timestamp::UNIX_EPOCH);
        Journal { next, ..begun }
    }

    fn on_node(etcd_can_start: bool, has_old_member: bool) -> OnNode {
        OnNode {
            etcd_can_start,
            has_old_member,
        }
    }

    #[test]
    fn everything_is_moved_back_until_a_new_member_was_started() {
        let restore = |next, can_start| {
            WayBack::from(&journal(Operation::Restore, next), on_node(can_start, true))
        };
        assert_eq!(restore(Step::Build, true), WayBack::Forget);
        assert_eq!(restore(Step::Place, false), WayBack::OldMember);
        assert_eq!(restore(Step::StartEtcd, false), WayBack::OldMember);
        assert_eq!(restore(Step::StartEtcd, true), WayBack::GiveUp);
        assert_eq!(restore(Step::StartApiServer, true), WayBack::Closed);
        let undone = Journal {
            is_undone: true,
            ..journal(Operation::Restore, Step::StartEtcd)
        };
        let way = WayBack::from(&undone, on_node(true, true));
        assert_eq!(way, WayBack::OldMember, "what can start is the old one");
    }

    #[test]
    fn what_is_being_undone_can_always_be_finished() {
        for operation in [
            Operation::Restore,
            Operation::RestoreFromDisk,
            Operation::StandDown,
        ] {
            for next in operation.steps() {
                for (can_start, has_old) in
                    [(false, false), (false, true), (true, false), (true, true)]
                {
                    let undone = Journal {
                        is_undone: true,
                        ..journal(operation, *next)
                    };
                    let way = WayBack::from(&undone, on_node(can_start, has_old));
                    assert!(
                        ![WayBack::Closed, WayBack::GiveUp].contains(&way),
                        "{undone:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn etcd_never_starts_with_nothing_in_the_place_of_a_member() {
        for operation in ALL {
            for next in operation.steps() {
                for is_undone in [false, true] {
                    let journal = Journal {
                        is_undone,
                        ..journal(operation, *next)
                    };
                    let way = WayBack::from(&journal, on_node(false, false));
                    assert_ne!(way, WayBack::OldMember, "{journal:?}");
                }
            }
        }
    }

    #[test]
    fn after_a_new_cluster_began_here_the_old_member_never_starts_again() {
        let given_up = Journal {
            began_new_cluster: true,
            ..journal(Operation::Restore, Step::StartEtcd).stood_down()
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
                    next: Step::Done,
                    ..later.stood_down()
                };
                for journal in [down, later] {
                    let way = WayBack::from(&journal, on_node(false, true));
                    assert_ne!(way, WayBack::OldMember, "{journal:?}");
                }
            }
        }
    }

    #[test]
    fn after_a_join_to_another_cluster_the_old_member_never_starts_again() {
        for next in [Step::AddMember, Step::StartEtcd, Step::Promote] {
            let down = Journal {
                next: Step::Done,
                ..journal(Operation::Join, next).stood_down()
            };
            let way = WayBack::from(&down, on_node(false, true));
            assert_eq!(way, WayBack::Closed, "{next:?}");
        }
    }

    #[test]
    fn a_stand_down_that_a_rollback_began_is_finished_by_the_next_one() {
        let mut down = journal(Operation::Join, Step::MoveAside).stood_down();
        assert_eq!(
            WayBack::from(&down, on_node(true, true)),
            WayBack::StandDown
        );
        down.next = Step::Done;
        let way = WayBack::from(&down, on_node(false, true));
        assert_eq!(way, WayBack::OldMember, "it is stood down, as others are");
    }
}

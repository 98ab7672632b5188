//! Decides whether the cluster can lose a control-plane node.

use cluster_client::status::member_readiness::MemberReadiness;
use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberHealth {
    Healthy,
    Down,
    Unknown,
}

impl MemberHealth {
    /// `responds` is the result of asking the member through its backup server, or `None` if the
    /// server cannot be asked. A member is healthy only if nothing says otherwise.
    pub(crate) fn new(responds: Option<bool>, ready: MemberReadiness) -> Self {
        match (responds, ready.node, ready.etcd_pod) {
            (_, Some(false), _) | (_, _, Some(false)) => MemberHealth::Down,
            (Some(true), ..) | (None, Some(true), Some(true)) => MemberHealth::Healthy,
            _ => MemberHealth::Unknown,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeFacts<'n> {
    pub(crate) is_learner: bool,
    /// The member ID and the number of voting members, according to the node's newest backup.
    pub(crate) member: Option<(&'n str, usize)>,
    pub(crate) cluster_id: Option<&'n str>,
    pub(crate) health: MemberHealth,
    pub(crate) has_current_backup: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Yes,
    TooFewMembers {
        voters: usize,
    },
    MembersDown {
        down: usize,
        voters: usize,
    },
    TooFewBackups {
        nodes: usize,
    },
    HealthUnknown {
        healthy: usize,
        voters: usize,
    },
    MembershipUnknown,
    /// The membership has just changed, or the nodes have formed separate clusters.
    MembershipDisputed,
}

/// Answers `Yes` only if a quorum and a current backup are known to remain without any one node.
pub(crate) fn decide(nodes: &[NodeFacts<'_>]) -> Verdict {
    let Some(reported) = nodes.iter().filter_map(|node| Some(node.member?.1)).max() else {
        return Verdict::MembershipUnknown;
    };
    let voting = || nodes.iter().filter(|node| !node.is_learner);
    // A node that has no backup yet may have joined since the others took theirs.
    let voters = reported.max(voting().count());
    let members = |health| {
        voting()
            .filter(|node| node.health == health)
            .filter_map(|node| Some(node.member?.0))
            .collect::<BTreeSet<_>>()
            .len()
    };
    let (healthy, down) = (members(MemberHealth::Healthy), members(MemberHealth::Down));
    let views: BTreeSet<_> = nodes
        .iter()
        .filter(|node| node.health == MemberHealth::Healthy)
        .filter_map(|node| Some((node.cluster_id, node.member?.1)))
        .collect();
    let quorum = voters / 2 + 1;
    let backups = voting().filter(|node| node.has_current_backup);
    let reachable = backups
        .clone()
        .filter(|node| node.health == MemberHealth::Healthy)
        .count();
    match backups
        .filter(|node| node.health != MemberHealth::Down)
        .count()
    {
        _ if voters <= quorum => Verdict::TooFewMembers { voters },
        _ if voters - down <= quorum => Verdict::MembersDown { down, voters },
        nodes @ ..2 => Verdict::TooFewBackups { nodes },
        _ if healthy <= quorum || reachable < 2 => Verdict::HealthUnknown { healthy, voters },
        _ if views.len() > 1 => Verdict::MembershipDisputed,
        _ => Verdict::Yes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]
        #[test]
        fn yes_means_that_any_node_can_fail(
            states in prop::collection::vec((0..6u8, 0..6u8, 0..4u8), 1..7),
            unlisted in 0..3usize,
        ) {
            let voters = states.iter().filter(|state| state.0 > 0).count() + unlisted;
            let nodes = states.iter().zip(["a", "b", "c", "d", "e", "f"]);
            let nodes = Vec::from_iter(nodes.map(|((role, health, backup), id)| NodeFacts {
                is_learner: *role == 0,
                member: Some((id, voters)),
                cluster_id: None,
                health: match health {
                    0 => MemberHealth::Down,
                    1 => MemberHealth::Unknown,
                    _ => MemberHealth::Healthy,
                },
                has_current_backup: *backup > 0,
            }));
            let survives = nodes.iter().all(|lost| {
                let rest = nodes.iter().filter(|node| node.member != lost.member && !node.is_learner);
                let mut rest = rest.filter(|node| node.health == MemberHealth::Healthy);
                2 * rest.clone().count() > voters && rest.any(|node| node.has_current_backup)
            });
            prop_assert_eq!(decide(&nodes) == Verdict::Yes, survives);
        }
    }

    #[test]
    fn separate_clusters_do_not_add_up_to_a_quorum() {
        let node = |id, cluster, voters| NodeFacts {
            is_learner: false,
            member: Some((id, voters)),
            cluster_id: Some(cluster),
            health: MemberHealth::Healthy,
            has_current_backup: true,
        };
        for separate in [node("a", "1", 1), node("a", "2", 3)] {
            assert_eq!(
                decide(&[separate, node("b", "1", 3), node("c", "1", 3)]),
                Verdict::MembershipDisputed
            );
        }
    }

    #[test]
    fn ready_conditions_do_not_outweigh_a_member_that_does_not_respond() {
        let ready = MemberReadiness {
            node: Some(true),
            etcd_pod: Some(true),
        };
        assert_eq!(MemberHealth::new(Some(false), ready), MemberHealth::Unknown);
        assert_eq!(MemberHealth::new(None, ready), MemberHealth::Healthy);
    }
}

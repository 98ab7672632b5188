//! Tests the advice for each situation.

use crate::diagnosis::facts::{
    BackupFacts, CorruptAlarm, DiskState, MemberState, NodeFacts, PeerFacts, PeerState, Situation,
    Unfinished,
};
use crate::diagnosis::{advise, needs_options};
use crate::journal::rollback_action::WayBack;
use crate::journal::{Operation, Step};
use jiff::Timestamp;
use restore::options::ranking::{RecoveryOption, RecoverySource, Verdict};
use text::shell::ShellCommand;

fn facts() -> NodeFacts {
    let peer = |name: &str| PeerFacts {
        name: name.into(),
        urls: vec![format!("https://{name}:2380")],
        state: PeerState::Unreachable,
    };
    NodeFacts {
        unfinished: None,
        member: MemberState::Silent {
            problem: "refused".into(),
        },
        disk: DiskState::Missing,
        peers: vec![peer("node2"), peer("node3")],
        backup: Some(BackupFacts {
            name: "2026-11-22_031500".into(),
            revision: 100,
            finished_at: Timestamp::UNIX_EPOCH,
        }),
        in_other_cluster: Vec::new(),
        serves_older_data: false,
        options: vec![RecoveryOption::new(
            RecoverySource::Backup {
                backup: "2026-11-22_031500".into(),
            },
            Some(100),
            Verdict::Verified,
        )],
        corrupt_alarms: Vec::new(),
        etcd_error: None,
        etcdctl: ShellCommand::new("etcdctl"),
    }
}

fn with_peer(state: PeerState) -> NodeFacts {
    let mut facts = facts();
    facts.peers.first_mut().unwrap().state = state;
    facts
}

#[test]
fn an_old_cluster_that_goes_on_beside_the_restored_one_is_named_on_each_node() {
    let advice = advise(&NodeFacts {
        member: MemberState::Quorum {
            learner: false,
            revision: 1_000_000_100,
        },
        in_other_cluster: vec!["node2".into(), "node3".into()],
        ..facts()
    });
    assert_eq!(advice.situation, Situation::TwoClusters);
    assert!(
        advice
            .text
            .contains("the other cluster includes node2, node3.")
    );
    assert!(advice.next.first().unwrap().contains("--stand-down"));
}

#[test]
fn with_a_quorum_nothing_is_restored() {
    let advice = advise(&NodeFacts {
        member: MemberState::Quorum {
            learner: false,
            revision: 100,
        },
        ..facts()
    });
    assert_eq!(advice.situation, Situation::Healthy);
    assert!(advice.next.is_empty());
    let advice = advise(&NodeFacts {
        member: MemberState::Quorum {
            learner: false,
            revision: 99,
        },
        ..facts()
    });
    assert_eq!(advice.situation, Situation::DataLost);
    assert!(
        advice.text.contains("started with an empty database"),
        "{}",
        advice.text
    );
    let advice = advise(&NodeFacts {
        member: MemberState::Quorum {
            learner: false,
            revision: 99,
        },
        serves_older_data: true,
        ..facts()
    });
    assert_eq!(advice.situation, Situation::Healthy);
    assert!(
        advice.text.contains("restored to an earlier state"),
        "{}",
        advice.text
    );
    let advice = advise(&NodeFacts {
        member: MemberState::Unknown {
            problem: "permission denied".into(),
        },
        ..facts()
    });
    assert_eq!(advice.situation, Situation::Unknown);
    assert!(advice.next.is_empty());
    let advice = advise(&with_peer(PeerState::Quorum));
    assert_eq!(advice.situation, Situation::MemberLost);
    assert_eq!(advice.next, ["etcd-lifeboat cluster-restore --join"]);
    assert!(advice.text.contains("second cluster"), "{}", advice.text);
}

#[test]
fn without_a_quorum_the_best_option_is_proposed_with_all_that_must_be_stood_down() {
    let advice = advise(&with_peer(PeerState::Answers));
    assert_eq!(advice.situation, Situation::QuorumLost);
    assert_eq!(
        advice.next,
        [
            "on node2: etcd-lifeboat cluster-restore --stand-down",
            "on node3, if it still exists: etcd-lifeboat cluster-restore --stand-down",
            "etcd-lifeboat cluster-restore --newest --without POWERED-OFF-OR-FENCED-MEMBERS"
        ]
    );
    assert!(advice.text.contains("of the 3 members"), "{}", advice.text);
    assert!(
        advice.text.contains("running behind a network partition"),
        "{}",
        advice.text
    );
    let mut stopped = facts();
    for peer in &mut stopped.peers {
        peer.state = PeerState::Stopped;
    }
    let next = advise(&stopped).next;
    assert_eq!(
        next,
        ["etcd-lifeboat cluster-restore --newest --without node2,node3"]
    );
    assert!(
        advice
            .text
            .contains("is revision 100 (source: backup 2026-11-22_031500)")
    );
    let advice = advise(&NodeFacts {
        member: MemberState::NoQuorum { revision: 1 },
        ..facts()
    });
    assert!(
        advice.text.contains("2 of 3 members are required"),
        "{}",
        advice.text
    );
    // A backup marked as verified is useless if a restore would refuse it.
    let mut damaged = facts();
    damaged.options[0].verdict = Verdict::Rejected("it is corrupt".into());
    assert_eq!(advise(&damaged).situation, Situation::NothingHere);
    assert!(needs_options(&damaged) && !needs_options(&with_peer(PeerState::Quorum)));
}

#[test]
fn a_corrupt_alarm_is_disarmed_after_the_diverged_member_is_replaced() {
    let next = |member_id: &str, member: Option<&str>| {
        let advice = advise(&NodeFacts {
            member: MemberState::Quorum {
                learner: false,
                revision: 100,
            },
            corrupt_alarms: vec![CorruptAlarm {
                member_id: member_id.into(),
                member: member.map(String::from),
                is_only_member: false,
            }],
            ..facts()
        });
        assert_eq!(advice.situation, Situation::Corrupt);
        advice.next
    };
    let disarm = "etcdctl alarm disarm";
    assert_eq!(next("4242", None), [disarm]);
    // The named member is never replaced without a comparison.
    for next in [next("0", None), next("4242", Some("node2"))] {
        assert_eq!(next[0], "etcdctl endpoint hashkv --cluster");
        assert!(next[1].ends_with("majority: etcd-lifeboat cluster-restore --stand-down"));
        assert_eq!(
            next[2..],
            [
                "then, on the same node: etcd-lifeboat cluster-restore --join",
                disarm
            ]
        );
    }
}

#[test]
fn the_advice_for_a_corrupt_alarm_does_not_end_the_quorum_unannounced() {
    let advice = |states: &[PeerState]| {
        let mut facts = NodeFacts {
            member: MemberState::Quorum {
                learner: false,
                revision: 100,
            },
            corrupt_alarms: vec![CorruptAlarm {
                member_id: "0".into(),
                member: None,
                is_only_member: false,
            }],
            ..facts()
        };
        facts.peers.truncate(states.len());
        for (peer, state) in facts.peers.iter_mut().zip(states) {
            peer.state = *state;
        }
        advise(&facts)
    };
    let (up, down, warning) = (PeerState::Quorum, PeerState::Stopped, "loss of quorum");
    assert!(!advice(&[up, up]).text.contains(warning));
    assert!(advice(&[up, down]).text.contains(warning));
    assert!(advice(&[up]).next[2].ends_with("--newest --without node2"));
}

#[test]
fn an_empty_etcd_without_any_backup_is_not_called_right() {
    let empty = advise(&NodeFacts {
        member: MemberState::Quorum {
            learner: false,
            revision: 1,
        },
        backup: None,
        ..facts()
    });
    assert!(empty.text.contains("is empty") && !empty.text.contains("No restore is needed"));
}

#[test]
fn a_member_that_had_started_empty_is_not_taken_for_the_data_of_the_cluster() {
    let stood_down = |revision| NodeFacts {
        unfinished: Some(Unfinished {
            operation: Operation::StandDown,
            next: Step::Done,
            way_back: WayBack::OldMember,
            is_undone: false,
            had_quorum: false,
        }),
        disk: DiskState::Readable {
            revision,
            unapplied_entries: 0,
            last_term: 2,
            last_index: 5,
            learner: false,
            removed: false,
            corrupt: false,
        },
        ..facts()
    };
    let text = advise(&stood_down(3)).text;
    assert!(text.contains("is older than backup"), "{text}");
    assert!(text.contains("is at revision 3 at most."), "{text}");
    assert!(text.contains("(revision 100), so"), "{text}");
    let text = advise(&stood_down(100)).text;
    assert!(!text.contains("is older than backup"), "{text}");
}

#[test]
fn what_was_begun_goes_on_first() {
    let unfinished = |operation, next, way_back| NodeFacts {
        unfinished: Some(Unfinished {
            operation,
            next,
            way_back,
            is_undone: false,
            had_quorum: false,
        }),
        ..facts()
    };
    let advice = advise(&unfinished(
        Operation::Restore,
        Step::Place,
        WayBack::OldMember,
    ));
    assert_eq!(advice.next.len(), 2, "{advice:?}");
    assert!(advice.text.contains("The next step is"), "{}", advice.text);
    let advice = advise(&unfinished(Operation::Join, Step::Promote, WayBack::Closed));
    assert_eq!(advice.next, ["etcd-lifeboat cluster-restore --resume"]);
    let advice = advise(&unfinished(
        Operation::Restore,
        Step::Continue,
        WayBack::Closed,
    ));
    let [go_on, stand_down] = ["--continue", "--stand-down"];
    let command = |flag| format!("etcd-lifeboat cluster-restore {flag}");
    assert_eq!(advice.next, [go_on, stand_down].map(command));
    // etcd has since stopped responding.
    assert!(
        advice.text.contains("is no longer responding"),
        "{advice:?}"
    );
    let mut undone = unfinished(Operation::StandDown, Step::Done, WayBack::OldMember);
    if let Some(unfinished) = &mut undone.unfinished {
        unfinished.is_undone = true;
    }
    // The peers are unreachable, and one of them may have been restored.
    assert_eq!(
        advise(&undone).next,
        ["etcd-lifeboat cluster-restore --rollback --without MEMBERS-THAT-WERE-NOT-RESTORED"]
    );
    let mut stood_down = unfinished(Operation::StandDown, Step::Done, WayBack::OldMember);
    let advice = advise(&stood_down);
    assert_eq!(advice.situation, Situation::StoodDown);
    assert!(
        advice.next.iter().any(|next| next.contains("--rollback")),
        "{advice:?}"
    );
    assert!(advice.next.concat().contains("--newest"));
    // After a mass deletion, the newest backup contains the deletion too.
    if let Some(unfinished) = &mut stood_down.unfinished {
        unfinished.had_quorum = true;
    }
    let advice = advise(&stood_down);
    let next = advice.next.concat();
    assert!(
        next.contains("etcd-lifeboat list") && next.contains("BACKUP-NAME"),
        "{advice:?}"
    );
    assert!(!next.contains("2026-11-22_031500") && !next.contains("--newest"));
    stood_down.peers.first_mut().unwrap().state = PeerState::Quorum;
    assert_eq!(
        advise(&stood_down).next,
        ["etcd-lifeboat cluster-restore --join"]
    );
}

#[test]
fn each_state_that_a_crash_leaves_has_a_next_command() {
    let members = [
        MemberState::Silent {
            problem: "refused".into(),
        },
        MemberState::NoQuorum { revision: 1 },
        MemberState::Quorum {
            learner: false,
            revision: 1,
        },
    ];
    for operation in [
        Operation::Restore,
        Operation::RestoreFromDisk,
        Operation::StandDown,
        Operation::Join,
    ] {
        for next in operation.steps() {
            // A finished operation has no journal.
            if *next == Step::Done && operation != Operation::StandDown {
                continue;
            }
            for way_back in [WayBack::OldMember, WayBack::GiveUp, WayBack::Closed] {
                for (member, is_undone) in members.iter().zip([false, true, false]) {
                    let found = NodeFacts {
                        unfinished: Some(Unfinished {
                            operation,
                            next: *next,
                            way_back,
                            is_undone,
                            had_quorum: false,
                        }),
                        member: member.clone(),
                        backup: None,
                        options: Vec::new(),
                        ..facts()
                    };
                    assert!(!advise(&found).next.is_empty(), "{found:?}");
                }
            }
        }
    }
}

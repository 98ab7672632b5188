//! Tests the advice for each situation.

use crate::decision::facts::RunningCluster;
use crate::diagnosis::types::{
    BestLocalBackup, CorruptAlarm, DataDirState, DiagnosedSituation, DiagnosisInputs,
    LocalMemberState, PeerState, ProbedPeer, UnfinishedOperation,
};
use crate::diagnosis::{advise, needs_options};
use crate::journal::plan::History;
use crate::journal::rollback_action::RollbackAction;
use crate::journal::{OperationStep, RecoveryOperation};
use jiff::Timestamp;
use restore::recovery_options::ranking::{
    RecoveryOption, RecoveryOptionSource, RecoveryOptionVerdict,
};
use text::shell::ShellCommand;

fn facts() -> DiagnosisInputs {
    let peer = |name: &str| ProbedPeer {
        name: name.into(),
        urls: vec![format!("https://{name}:2380")],
        state: PeerState::Unreachable,
        id: None,
        cluster: RunningCluster {
            revision: 100,
            ..RunningCluster::default()
        },
    };
    DiagnosisInputs {
        name: "node1".into(),
        data: None,
        restores: Vec::new(),
        cluster: RunningCluster::default(),
        unfinished: None,
        member: LocalMemberState::Silent {
            problem: "refused".into(),
        },
        disk: DataDirState::Missing,
        peers: vec![peer("node2"), peer("node3")],
        backup: Some(BestLocalBackup {
            name: "2026-11-22_031500".into(),
            revision: 100,
            finished_at: Timestamp::UNIX_EPOCH,
            history: History::default(),
            keys: 1,
        }),
        in_other_cluster: Vec::new(),
        serves_older_data: false,
        options: vec![RecoveryOption::new(
            RecoveryOptionSource::Backup {
                backup: "2026-11-22_031500".into(),
            },
            Some(100),
            RecoveryOptionVerdict::Verified,
        )],
        corrupt_alarms: Vec::new(),
        etcd_error: None,
        etcdctl: ShellCommand::new("etcdctl"),
    }
}

fn with_peer(state: PeerState) -> DiagnosisInputs {
    let mut facts = facts();
    facts.peers.first_mut().unwrap().state = state;
    facts
}

#[test]
fn reports_split_brain() {
    let advice = advise(&DiagnosisInputs {
        member: LocalMemberState::Quorum {
            learner: false,
            revision: 1_000_000_100,
        },
        in_other_cluster: vec!["node2".into(), "node3".into()],
        ..facts()
    });
    assert_eq!(advice.situation, DiagnosedSituation::TwoClusters);
    assert!(
        advice
            .text
            .contains("the other cluster includes node2, node3.")
    );
    assert!(advice.next.first().unwrap().contains("--stand-down"));
}

#[test]
fn classifies_clusters_with_quorum() {
    let advice = advise(&DiagnosisInputs {
        member: LocalMemberState::Quorum {
            learner: false,
            revision: 100,
        },
        ..facts()
    });
    assert_eq!(advice.situation, DiagnosedSituation::Healthy);
    assert!(advice.next.is_empty());
    let advice = advise(&DiagnosisInputs {
        member: LocalMemberState::Quorum {
            learner: false,
            revision: 99,
        },
        ..facts()
    });
    assert_eq!(advice.situation, DiagnosedSituation::DataLost);
    assert!(
        advice.text.contains("started with an empty database"),
        "{}",
        advice.text
    );
    let mut restored = DiagnosisInputs {
        member: LocalMemberState::Quorum {
            learner: false,
            revision: 99,
        },
        serves_older_data: true,
        ..facts()
    };
    restored.cluster.history.uid = Some("same".into());
    restored.backup.as_mut().unwrap().history.uid = Some("same".into());
    let advice = advise(&restored);
    assert_eq!(advice.situation, DiagnosedSituation::Healthy);
    assert!(
        advice.text.contains("restored to an earlier state"),
        "{}",
        advice.text
    );
    let advice = advise(&DiagnosisInputs {
        member: LocalMemberState::Unknown {
            problem: "permission denied".into(),
        },
        ..facts()
    });
    assert_eq!(advice.situation, DiagnosedSituation::Unknown);
    assert!(advice.next.is_empty());
    let advice = advise(&with_peer(PeerState::Quorum));
    assert_eq!(advice.situation, DiagnosedSituation::MemberLost);
    assert_eq!(advice.next, ["etcd-lifeboat cluster-restore --join"]);
    assert!(advice.text.contains("second cluster"), "{}", advice.text);
}

#[test]
fn quorum_loss_proposes_fencing_and_best_option() {
    let advice = advise(&with_peer(PeerState::Answers));
    assert_eq!(advice.situation, DiagnosedSituation::QuorumLost);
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
    let advice = advise(&DiagnosisInputs {
        member: LocalMemberState::NoQuorum { revision: 1 },
        ..facts()
    });
    assert!(
        advice.text.contains("2 of 3 members are required"),
        "{}",
        advice.text
    );
    // A backup marked as verified is useless if a restore would refuse it.
    let mut damaged = facts();
    damaged.options[0].verdict = RecoveryOptionVerdict::Rejected("it is corrupt".into());
    assert_eq!(advise(&damaged).situation, DiagnosedSituation::NothingHere);
    assert!(needs_options(&damaged) && !needs_options(&with_peer(PeerState::Quorum)));
}

#[test]
fn corrupt_alarm_is_disarmed_after_replacement() {
    let next = |member_id: &str, member: Option<&str>| {
        let advice = advise(&DiagnosisInputs {
            member: LocalMemberState::Quorum {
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
        assert_eq!(advice.situation, DiagnosedSituation::Corrupt);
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
fn corrupt_alarm_advice_warns_of_quorum_loss() {
    let advice = |states: &[PeerState]| {
        let mut facts = DiagnosisInputs {
            member: LocalMemberState::Quorum {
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
fn warns_of_empty_etcd_without_backup() {
    let empty = advise(&DiagnosisInputs {
        member: LocalMemberState::Quorum {
            learner: false,
            revision: 1,
        },
        backup: None,
        ..facts()
    });
    assert!(empty.text.contains("is empty") && !empty.text.contains("No restore is needed"));
}

#[test]
fn warns_of_disk_older_than_backup() {
    let stood_down = |revision| DiagnosisInputs {
        unfinished: Some(UnfinishedOperation {
            operation: RecoveryOperation::StandDown,
            next: OperationStep::Done,
            way_back: RollbackAction::RestartOldMember,
            is_undone: false,
            had_quorum: false,
            is_planned: false,
        }),
        disk: DataDirState::Readable {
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
    assert!(text.contains("data (revision 3 or lower)"), "{text}");
    assert!(text.contains("(revision 100), so"), "{text}");
    let text = advise(&stood_down(100)).text;
    assert!(!text.contains("is older than backup"), "{text}");
}

#[test]
fn unfinished_operation_takes_precedence() {
    let unfinished = |operation, next, way_back| DiagnosisInputs {
        unfinished: Some(UnfinishedOperation {
            operation,
            next,
            way_back,
            is_undone: false,
            had_quorum: false,
            is_planned: false,
        }),
        ..facts()
    };
    let advice = advise(&unfinished(
        RecoveryOperation::Restore,
        OperationStep::Place,
        RollbackAction::RestartOldMember,
    ));
    assert_eq!(advice.next.len(), 2, "{advice:?}");
    assert!(advice.text.contains("its next step will be"), "{advice:?}");
    let advice = advise(&unfinished(
        RecoveryOperation::Join,
        OperationStep::Promote,
        RollbackAction::Unavailable,
    ));
    assert_eq!(advice.next, ["etcd-lifeboat cluster-restore --resume"]);
    let advice = advise(&unfinished(
        RecoveryOperation::Restore,
        OperationStep::Continue,
        RollbackAction::Unavailable,
    ));
    let [go_on, stand_down] = ["--continue", "--stand-down"];
    let command = |flag| format!("etcd-lifeboat cluster-restore {flag}");
    assert_eq!(advice.next, [go_on, stand_down].map(command));
    // etcd has since stopped responding.
    assert!(
        advice.text.contains("is no longer responding"),
        "{advice:?}"
    );
    let mut undone = unfinished(
        RecoveryOperation::StandDown,
        OperationStep::Done,
        RollbackAction::RestartOldMember,
    );
    if let Some(unfinished) = &mut undone.unfinished {
        unfinished.is_undone = true;
    }
    // The peers are unreachable, and one of them may have been restored.
    assert_eq!(
        advise(&undone).next,
        ["etcd-lifeboat cluster-restore --rollback --without UNRESTORED-MEMBERS"]
    );
    let mut stood_down = unfinished(
        RecoveryOperation::StandDown,
        OperationStep::Done,
        RollbackAction::RestartOldMember,
    );
    let advice = advise(&stood_down);
    assert_eq!(advice.situation, DiagnosedSituation::StoodDown);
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
fn every_interrupted_state_has_next_command() {
    let members = [
        LocalMemberState::Silent {
            problem: "refused".into(),
        },
        LocalMemberState::NoQuorum { revision: 1 },
        LocalMemberState::Quorum {
            learner: false,
            revision: 1,
        },
    ];
    for operation in [
        RecoveryOperation::Restore,
        RecoveryOperation::RestoreFromDisk,
        RecoveryOperation::StandDown,
        RecoveryOperation::Join,
    ] {
        for next in operation.steps() {
            // A finished operation has no journal.
            if *next == OperationStep::Done && operation != RecoveryOperation::StandDown {
                continue;
            }
            for way_back in [
                RollbackAction::RestartOldMember,
                RollbackAction::Abandon,
                RollbackAction::Unavailable,
            ] {
                for (member, is_undone) in members.iter().zip([false, true, false]) {
                    let found = DiagnosisInputs {
                        unfinished: Some(UnfinishedOperation {
                            operation,
                            next: *next,
                            way_back,
                            is_undone,
                            had_quorum: false,
                            is_planned: false,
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

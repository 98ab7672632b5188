//! Tests the steps and refusals planned for various cluster states.

use super::*;
use platform::Platform;
use policy::quota::quota_warning;

const MB: u64 = 1_000_000;
const LIMITS: DefragSafetyLimits = DefragSafetyLimits {
    max_pause_s: 10,
    disks_have_room: false,
};

fn member(id: u64, size_mb: u64, is_leader: bool) -> InspectedMember {
    InspectedMember {
        id,
        name: format!("m{id}"),
        is_here: id == 1,
        state: MemberAvailability::Serves(MemberDbStatus {
            endpoint: format!("http://m{id}:2379"),
            version: "3.5.17".into(),
            size_bytes: size_mb * MB,
            in_use_bytes: size_mb * MB,
            quota_bytes: Some(2000 * MB),
            is_quota_assumed: false,
            is_unmonitored: false,
            free_disk_bytes: (id == 1).then_some(5000 * MB),
            is_leader,
            is_learner: false,
            is_behind: false,
            is_defragmenting: false,
        }),
    }
}

/// Returns a cluster that is full of old revisions, with 100 MB of live data.
fn full() -> ClusterSpaceUsage {
    ClusterSpaceUsage {
        cluster_id: 0xc,
        platform: Platform::Kubeadm,
        defragments_itself: false,
        revision: Some(1000),
        alarms: vec![EtcdAlarm {
            member_id: 2,
            kind: "NOSPACE".into(),
        }],
        members: vec![
            member(1, 1999, true),
            member(2, 2000, false),
            member(3, 1999, false),
        ],
        live: Some(LiveDataSize {
            keys: 1000,
            bytes: 100 * MB,
            is_current: true,
            is_limit: true,
        }),
    }
}

fn serving(cluster: &mut ClusterSpaceUsage, index: usize) -> &mut MemberDbStatus {
    match &mut cluster.members[index].state {
        MemberAvailability::Serves(status) => status,
        MemberAvailability::Away { .. } => unreachable!(),
    }
}

fn away(cluster: &mut ClusterSpaceUsage, index: usize, absence: MemberUnavailableReason) {
    let problem = "refused".into();
    cluster.members[index].state = MemberAvailability::Away { problem, absence };
}

fn step_names(cluster: &ClusterSpaceUsage, done: &ReclaimProgress) -> Vec<String> {
    let word = |step: ReclaimStep| match step {
        ReclaimStep::BackUp => "back up".into(),
        ReclaimStep::Compact => "compact".into(),
        ReclaimStep::MoveLeader { from, to, .. } => format!("lead {from}>{to}"),
        ReclaimStep::Defragment { id, .. } => format!("defragment {id}"),
        ReclaimStep::ClearAlarm => "clear".into(),
        ReclaimStep::TryWrite => "write".into(),
    };
    remaining_steps(cluster, done)
        .into_iter()
        .map(word)
        .collect()
}

#[test]
fn leader_steps_down_and_is_defragmented_last() {
    let cluster = full();
    let expected = [
        "back up",
        "compact",
        "defragment 2",
        "defragment 3",
        "lead 1>2",
        "defragment 1",
        "clear",
        "write",
    ];
    assert_eq!(step_names(&cluster, &ReclaimProgress::default()), expected);
    assert_eq!(refusals(&cluster, &ReclaimProgress::default(), LIMITS), []);
}

#[test]
fn interrupted_run_resumes_from_cluster_state() {
    let mut cluster = full();
    let done = ReclaimProgress {
        is_backed_up: true,
        is_compacted: true,
        ..ReclaimProgress::default()
    };
    serving(&mut cluster, 1).size_bytes = 120 * MB;
    assert_eq!(
        step_names(&cluster, &done),
        ["defragment 3", "lead 1>2", "defragment 1", "clear", "write"]
    );
    // The leadership has moved.
    serving(&mut cluster, 2).size_bytes = 120 * MB;
    serving(&mut cluster, 0).is_leader = false;
    serving(&mut cluster, 1).is_leader = true;
    assert_eq!(
        step_names(&cluster, &done),
        ["defragment 1", "clear", "write"]
    );
    serving(&mut cluster, 0).size_bytes = 120 * MB;
    assert_eq!(
        step_names(&cluster, &ReclaimProgress::default()),
        ["clear", "write"]
    );
    cluster.alarms.clear();
    assert_eq!(step_names(&cluster, &ReclaimProgress::default()), [""; 0]);
}

#[test]
fn only_the_member_with_the_small_quota_is_defragmented() {
    let mut cluster = full();
    for index in [0, 2] {
        serving(&mut cluster, index).quota_bytes = Some(8000 * MB);
    }
    assert_eq!(
        step_names(&cluster, &ReclaimProgress::default()),
        ["back up", "compact", "defragment 2", "clear", "write"]
    );
}

#[test]
fn half_full_member_is_defragmented_unless_compact() {
    let mut cluster = full();
    serving(&mut cluster, 1).size_bytes = 1100 * MB;
    let all = step_names(&cluster, &ReclaimProgress::default());
    assert!(all.contains(&"defragment 2".into()), "{all:?}");
    cluster.live = Some(LiveDataSize {
        keys: 10,
        bytes: 1000 * MB,
        is_current: true,
        is_limit: true,
    });
    let all = step_names(&cluster, &ReclaimProgress::default());
    assert!(!all.contains(&"defragment 2".into()), "{all:?}");
}

#[test]
fn alarm_is_not_cleared_while_still_full() {
    let mut cluster = full();
    let done = ReclaimProgress {
        is_backed_up: true,
        is_compacted: true,
        defragmented: [2].into(),
        ..ReclaimProgress::default()
    };
    serving(&mut cluster, 1).size_bytes = 1800 * MB;
    let found = refusals(&cluster, &done, LIMITS);
    assert!(
        matches!(&*found, [ReclaimRefusal::StillFull { member, .. }] if member == "m2"),
        "{found:?}"
    );
    serving(&mut cluster, 1).size_bytes = 1799 * MB;
    assert_eq!(refusals(&cluster, &done, LIMITS), []);
}

#[test]
fn excess_live_data_is_refused_up_front() {
    let mut cluster = full();
    let live = |mb: u64, is_current| {
        Some(LiveDataSize {
            keys: 10,
            bytes: mb * MB,
            is_current,
            is_limit: true,
        })
    };
    cluster.live = live(1900, true);
    let found = refusals(&cluster, &ReclaimProgress::default(), LIMITS);
    assert!(
        matches!(&*found, [ReclaimRefusal::LiveData { .. }]),
        "{found:?}"
    );
    // Something may have been deleted since the backup.
    cluster.live = live(1900, false);
    assert_eq!(refusals(&cluster, &ReclaimProgress::default(), LIMITS), []);
}

#[test]
fn refuses_long_pause_and_full_disk() {
    let mut cluster = full();
    cluster.live = Some(LiveDataSize {
        keys: 10,
        bytes: 600 * MB,
        is_current: true,
        is_limit: true,
    });
    let found = refusals(&cluster, &ReclaimProgress::default(), LIMITS);
    assert!(
        found[0].to_string().ends_with("--max-pause 17"),
        "{found:?}"
    );
    assert_eq!(
        refusals(
            &cluster,
            &ReclaimProgress::default(),
            DefragSafetyLimits {
                max_pause_s: 17,
                ..LIMITS
            }
        ),
        []
    );
    // Followers go first, but their free disk space is unknown, so remove them.
    cluster.members.truncate(1);
    serving(&mut cluster, 0).free_disk_bytes = Some(700 * MB);
    let found = refusals(&cluster, &ReclaimProgress::default(), LIMITS);
    assert!(
        matches!(&*found, [ReclaimRefusal::DiskFull { .. }]),
        "{found:?}"
    );
}

type Change = fn(&mut ClusterSpaceUsage);

#[test]
fn refuses_unsafe_cluster_states() {
    let cases: [(Change, &str); 13] = [
        (|cluster| cluster.revision = None, "no quorum"),
        (
            |cluster| cluster.alarms[0].kind = "CORRUPT".into(),
            "CORRUPT",
        ),
        (
            |cluster| {
                cluster.members[2].state = MemberAvailability::Away {
                    problem: "refused".into(),
                    absence: MemberUnavailableReason::Down,
                };
            },
            "m3 is not responding: refused. Start it or, if it is permanently lost, remove it",
        ),
        (
            |cluster| {
                cluster.members[2].state = MemberAvailability::Away {
                    problem: "no answer".into(),
                    absence: MemberUnavailableReason::Unresponsive,
                };
            },
            "do not remove it",
        ),
        (
            |cluster| {
                cluster.members[2].state = MemberAvailability::Away {
                    problem: "no answer".into(),
                    absence: MemberUnavailableReason::Defragmenting,
                };
            },
            "m3 is being defragmented",
        ),
        (
            |cluster| serving(cluster, 1).is_behind = true,
            "m2 is lagging behind",
        ),
        (
            |cluster| serving(cluster, 1).is_learner = true,
            "m2 is still a learner",
        ),
        (
            |cluster| serving(cluster, 1).is_defragmenting = true,
            "m2 is being",
        ),
        (|cluster| serving(cluster, 1).quota_bytes = None, "--quota"),
        (
            |cluster| serving(cluster, 0).version = "3.5.6".into(),
            "3.5.6",
        ),
        (
            |cluster| serving(cluster, 0).version = "3.4.19-k3s1".into(),
            "3.4.19",
        ),
        (
            |cluster| {
                cluster.platform = Platform::OpenShift;
                cluster.defragments_itself = true;
                cluster.alarms.clear();
            },
            "DefragControllerDisabled",
        ),
        (
            |cluster| serving(cluster, 2).version = "3.5.16".into(),
            "--disks-have-room",
        ),
    ];
    for (change, told) in cases {
        let mut cluster = full();
        change(&mut cluster);
        let found = refusals(&cluster, &ReclaimProgress::default(), LIMITS);
        assert_eq!(found.len(), 1, "{told}: {found:?}");
        assert!(found[0].to_string().contains(told), "{found:?}");
    }
    for version in ["3.4.20", "3.5.7", "3.6.0", "3.8.0-alpha.0", "unknown"] {
        let mut cluster = full();
        serving(&mut cluster, 0).version = version.into();
        assert_eq!(
            refusals(&cluster, &ReclaimProgress::default(), LIMITS),
            [],
            "{version}"
        );
    }
}

/// Returns a cluster at 1700 MB of a 2000 MB quota, with 300 MB in use. Member 1 is local.
fn fragmented_cluster(leader: u64) -> ClusterSpaceUsage {
    let mut cluster = full();
    cluster.alarms.clear();
    cluster.live = None;
    for index in 0..3 {
        let status = serving(&mut cluster, index);
        status.size_bytes = 1700 * MB;
        status.in_use_bytes = 300 * MB;
        status.version = "3.5.23".into();
        status.is_leader = leader == index as u64 + 1;
    }
    cluster
}

#[test]
fn auto_defrag_transfers_leadership_first() {
    assert_eq!(
        plan_auto_defrag(&fragmented_cluster(2), 0),
        Ok(AutoDefragAction::Defragment)
    );
    let moves = AutoDefragAction::MoveLeader { from: 1, to: 2 };
    assert_eq!(plan_auto_defrag(&fragmented_cluster(1), 0), Ok(moves));
    let mut only = fragmented_cluster(1);
    only.members.truncate(1);
    assert_eq!(plan_auto_defrag(&only, 0), Ok(AutoDefragAction::Defragment));
}

#[test]
fn auto_defrag_skips_small_gains_and_unsafe_states() {
    let quiet: [fn(&mut ClusterSpaceUsage); 3] = [
        |cluster| serving(cluster, 0).size_bytes = 1599 * MB,
        |cluster| serving(cluster, 0).in_use_bytes = 1531 * MB,
        |cluster| cluster.alarms = full().alarms,
    ];
    for (case, change) in quiet.into_iter().enumerate() {
        let mut cluster = fragmented_cluster(2);
        change(&mut cluster);
        assert_eq!(
            plan_auto_defrag(&cluster, 0),
            Ok(AutoDefragAction::None),
            "{case}"
        );
    }
    type Case = (fn(&mut ClusterSpaceUsage), &'static str);
    let refused: [Case; 10] = [
        (|cluster| cluster.defragments_itself = true, "OpenShift"),
        (|cluster| cluster.revision = None, "quorum"),
        (
            |cluster| serving(cluster, 2).is_behind = true,
            "lagging behind",
        ),
        (
            |cluster| serving(cluster, 2).is_defragmenting = true,
            "wait for that to finish",
        ),
        (
            |cluster| serving(cluster, 0).free_disk_bytes = Some(399 * MB),
            "free up space",
        ),
        (
            |cluster| serving(cluster, 0).in_use_bytes = 500 * MB,
            "etcdctl defrag",
        ),
        (
            |cluster| serving(cluster, 0).version = "3.6.4".into(),
            "Upgrade etcd",
        ),
        (|cluster| serving(cluster, 0).is_unmonitored = true, "3.6.5"),
        (
            |cluster| away(cluster, 2, MemberUnavailableReason::LoopbackOnly),
            "on each node, one at a time",
        ),
        (
            |cluster| {
                cluster.members[2].state = MemberAvailability::Away {
                    problem: "it is off".into(),
                    absence: MemberUnavailableReason::Down,
                }
            },
            "Start it",
        ),
    ];
    for (change, says) in refused {
        let mut cluster = fragmented_cluster(2);
        cluster.platform = Platform::OpenShift;
        change(&mut cluster);
        let obstacles = plan_auto_defrag(&cluster, 100 * MB).unwrap_err();
        assert_eq!(obstacles.len(), 1, "{obstacles:?}");
        assert!(obstacles[0].to_string().contains(says), "{obstacles:?}");
    }
}

#[test]
fn defrag_slots_do_not_overlap() {
    let at = |second: i64| jiff::Timestamp::from_second(1_800_000_000 + second).unwrap();
    let members = [30, 10, 20];
    let whose = |second| {
        let own = |id: &u64| is_in_defrag_slot(&members, *id, 60, at(second));
        members.iter().copied().filter(own).collect::<Vec<_>>()
    };
    let round: Vec<_> = (0..180).step_by(10).map(whose).collect();
    let first = round.iter().position(|all| all == &[10]).unwrap() / 6;
    for (index, now) in round.iter().enumerate() {
        let id = 10 * ((index / 6 + 3 - first) % 3) as u64 + 10;
        let expected = if index % 6 < 3 { vec![id] } else { Vec::new() };
        assert_eq!(*now, expected, "{index}");
    }
    assert!(!is_in_defrag_slot(&members, 40, 60, at(0)));
}

#[test]
fn plan_and_warning_share_nearly_full_threshold() {
    let space = policy::metadata::QuotaUsage {
        full: false,
        defragmented_bytes: 0,
        quota_bytes: Some(2000 * MB),
        unknown_quotas: 0,
        forecast: None,
    };
    for (size_mb, expected) in [(1599, false), (1600, true), (1720, true)] {
        let mut cluster = fragmented_cluster(2);
        for index in 0..3 {
            serving(&mut cluster, index).size_bytes = size_mb * MB;
        }
        let warning = quota_warning(size_mb * MB, Some(&space), jiff::Timestamp::UNIX_EPOCH);
        assert_eq!(warning.is_some(), expected);
        assert_eq!(cluster.is_nearly_full(), expected);
        assert_eq!(
            !remaining_steps(&cluster, &ReclaimProgress::default()).is_empty(),
            expected
        );
        assert_eq!(
            plan_auto_defrag(&cluster, 0) != Ok(AutoDefragAction::None),
            expected
        );
    }
}

#[test]
fn rke2_waits_for_down_members_without_quorum() {
    let mut cluster = full();
    cluster.platform = Platform::Rke2;
    (cluster.revision, cluster.alarms) = (None, Vec::new());
    away(&mut cluster, 1, MemberUnavailableReason::Down);
    away(&mut cluster, 2, MemberUnavailableReason::Down);
    let found = refusals(&cluster, &ReclaimProgress::default(), LIMITS);
    assert_eq!(found.len(), 2, "{found:?}");
    for refusal in found {
        assert!(refusal.is_transient() && refusal.to_string().contains("do not remove it"));
    }
}

#[test]
fn loopback_only_member_keeps_its_alarm() {
    let mut cluster = full();
    away(&mut cluster, 1, MemberUnavailableReason::LoopbackOnly);
    away(&mut cluster, 2, MemberUnavailableReason::LoopbackOnly);
    assert_eq!(
        step_names(&cluster, &ReclaimProgress::default()),
        ["back up", "compact", "lead 1>2", "defragment 1", "write"]
    );
    assert_eq!(refusals(&cluster, &ReclaimProgress::default(), LIMITS), []);
    serving(&mut cluster, 0).size_bytes = 120 * MB;
    let elsewhere = ReclaimRefusal::AlarmElsewhere {
        member: "m2".into(),
    };
    assert_eq!(
        refusals(&cluster, &ReclaimProgress::default(), LIMITS),
        [elsewhere]
    );
    cluster.alarms[0].member_id = 1;
    assert_eq!(
        step_names(&cluster, &ReclaimProgress::default()),
        ["clear", "write"]
    );
}

#[test]
fn assumed_quota_forces_defrag_during_alarm() {
    let mut cluster = full();
    serving(&mut cluster, 1).size_bytes = 500 * MB;
    assert!(!step_names(&cluster, &ReclaimProgress::default()).contains(&"defragment 2".into()));
    serving(&mut cluster, 1).is_quota_assumed = true;
    assert!(step_names(&cluster, &ReclaimProgress::default()).contains(&"defragment 2".into()));
}

#[test]
fn skips_defrag_when_full_of_live_data() {
    let mut cluster = fragmented_cluster(2);
    cluster.live = full().live.map(|live| LiveDataSize {
        bytes: 1600 * MB,
        ..live
    });
    assert!(cluster.is_nearly_full() && cluster.is_nearly_full_of_objects());
    assert_eq!(remaining_steps(&cluster, &ReclaimProgress::default()), []);
}

#[test]
fn rke2_down_member_without_alarm_is_stopped() {
    let mut cluster = fragmented_cluster(2);
    cluster.platform = Platform::Rke2;
    away(&mut cluster, 2, MemberUnavailableReason::Down);
    let found = refusals(&cluster, &ReclaimProgress::default(), LIMITS);
    assert!(
        matches!(&*found, [ReclaimRefusal::Stopped { .. }]),
        "{found:?}"
    );
}

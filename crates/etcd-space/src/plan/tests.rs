//! Tests the steps and refusals planned for various cluster states.

use super::*;
use platform::Platform;
use policy::quota::usage::warning;

const MB: u64 = 1_000_000;
const LIMITS: Limits = Limits {
    max_pause_s: 10,
    disks_have_room: false,
};

fn member(id: u64, size_mb: u64, is_leader: bool) -> Member {
    Member {
        id,
        name: format!("m{id}"),
        is_here: id == 1,
        state: State::Serves(Serving {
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
fn full() -> Facts {
    Facts {
        cluster_id: 0xc,
        platform: Platform::Kubeadm,
        defragments_itself: false,
        revision: Some(1000),
        alarms: vec![Alarm {
            member_id: 2,
            kind: "NOSPACE".into(),
        }],
        members: vec![
            member(1, 1999, true),
            member(2, 2000, false),
            member(3, 1999, false),
        ],
        live: Some(Live {
            keys: 1000,
            bytes: 100 * MB,
            is_current: true,
            is_limit: true,
        }),
    }
}

fn serving(facts: &mut Facts, index: usize) -> &mut Serving {
    match &mut facts.members[index].state {
        State::Serves(serving) => serving,
        State::Away { .. } => unreachable!(),
    }
}

fn away(facts: &mut Facts, index: usize, absence: Absence) {
    let problem = "refused".into();
    facts.members[index].state = State::Away { problem, absence };
}

fn words(facts: &Facts, done: &Done) -> Vec<String> {
    let word = |step: Step| match step {
        Step::BackUp => "back up".into(),
        Step::Compact => "compact".into(),
        Step::MoveLeader { from, to, .. } => format!("lead {from}>{to}"),
        Step::Defragment { id, .. } => format!("defragment {id}"),
        Step::ClearAlarm => "clear".into(),
        Step::TryWrite => "write".into(),
    };
    steps(facts, done).into_iter().map(word).collect()
}

#[test]
fn the_leader_is_last_and_leads_no_more_when_it_is_defragmented() {
    let facts = full();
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
    assert_eq!(words(&facts, &Done::default()), expected);
    assert_eq!(refusals(&facts, &Done::default(), LIMITS), []);
}

#[test]
fn a_run_that_was_killed_goes_on_where_the_cluster_is() {
    let mut facts = full();
    let done = Done {
        is_backed_up: true,
        is_compacted: true,
        ..Done::default()
    };
    serving(&mut facts, 1).size_bytes = 120 * MB;
    assert_eq!(
        words(&facts, &done),
        ["defragment 3", "lead 1>2", "defragment 1", "clear", "write"]
    );
    // The leadership has moved.
    serving(&mut facts, 2).size_bytes = 120 * MB;
    serving(&mut facts, 0).is_leader = false;
    serving(&mut facts, 1).is_leader = true;
    assert_eq!(words(&facts, &done), ["defragment 1", "clear", "write"]);
    serving(&mut facts, 0).size_bytes = 120 * MB;
    assert_eq!(words(&facts, &Done::default()), ["clear", "write"]);
    facts.alarms.clear();
    assert_eq!(words(&facts, &Done::default()), [""; 0]);
}

#[test]
fn only_the_member_with_the_small_quota_is_defragmented() {
    let mut facts = full();
    for index in [0, 2] {
        serving(&mut facts, index).quota_bytes = Some(8000 * MB);
    }
    assert_eq!(
        words(&facts, &Done::default()),
        ["back up", "compact", "defragment 2", "clear", "write"]
    );
}

#[test]
fn a_member_that_would_be_full_next_is_defragmented_too_but_not_twice() {
    let mut facts = full();
    serving(&mut facts, 1).size_bytes = 1100 * MB;
    let all = words(&facts, &Done::default());
    assert!(all.contains(&"defragment 2".into()), "{all:?}");
    facts.live = Some(Live {
        keys: 10,
        bytes: 1000 * MB,
        is_current: true,
        is_limit: true,
    });
    let all = words(&facts, &Done::default());
    assert!(!all.contains(&"defragment 2".into()), "{all:?}");
}

#[test]
fn the_alarm_stays_while_a_database_is_nearly_full() {
    let mut facts = full();
    let done = Done {
        is_backed_up: true,
        is_compacted: true,
        defragmented: [2].into(),
        ..Done::default()
    };
    serving(&mut facts, 1).size_bytes = 1800 * MB;
    let found = refusals(&facts, &done, LIMITS);
    assert!(
        matches!(&*found, [Refusal::StillFull { member, .. }] if member == "m2"),
        "{found:?}"
    );
    serving(&mut facts, 1).size_bytes = 1799 * MB;
    assert_eq!(refusals(&facts, &done, LIMITS), []);
}

#[test]
fn live_data_that_does_not_fit_is_told_before_anybody_waits_for_it() {
    let mut facts = full();
    let live = |mb: u64, is_current| {
        Some(Live {
            keys: 10,
            bytes: mb * MB,
            is_current,
            is_limit: true,
        })
    };
    facts.live = live(1900, true);
    let found = refusals(&facts, &Done::default(), LIMITS);
    assert!(matches!(&*found, [Refusal::LiveData { .. }]), "{found:?}");
    // Something may have been deleted since the backup.
    facts.live = live(1900, false);
    assert_eq!(refusals(&facts, &Done::default(), LIMITS), []);
}

#[test]
fn a_long_pause_and_a_full_disk_are_refused_with_the_numbers() {
    let mut facts = full();
    facts.live = Some(Live {
        keys: 10,
        bytes: 600 * MB,
        is_current: true,
        is_limit: true,
    });
    let found = refusals(&facts, &Done::default(), LIMITS);
    assert!(
        found[0].to_string().ends_with("--max-pause 17"),
        "{found:?}"
    );
    assert_eq!(
        refusals(
            &facts,
            &Done::default(),
            Limits {
                max_pause_s: 17,
                ..LIMITS
            }
        ),
        []
    );
    // Followers go first, but their free disk space is unknown, so remove them.
    facts.members.truncate(1);
    serving(&mut facts, 0).free_disk_bytes = Some(700 * MB);
    let found = refusals(&facts, &Done::default(), LIMITS);
    assert!(matches!(&*found, [Refusal::DiskFull { .. }]), "{found:?}");
}

type Change = fn(&mut Facts);

#[test]
fn whatever_makes_it_dangerous_is_refused() {
    let cases: [(Change, &str); 13] = [
        (|facts| facts.revision = None, "no quorum"),
        (|facts| facts.alarms[0].kind = "CORRUPT".into(), "CORRUPT"),
        (
            |facts| {
                facts.members[2].state = State::Away {
                    problem: "refused".into(),
                    absence: Absence::Down,
                };
            },
            "m3 is not responding: refused. Start it or, if it is permanently lost, remove it",
        ),
        (
            |facts| {
                facts.members[2].state = State::Away {
                    problem: "no answer".into(),
                    absence: Absence::Silent,
                };
            },
            "do not remove it",
        ),
        (
            |facts| {
                facts.members[2].state = State::Away {
                    problem: "no answer".into(),
                    absence: Absence::Defragments,
                };
            },
            "m3 is being defragmented",
        ),
        (
            |facts| serving(facts, 1).is_behind = true,
            "m2 is lagging behind",
        ),
        (
            |facts| serving(facts, 1).is_learner = true,
            "m2 is still a learner",
        ),
        (
            |facts| serving(facts, 1).is_defragmenting = true,
            "m2 is being",
        ),
        (|facts| serving(facts, 1).quota_bytes = None, "--quota"),
        (|facts| serving(facts, 0).version = "3.5.6".into(), "3.5.6"),
        (
            |facts| serving(facts, 0).version = "3.4.19-k3s1".into(),
            "3.4.19",
        ),
        (
            |facts| {
                facts.platform = Platform::OpenShift;
                facts.defragments_itself = true;
                facts.alarms.clear();
            },
            "DefragControllerDisabled",
        ),
        (
            |facts| serving(facts, 2).version = "3.5.16".into(),
            "--disks-have-room",
        ),
    ];
    for (change, told) in cases {
        let mut facts = full();
        change(&mut facts);
        let found = refusals(&facts, &Done::default(), LIMITS);
        assert_eq!(found.len(), 1, "{told}: {found:?}");
        assert!(found[0].to_string().contains(told), "{found:?}");
    }
    for version in ["3.4.20", "3.5.7", "3.6.0", "3.8.0-alpha.0", "unknown"] {
        let mut facts = full();
        serving(&mut facts, 0).version = version.into();
        assert_eq!(refusals(&facts, &Done::default(), LIMITS), [], "{version}");
    }
}

/// Returns a cluster at 1700 MB of a 2000 MB quota, with 300 MB in use. Member 1 is local.
fn roomy(leader: u64) -> Facts {
    let mut facts = full();
    facts.alarms.clear();
    facts.live = None;
    for index in 0..3 {
        let serving = serving(&mut facts, index);
        serving.size_bytes = 1700 * MB;
        serving.in_use_bytes = 300 * MB;
        serving.version = "3.5.23".into();
        serving.is_leader = leader == index as u64 + 1;
    }
    facts
}

#[test]
fn without_a_person_no_member_is_defragmented_while_it_leads() {
    assert_eq!(own_turn(&roomy(2), 0), Ok(Turn::Defragment));
    let moves = Turn::MoveLeader { from: 1, to: 2 };
    assert_eq!(own_turn(&roomy(1), 0), Ok(moves));
    let mut only = roomy(1);
    only.members.truncate(1);
    assert_eq!(own_turn(&only, 0), Ok(Turn::Defragment));
}

#[test]
fn without_a_person_nothing_is_defragmented_for_little_or_beside_a_problem() {
    let quiet: [fn(&mut Facts); 3] = [
        |facts| serving(facts, 0).size_bytes = 1599 * MB,
        |facts| serving(facts, 0).in_use_bytes = 1531 * MB,
        |facts| facts.alarms = full().alarms,
    ];
    for (case, change) in quiet.into_iter().enumerate() {
        let mut facts = roomy(2);
        change(&mut facts);
        assert_eq!(own_turn(&facts, 0), Ok(Turn::None), "{case}");
    }
    type Case = (fn(&mut Facts), &'static str);
    let refused: [Case; 10] = [
        (|facts| facts.defragments_itself = true, "OpenShift"),
        (|facts| facts.revision = None, "quorum"),
        (|facts| serving(facts, 2).is_behind = true, "lagging behind"),
        (
            |facts| serving(facts, 2).is_defragmenting = true,
            "wait for that to finish",
        ),
        (
            |facts| serving(facts, 0).free_disk_bytes = Some(399 * MB),
            "free up space",
        ),
        (
            |facts| serving(facts, 0).in_use_bytes = 500 * MB,
            "etcdctl defrag",
        ),
        (
            |facts| serving(facts, 0).version = "3.6.4".into(),
            "Upgrade etcd",
        ),
        (|facts| serving(facts, 0).is_unmonitored = true, "3.6.5"),
        (
            |facts| away(facts, 2, Absence::LoopbackOnly),
            "on each node, one at a time",
        ),
        (
            |facts| {
                facts.members[2].state = State::Away {
                    problem: "it is off".into(),
                    absence: Absence::Down,
                }
            },
            "Start it",
        ),
    ];
    for (change, says) in refused {
        let mut facts = roomy(2);
        facts.platform = Platform::OpenShift;
        change(&mut facts);
        let obstacles = own_turn(&facts, 100 * MB).unwrap_err();
        assert_eq!(obstacles.len(), 1, "{obstacles:?}");
        assert!(obstacles[0].to_string().contains(says), "{obstacles:?}");
    }
}

#[test]
fn members_have_minutes_of_their_own() {
    let at = |second: i64| jiff::Timestamp::from_second(1_800_000_000 + second).unwrap();
    let members = [30, 10, 20];
    let whose = |second| {
        let own = |id: &u64| is_own_time(&members, *id, 60, at(second));
        members.iter().copied().filter(own).collect::<Vec<_>>()
    };
    let round: Vec<_> = (0..180).step_by(10).map(whose).collect();
    let first = round.iter().position(|all| all == &[10]).unwrap() / 6;
    for (index, now) in round.iter().enumerate() {
        let id = 10 * ((index / 6 + 3 - first) % 3) as u64 + 10;
        let expected = if index % 6 < 3 { vec![id] } else { Vec::new() };
        assert_eq!(*now, expected, "{index}");
    }
    assert!(!is_own_time(&members, 40, 60, at(0)));
}

#[test]
fn the_plan_and_the_warning_agree_on_when_etcd_is_nearly_full() {
    let space = policy::metadata::SpaceRecord {
        full: false,
        defragmented_bytes: 0,
        quota_bytes: Some(2000 * MB),
        unknown_quotas: 0,
        forecast: None,
    };
    for (size_mb, expected) in [(1599, false), (1600, true), (1720, true)] {
        let mut facts = roomy(2);
        for index in 0..3 {
            serving(&mut facts, index).size_bytes = size_mb * MB;
        }
        let warning = warning(size_mb * MB, Some(&space), jiff::Timestamp::UNIX_EPOCH);
        assert_eq!(warning.is_some(), expected);
        assert_eq!(facts.is_nearly_full(), expected);
        assert_eq!(!steps(&facts, &Done::default()).is_empty(), expected);
        assert_eq!(own_turn(&facts, 0) != Ok(Turn::None), expected);
    }
}

#[test]
fn on_rke2_members_that_are_down_are_waited_for_even_without_a_quorum() {
    let mut facts = full();
    facts.platform = Platform::Rke2;
    (facts.revision, facts.alarms) = (None, Vec::new());
    away(&mut facts, 1, Absence::Down);
    away(&mut facts, 2, Absence::Down);
    let found = refusals(&facts, &Done::default(), LIMITS);
    assert_eq!(found.len(), 2, "{found:?}");
    for refusal in found {
        assert!(refusal.can_pass() && refusal.to_string().contains("do not remove it"));
    }
}

#[test]
fn the_alarm_of_a_member_that_cannot_be_reached_is_left_for_its_own_node() {
    let mut facts = full();
    away(&mut facts, 1, Absence::LoopbackOnly);
    away(&mut facts, 2, Absence::LoopbackOnly);
    assert_eq!(
        words(&facts, &Done::default()),
        ["back up", "compact", "lead 1>2", "defragment 1", "write"]
    );
    assert_eq!(refusals(&facts, &Done::default(), LIMITS), []);
    serving(&mut facts, 0).size_bytes = 120 * MB;
    let elsewhere = Refusal::AlarmElsewhere {
        member: "m2".into(),
    };
    assert_eq!(refusals(&facts, &Done::default(), LIMITS), [elsewhere]);
    facts.alarms[0].member_id = 1;
    assert_eq!(words(&facts, &Done::default()), ["clear", "write"]);
}

#[test]
fn under_the_alarm_a_member_with_an_assumed_quota_is_defragmented_even_if_it_looks_small() {
    let mut facts = full();
    serving(&mut facts, 1).size_bytes = 500 * MB;
    assert!(!words(&facts, &Done::default()).contains(&"defragment 2".into()));
    serving(&mut facts, 1).is_quota_assumed = true;
    assert!(words(&facts, &Done::default()).contains(&"defragment 2".into()));
}

#[test]
fn a_nearly_full_member_is_not_defragmented_if_its_objects_need_the_space() {
    let mut facts = roomy(2);
    facts.live = full().live.map(|live| Live {
        bytes: 1600 * MB,
        ..live
    });
    assert!(facts.is_nearly_full() && facts.is_nearly_full_of_objects());
    assert_eq!(steps(&facts, &Done::default()), []);
}

#[test]
fn on_rke2_without_an_alarm_a_member_that_is_down_is_not_taken_for_a_restart() {
    let mut facts = roomy(2);
    facts.platform = Platform::Rke2;
    away(&mut facts, 2, Absence::Down);
    let found = refusals(&facts, &Done::default(), LIMITS);
    assert!(matches!(&*found, [Refusal::Stopped { .. }]), "{found:?}");
}

//! Replays situations in which a wrong backup was once selected, listed or pruned. Each is checked
//! for all properties, and for its own outcome.

use super::events::Event::{self, *};
use super::events::Setup;
use super::properties::{Checker, download};
use super::run;
use super::world::World;
use offsite::catalog::cluster_history::group_into_rows;
use offsite::catalog::filter::OffsiteFilter;
use offsite::catalog::resolve::{BackupRequest, Resolution};

const ONE: Setup = Setup {
    members: 1,
    kubernetes: true,
    old_version: false,
};
const PLAIN: Setup = Setup {
    kubernetes: false,
    ..ONE
};
const THREE: Setup = Setup { members: 3, ..ONE };
const ALL: Event = Round(0);
const HOUR: Event = Minutes(60);
const DAYS: Event = Minutes(4 * 24 * 60);
const MONTH: Event = Minutes(33 * 24 * 60);
const TWIN: Event = Another {
    same_id: true,
    same_names: true,
};
const NAMESAKE: Event = Another {
    same_id: false,
    same_names: true,
};
/// Restores the first backup of three members, as `etcdutl snapshot restore` does.
const ETCDUTL: Event = Restore {
    backup: 5,
    new_id: false,
    bump: false,
};
const LIFEBOAT: Event = Restore {
    backup: 0,
    new_id: true,
    bump: true,
};

/// What a script gets, by revision.
#[derive(Debug, PartialEq)]
enum Outcome {
    Gets(i64),
    WarnsAndGets(i64),
    Fails,
}
use Outcome::*;

/// Plays `events` on a cluster at revision 100, whose members have then each written and uploaded.
fn play(setup: Setup, events: &[Event]) -> World {
    let events = [&[Write(99), ALL, HOUR], events].concat();
    let (world, verdict) = run(setup, &events, &mut Checker::default());
    assert_eq!(verdict, Ok(()), "{setup:?}, {events:?}");
    world
}

fn outcome(world: &World, request: &BackupRequest<'_>) -> Outcome {
    let catalog = world.destination.catalog(world.now, true);
    let revision = |entry| {
        download(&world.destination, &catalog, request, entry).map(|got| got.state.revision)
    };
    match catalog.resolve(request) {
        Resolution::Answer(entry) => revision(entry).map_or(Fails, Gets),
        Resolution::RecentlyReplaced(all) => revision(all[0]).map_or(Fails, WarnsAndGets),
        Resolution::Ambiguous(_) | Resolution::NotFound => Fails,
    }
}

/// Checks `latest`. Backups from an older version yield the same data, possibly with a warning.
#[track_caller]
fn latest(setup: Setup, events: &[Event], expected: Outcome) {
    let request = BackupRequest::default();
    assert_eq!(outcome(&play(setup, events), &request), expected);
    match (
        outcome(
            &play(
                Setup {
                    old_version: true,
                    ..setup
                },
                events,
            ),
            &request,
        ),
        expected,
    ) {
        (WarnsAndGets(old), Gets(expected)) => assert_eq!(old, expected),
        (old, expected) => assert_eq!(old, expected, "older version"),
    }
}

fn of_node(node: &str) -> BackupRequest<'_> {
    BackupRequest {
        filter: OffsiteFilter {
            node: Some(node),
            ..OffsiteFilter::default()
        },
        ..BackupRequest::default()
    }
}

/// Returns the revisions that remain after pruning.
fn retained(setup: Setup, events: &[Event]) -> Vec<i64> {
    let uploads = play(setup, &[events, &[Prune]].concat())
        .destination
        .uploads;
    uploads.iter().map(|own| own.state.revision).collect()
}

#[test]
fn routine_changes_raise_no_question() {
    latest(PLAIN, &[Rename(0), ALL, Rename(0), ALL], Gets(103));
    latest(ONE, &[NewKey(0), Write(-90), ALL], Gets(192));
    let names_go_back = play(
        THREE,
        &[
            ClockJump(0),
            UploadExisting(0),
            DeleteBackup(0),
            ALL,
            HOUR,
            ALL,
        ],
    );
    assert_eq!(
        outcome(&names_go_back, &BackupRequest::default()),
        Gets(109)
    );
    latest(
        ONE,
        &[ALL, DeleteBackup(0), UploadExisting(0), ALL],
        Gets(103),
    );
    latest(ONE, &[Compact, Upload(0)], Gets(101));
    latest(ONE, &[ClockJump(0), ALL, HOUR, ALL], Gets(103));
    latest(
        ONE,
        &[SwitchVersion(0), ALL, SwitchVersion(0), ALL],
        Gets(103),
    );
    latest(THREE, &[Upload(2), HOUR, Upload(0), Upload(2)], Gets(103));
    latest(THREE, &[ALL, LoseDisk(0), HOUR, ALL], Gets(109));
    latest(THREE, &[ALL, Skew(0, 240), HOUR, ALL], Gets(109));
}

#[test]
fn lost_disk_costs_a_day_of_warnings() {
    latest(ONE, &[LoseDisk(0), Write(-90), ALL], WarnsAndGets(192));
    latest(PLAIN, &[LoseState(0), Write(-90), ALL], WarnsAndGets(192));
    latest(PLAIN, &[LoseDisk(0), ALL, DAYS, ALL], Gets(103));
}

#[test]
fn member_without_quorum_is_not_latest() {
    latest(THREE, &[Partition(2), ALL, HOUR, ALL], Gets(108));
    latest(THREE, &[Partition(2), LoseDisk(2), ALL], Gets(105));
    latest(THREE, &[Partition(2), ALL, LosePack(1)], Gets(104));
    let left_behind = [Write(500), ALL, Partition(2), ETCDUTL, ALL, DAYS, ALL];
    latest(THREE, &left_behind, WarnsAndGets(106));
}

#[test]
fn rebuilt_cluster_takes_over_after_a_day() {
    for rebuild in [Reset, Rebuild] {
        latest(ONE, &[rebuild, ALL], WarnsAndGets(101));
        latest(THREE, &[rebuild, Write(1), Upload(1)], WarnsAndGets(103));
        latest(ONE, &[rebuild, ALL, DAYS, ALL], WarnsAndGets(3));
        latest(ONE, &[rebuild, ALL, MONTH, ALL], Gets(3));
        latest(PLAIN, &[rebuild, Upload(0), MONTH, Upload(0)], Gets(101));
        latest(
            PLAIN,
            &[rebuild, Write(30), ALL, DAYS, ALL, rebuild, ALL],
            WarnsAndGets(33),
        );
    }
}

#[test]
fn restored_cluster_is_latest() {
    latest(ONE, &[LIFEBOAT, ALL], WarnsAndGets(1_000_000_102));
    latest(
        ONE,
        &[LIFEBOAT, ALL, LIFEBOAT, ALL],
        WarnsAndGets(2_000_000_103),
    );
    latest(
        THREE,
        &[ALL, ETCDUTL, Write(1), Upload(0)],
        WarnsAndGets(102),
    );
    latest(
        PLAIN,
        &[Save, DAYS, Write(30), ALL, RollBack, ALL],
        WarnsAndGets(132),
    );
}

#[test]
fn concurrent_clusters_make_a_script_fail() {
    let renamed = Another {
        same_id: true,
        same_names: false,
    };
    for other in [TWIN, NAMESAKE, renamed, CloneMachines] {
        for setup in [ONE, PLAIN, THREE] {
            latest(setup, &[other, ALL, Select(0), ALL, Select(1), ALL], Fails);
            latest(
                setup,
                &[other, ALL, Select(0), ALL, Select(1), MONTH, ALL],
                Fails,
            );
        }
    }
    latest(
        ONE,
        &[
            Another {
                same_id: false,
                same_names: false,
            },
            ALL,
        ],
        Fails,
    );
    latest(ONE, &[CloneMachines, Write(5), Race(0)], Fails);
}

#[test]
fn fallback_and_revision_search_stay_in_the_history() {
    let rebuilt = [Rebuild, Write(500), ALL];
    latest(ONE, &[&rebuilt[..], &[LosePack(0)]].concat(), Fails);
    let request = BackupRequest {
        not_above: Some(101),
        ..BackupRequest::default()
    };
    assert_eq!(outcome(&play(ONE, &rebuilt), &request), Fails);
    assert_eq!(outcome(&play(ONE, &[NewKey(0), ALL]), &request), Gets(101));
}

#[test]
fn recorded_restore_replaces_its_parent_on_the_same_nodes_or_by_intent() {
    let after = |intent, events: &[Event]| {
        let before = [Write(500), ALL, HOUR, RecordOrigins(Some(intent)), ETCDUTL];
        outcome(
            &play(THREE, &[&before[..], events].concat()),
            &BackupRequest::default(),
        )
    };
    assert_eq!(after(false, &[ALL]), Gets(104));
    assert_eq!(after(true, &[NewMachines, ALL]), Gets(104));
    assert_eq!(after(false, &[NewMachines, ALL]), Fails);
    assert_eq!(
        after(true, &[ALL, HOUR, UndoRestore, ALL]),
        WarnsAndGets(609)
    );
    // The second attempt starts from the same parent, and also replaces the first.
    assert_eq!(
        after(true, &[NewMachines, ALL, HOUR, ETCDUTL, NewMachines, ALL]),
        Gets(607)
    );
}

#[test]
fn rows_and_their_names_stay_in_the_history() {
    let world = play(THREE, &[ALL, ETCDUTL, Write(1), Upload(0)]);
    let catalog = world.destination.catalog(world.now, false);
    let rows = catalog
        .histories
        .iter()
        .flat_map(|own| group_into_rows(own.backups().collect()));
    let rows: Vec<_> = rows.collect();
    assert_eq!(rows.iter().map(Vec::len).collect::<Vec<_>>(), [3, 3, 1]);
    let named = |row: usize| BackupRequest {
        name: Some(&rows[row][0].backup),
        ..of_node("n1")
    };
    assert_eq!(outcome(&world, &named(0)), Gets(105));
    assert_eq!(outcome(&world, &named(2)), Fails);
}

#[test]
fn name_that_two_clusters_share_is_ambiguous() {
    for other in [TWIN, NAMESAKE] {
        let world = play(ONE, &[other, Write(100), Race(0)]);
        let name = Some(world.destination.uploads[2].backup.backup.as_str());
        assert_eq!(
            outcome(
                &world,
                &BackupRequest {
                    name,
                    ..of_node("n0")
                }
            ),
            Fails
        );
    }
}

#[test]
fn node_that_a_restore_left_behind_is_reported() {
    let world = play(THREE, &[Partition(2), LIFEBOAT, ALL, DAYS, ALL]);
    let (catalog, request) = (world.destination.catalog(world.now, true), of_node("n2"));
    let Resolution::Answer(entry) = catalog.resolve(&request) else {
        panic!("the node has only one history")
    };
    assert_eq!(
        catalog
            .excluded_alternative(&request, entry)
            .unwrap()
            .node(),
        "n1"
    );
}

#[test]
fn prune_removes_only_what_is_being_replaced() {
    for old_version in [false, true] {
        let after = |events: &[Event]| {
            retained(
                Setup { old_version, ..ONE },
                &[&[ALL, ALL], events].concat(),
            )
        };
        assert_eq!(after(&[DAYS, ALL]), [101, 104]);
        assert_eq!(after(&[ClockJump(0), DAYS, ALL]), [101, 104]);
        assert_eq!(after(&[MONTH]), [101, 102, 103]);
        assert_eq!(after(&[DAYS, Rebuild, ALL]), [101, 102, 103, 2]);
        assert_eq!(after(&[Rebuild, ALL, DAYS, ALL]), [101, 103, 2, 3]);
        assert_eq!(
            after(&[LosePack(0), Rebuild, ALL, DAYS, ALL]),
            [101, 102, 103, 2, 3]
        );
        assert_eq!(after(&[NAMESAKE, ALL, DAYS, ALL]), [101, 102, 103, 2, 3]);
        assert_eq!(
            after(&[TWIN, Race(0), DAYS, ALL]),
            [101, 102, 103, 104, 2, 3]
        );
    }
}

#[test]
fn ends_of_lineages_are_limited_in_number_and_age() {
    let flapping = [LoseDisk(0), ALL, ALL, HOUR].repeat(30);
    let mut world = play(ONE, &[&flapping[..], &[DAYS, ALL]].concat());
    world.apply(Prune);
    // Each lineage begins with a monthly backup.
    assert_eq!(world.destination.uploads.len(), 31 + 16);
    for event in [Minutes(401 * 24 * 60), Upload(0), Prune] {
        world.apply(event);
    }
    assert_eq!(world.destination.uploads.len(), 1);
}

#[test]
fn forget_refuses_only_if_several_clusters_match() {
    let conflicts = |events: &[Event]| {
        let world = play(ONE, events);
        world
            .destination
            .catalog(world.now, false)
            .forget_conflicts(&of_node("n0").filter)
            .len()
    };
    assert_eq!(conflicts(&[TWIN, ALL, Select(0), ALL]), 2);
    assert_eq!(conflicts(&[Rebuild, ALL]), 2);
    assert_eq!(conflicts(&[Rebuild, ALL, DAYS, ALL]), 0);
}

#[test]
fn undone_restore_is_not_latest() {
    latest(
        PLAIN,
        &[DAYS, ALL, LIFEBOAT, ALL, UndoRestore, ALL],
        WarnsAndGets(103),
    );
    latest(
        THREE,
        &[DAYS, ALL, LIFEBOAT, BackUp(0), UndoRestore, ALL],
        WarnsAndGets(109),
    );
}

#[test]
fn backup_that_is_uploaded_twice_is_no_second_cluster() {
    for change in [LoseState(0), NewKey(0)] {
        latest(
            THREE,
            &[ALL, change, UploadExisting(0), HOUR, ALL],
            Gets(109),
        );
    }
    let older_final = [ALL, ALL, DeleteBackup(0), Die(2), LIFEBOAT, ALL, MONTH, ALL];
    latest(THREE, &older_final, Gets(1_000_000_114));
}

#[test]
fn late_upload_with_a_future_name_is_no_second_cluster() {
    latest(
        THREE,
        &[
            ClockJump(0),
            ALL,
            BackUp(0),
            Write(1),
            Upload(1),
            HOUR,
            UploadExisting(0),
        ],
        Gets(107),
    );
}

#[test]
fn prune_keeps_a_dead_server_that_only_has_the_same_ids() {
    let other = Another {
        same_id: true,
        same_names: false,
    };
    assert_eq!(
        retained(PLAIN, &[ALL, ALL, other, ALL, DAYS, ALL]),
        [101, 102, 103, 2, 3]
    );
}

#[test]
fn time_limit_selects_the_history_that_was_current_then() {
    let world = play(ONE, &[Rebuild, ALL, MONTH, ALL]);
    let until = |index: usize| BackupRequest {
        not_after: Some(world.destination.uploads[index].at),
        ..BackupRequest::default()
    };
    assert_eq!(
        [0, 1, 2].map(|index| outcome(&world, &until(index))),
        [Gets(101), Gets(2), Gets(3)]
    );
}

#[test]
fn revision_or_cluster_id_resolves_a_shared_name() {
    let world = play(ONE, &[NAMESAKE, Race(0)]);
    let name = &world.destination.uploads[2].backup.backup;
    let (exact, mut request) = (format!("{name}-r2"), BackupRequest::default());
    request.name = Some(&exact);
    assert_eq!(outcome(&world, &request), Gets(2));
    (request.name, request.filter.cluster) = (Some(name.as_str()), Some(1));
    assert_eq!(outcome(&world, &request), Gets(102));
}

#[test]
fn rolled_back_node_that_first_uploads_an_old_backup_is_no_clone() {
    let events = [
        Write(1),
        BackUp(0),
        Save,
        ALL,
        HOUR,
        ALL,
        RollBack,
        UploadExisting(0),
        ALL,
        MONTH,
        ALL,
    ];
    assert_eq!(
        outcome(&play(PLAIN, &events), &BackupRequest::default()),
        Gets(104)
    );
}

#[test]
fn verification_includes_the_backup_that_latest_selects() {
    let world = play(ONE, &[Rebuild, Upload(0), DAYS, Upload(0)]);
    let catalog = world.destination.catalog(world.now, true);
    let (backups, _) = catalog.backups_to_verify(&OffsiteFilter::default(), false, world.now);
    assert_eq!(
        backups.iter().map(|own| own.revision).collect::<Vec<_>>(),
        [1, 101]
    );
}

#[test]
fn twin_that_loses_its_state_does_not_replace_the_other_cluster() {
    for setup in [ONE, PLAIN] {
        let left = retained(
            setup,
            &[
                TWIN,
                ALL,
                Select(0),
                ALL,
                ALL,
                Select(1),
                LoseState(0),
                ALL,
                DAYS,
                ALL,
            ],
        );
        assert_eq!(left, [101, 2, 102, 103, 3, 4]);
    }
}

#[test]
fn filter_does_not_hide_a_clone_or_a_just_replaced_cluster() {
    let reported = |world: &World, request: &BackupRequest<'_>| {
        let catalog = world.destination.catalog(world.now, true);
        let Resolution::Answer(entry) = catalog.resolve(request) else {
            panic!("the filter matches only one history")
        };
        catalog
            .excluded_alternative(request, entry)
            .map(|other| other.revision)
    };
    let world = play(
        ONE,
        &[
            CloneMachines,
            Write(50),
            ALL,
            Select(0),
            ALL,
            Select(1),
            ALL,
        ],
    );
    let mut pinned = BackupRequest::default();
    pinned.filter.lineage = Some(world.destination.uploads[0].backup.key.lineage.id);
    assert_eq!(reported(&world, &pinned), Some(102));
    let world = play(ONE, &[Rebuild, Rename(0), ALL]);
    assert_eq!(reported(&world, &of_node("n0.org")), Some(101));
}

//! Defines what can happen to a cluster, and generates random histories.

use crate::random::Random;

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) members: usize,
    pub(super) kubernetes: bool,
    pub(super) old_version: bool,
}

/// Events apply to the selected cluster. A `usize` is the index of a node unless noted.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Event {
    /// Selects a cluster by index.
    Select(usize),
    Minutes(i64),
    /// Adds this many keys, or deletes them if negative.
    Write(i64),
    /// Makes compaction lower the revision in backup names, until the next write.
    Compact,
    BackUp(usize),
    Upload(usize),
    /// Uploads the node's newest backup without taking another.
    UploadExisting(usize),
    /// Deletes the node's local backups whose names are in the future, or else its newest one.
    DeleteBackup(usize),
    /// Every node of the cluster uploads, beginning with this one.
    Round(usize),
    /// This node uploads in all clusters at once, so none sees the others' uploads.
    Race(usize),
    NewKey(usize),
    Rename(usize),
    Partition(usize),
    Heal(usize),
    Die(usize),
    ReplaceMember(usize),
    LoseDisk(usize),
    LoseState(usize),
    /// Sets a node's clock off by this many seconds.
    Skew(usize, i64),
    /// Takes one local backup while the clock is 300 days ahead.
    ClockJump(usize),
    /// Switches between this version and one that writes no labels.
    SwitchVersion(usize),
    /// Loses data of an upload, counted from the newest.
    LosePack(usize),
    LoseManifest(usize),
    Prune,
    /// Restores the backup with this index, counted from the newest.
    Restore {
        backup: usize,
        new_id: bool,
        bump: bool,
    },
    /// Makes later restores write an origin record with this intent to replace, or none.
    RecordOrigins(Option<bool>),
    /// Moves the cluster to machines with other names and new disks.
    NewMachines,
    /// Puts back the data from before the last restore, as `cluster-restore --rollback` does.
    UndoRestore,
    /// Starts etcd without data.
    Reset,
    /// Like `Reset`, on new disks.
    Rebuild,
    /// Takes a snapshot of all virtual machines.
    Save,
    RollBack,
    /// Starts and selects an unrelated cluster.
    Another {
        same_id: bool,
        same_names: bool,
    },
    /// Clones all machines, and selects the clone.
    CloneMachines,
}

/// A third of the seeds have only routine events, a third add restores, and a third add clusters.
pub(super) fn random_history(seed: u64) -> (Setup, Vec<Event>) {
    use Event::*;
    let mut random = Random::new(seed);
    let mut below = |end: usize| random.below(end as u64) as usize;
    let setup = Setup {
        members: [1, 3][below(2)],
        kubernetes: below(2) == 0,
        old_version: below(5) == 0,
    };
    let mut events = vec![Write(20)];
    // A separate generator keeps the other events of each seed unchanged.
    let mut origins = Random::new(!seed);
    for step in 0..12 {
        if seed % 2 == 1 && step % 3 == 0 {
            events.push(RecordOrigins(
                [Some(true), Some(false), None][origins.below(3) as usize],
            ));
        }
        let (node, one, other) = (below(3), below(2) == 0, below(2) == 0);
        let restore = Restore {
            backup: below(8),
            new_id: one,
            bump: other,
        };
        let another = Another {
            same_id: one,
            same_names: other,
        };
        let routine = [
            NewKey(node),
            Rename(node),
            Partition(node),
            Heal(node),
            Die(node),
            ReplaceMember(node),
            LoseDisk(node),
            LoseState(node),
            Skew(node, below(61) as i64 - 30),
            ClockJump(node),
            SwitchVersion(node),
            LosePack(below(4)),
            LoseManifest(below(4)),
            Compact,
            DeleteBackup(node),
            Prune,
            Prune,
        ];
        let restores = [
            restore,
            restore,
            restore,
            UndoRestore,
            Reset,
            Rebuild,
            Save,
            Save,
            RollBack,
            RollBack,
        ];
        let clusters = [another, another, CloneMachines, CloneMachines];
        let possible = [&routine[..], &restores, &clusters][..=seed as usize % 3].concat();
        if below(3) > 0 {
            events.push(possible[below(possible.len())]);
        }
        events.push(Select(below(6)));
        if below(5) > 0 {
            events.push(Write([1, 5, 300, -100][below(4)]));
        }
        let node = below(3);
        events.push(
            [
                Round(node),
                Round(node),
                Round(node),
                Upload(node),
                Race(node),
                BackUp(node),
                UploadExisting(node),
            ][below(7)],
        );
        events.push(Minutes(
            [1, 60, 60, 60, 60, 600, 1500, 6000, 20_000][below(9)],
        ));
    }

    (setup, events)
}

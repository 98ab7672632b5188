//! Tests that retention keeps each incarnation's last backup through any sequence of rebuilds,
//! restores and repairs.

use jiff::{SignedDuration, Timestamp};
use policy::incarnation::{HistoryComparison, assign_incarnations, incarnation_name};
use policy::retention::rules::{
    BackupCandidate, RecordedIncarnation, RetentionLimit, removals_for_space, select_removals,
};
use policy::retention::tiers::{
    EffectiveTierRules, RetentionTierCounts, apply_tiers, tiered_origin,
};
use proptest::prelude::*;
use std::collections::BTreeMap;

const KEPT: u64 = 3;
/// The maximum number of incarnations that retention tracks.
const LIVES: usize = 16;
const TIERS: RetentionTierCounts = RetentionTierCounts {
    hourly: 2,
    daily: 2,
};

/// The number of changes made by `kubeadm init` and in the cluster's first hours.
const FIRST_CHANGES: i64 = 5000;

/// An etcd cluster, and a node that backs it up.
#[derive(Clone)]
struct Cluster {
    cluster_id: String,
    member_id: String,
    /// The unique number and the first revision of each batch of writes.
    written: Vec<(u64, i64)>,
    revision: i64,
    index: u64,
}

impl Cluster {
    /// Creates a cluster as `kubeadm init` does, always with the same IDs.
    fn new() -> Self {
        Cluster {
            cluster_id: "c".into(),
            member_id: "m".into(),
            written: Vec::new(),
            revision: 1,
            index: 4,
        }
    }

    /// Returns whether this cluster has all of `other`'s writes.
    fn contains(&self, other: &Cluster) -> bool {
        self.written.starts_with(&other.written)
    }

    fn write(&mut self, number: u64, changes: i64, others: u64) {
        if changes > 0 {
            self.written.push((number, self.revision + 1));
        }
        self.revision += changes;
        self.index += changes as u64 + others;
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// Adds writes, and Raft entries that write nothing.
    Write {
        changes: u8,
        others: u8,
    },
    BackUp,
    /// Imports a backup of another member that has not applied the newest changes yet.
    CopyOfMemberBehind,
    /// Rebuilds the cluster. Its first backup may precede its first change.
    Rebuild {
        is_empty: bool,
    },
    /// Restores a backup with `etcdutl`, which derives the same IDs as `kubeadm init`.
    Restore {
        from: usize,
        raised: bool,
    },
    /// Restores a backup with etcd-lifeboat, which gives the cluster a new ID.
    OwnRestore {
        from: usize,
    },
    /// Reverts the data directory to the time of a backup, as a VM disk snapshot would. The IDs and
    /// the Raft index continue from there.
    CopyBack {
        from: usize,
    },
    ReplaceMember,
    SetClock {
        hours: i32,
    },
    /// Corrupts a backup.
    Damage {
        which: usize,
    },
    /// Makes a backup unreadable during the next backup run.
    FailToRead {
        which: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..60u8, 0..9u8).prop_map(|(changes, others)| Step::Write { changes, others }),
        9 => Just(Step::BackUp),
        1 => Just(Step::CopyOfMemberBehind),
        1 => any::<bool>().prop_map(|is_empty| Step::Rebuild { is_empty }),
        1 => (0..9usize, any::<bool>()).prop_map(|(from, raised)| Step::Restore { from, raised }),
        1 => (0..9usize).prop_map(|from| Step::OwnRestore { from }),
        1 => (0..9usize).prop_map(|from| Step::CopyBack { from }),
        1 => (0..9usize).prop_map(|which| Step::Damage { which }),
        1 => (0..9usize).prop_map(|which| Step::FailToRead { which }),
        1 => Just(Step::ReplaceMember),
        1 => (-99..99).prop_map(|hours| Step::SetClock { hours }),
    ]
}

struct World {
    cluster: Cluster,
    /// The state before the newest changes.
    before: Cluster,
    now: Timestamp,
    made: u64,
    writes: u64,
    /// The number of the current incarnation.
    incarnation: u32,
    candidates: Vec<BackupCandidate>,
    /// The content and incarnation of every backup, including removed ones.
    content: BTreeMap<String, (Cluster, u32)>,
    damaged: Vec<String>,
    /// The backup that the next run cannot read.
    unreadable: Option<String>,
    /// Whether the last run could read every backup.
    has_read_all: bool,
}

impl World {
    fn new() -> Self {
        World {
            cluster: Cluster::new(),
            before: Cluster::new(),
            now: "2026-11-22T00:00:00Z".parse().unwrap(),
            made: 0,
            writes: 0,
            incarnation: 0,
            candidates: Vec::new(),
            content: BTreeMap::new(),
            damaged: Vec::new(),
            unreadable: None,
            has_read_all: true,
        }
    }

    /// Clients write to a restored cluster at once.
    fn restore(&mut self, mut restored: Cluster) {
        self.writes += 1;
        restored.write(self.writes, 3, 0);
        self.begin_again(restored);
    }

    fn begin_again(&mut self, cluster: Cluster) {
        self.before = cluster.clone();
        self.cluster = cluster;
        self.incarnation += 1;
    }

    /// Picks a backup to restore. Users only restore backups that have data.
    fn chosen(&self, from: usize) -> Option<Cluster> {
        let content = self.candidates.iter().map(|one| &self.content[&one.name].0);
        let worth_it = content.filter(|content| content.revision > FIRST_CHANGES);
        worth_it.cycle().nth(from).cloned()
    }

    fn go(&mut self, step: &Step) {
        match *step {
            Step::Write { changes, others } => {
                self.before = self.cluster.clone();
                self.writes += 1;
                self.cluster
                    .write(self.writes, changes.into(), others.into());
            }
            Step::BackUp => self.back_up(self.cluster.clone()),
            Step::CopyOfMemberBehind => {
                let mut behind = self.before.clone();
                behind.member_id = "behind".into();
                self.back_up(behind);
            }
            Step::Rebuild { is_empty } => {
                let mut cluster = Cluster::new();
                if !is_empty {
                    self.writes += 1;
                    cluster.write(self.writes, FIRST_CHANGES, 50);
                }
                self.begin_again(cluster);
            }
            Step::Restore { from, raised } => {
                if let Some(mut restored) = self.chosen(from) {
                    restored.index = 4;
                    restored.revision += i64::from(raised) * 1000;
                    (restored.cluster_id, restored.member_id) = ("c".into(), "m".into());
                    self.restore(restored);
                }
            }
            Step::OwnRestore { from } => {
                if let Some(mut restored) = self.chosen(from) {
                    restored.index = 4;
                    restored.revision += 1000;
                    restored.cluster_id = format!("restored {}", self.incarnation);
                    restored.member_id = format!("m of {}", restored.cluster_id);
                    self.restore(restored);
                }
            }
            Step::CopyBack { from } => {
                if let Some(copied) = self.chosen(from) {
                    self.restore(copied);
                }
            }
            Step::Damage { which } => {
                // Corrupt backups are retained for at most two previous clusters.
                let mut candidates = self.candidates.iter_mut();
                if self.damaged.len() < 2
                    && let Some(damaged) = candidates.nth(which)
                    && damaged.verified
                {
                    damaged.verified = false;
                    self.damaged.push(damaged.name.clone());
                }
            }
            Step::FailToRead { which } => {
                self.unreadable = self.candidates.get(which).map(|one| one.name.clone());
            }
            Step::ReplaceMember => self.cluster.member_id += "'",
            Step::SetClock { hours } => self.now += SignedDuration::from_hours(hours.into()),
        }
    }

    fn back_up(&mut self, content: Cluster) {
        self.made += 1;
        self.now += SignedDuration::from_mins(5);
        let name = format!("b{}", self.made);
        self.candidates.push(BackupCandidate {
            name: name.clone(),
            sequence: self.made,
            origin: "default".into(),
            history_of: None,
            started_at: self.now,
            cluster_id: content.cluster_id.clone(),
            member_id: content.member_id.clone(),
            revision: content.revision,
            cluster_uid: None,
            recorded_incarnation: None,
            restore: None,
            keys: 1,
            consistent_index: Some(content.index),
            incarnation: Some(0),
            verified: true,
            held: false,
            disk_bytes: 1,
        });
        self.content.insert(name, (content, self.incarnation));
        self.prune();
    }

    fn prune(&mut self) {
        let unreadable = self.unreadable.take();
        self.has_read_all = unreadable.is_none();
        // Two backups share a history if their newest change up to the lower revision matches.
        let compare = |one: &BackupCandidate, other: &BackupCandidate| {
            if [&one.name, &other.name].contains(&unreadable.as_ref().unwrap_or(&String::new())) {
                return HistoryComparison::Unreadable;
            }
            let newest = |name: &str| {
                let last = one.revision.min(other.revision);
                let mut written = self.content[name].0.written.iter();
                written.rfind(|(_, from)| *from <= last)
            };
            let (one, other) = (newest(&one.name), newest(&other.name));
            if one.is_none() && other.is_none() {
                HistoryComparison::Gone
            } else if one == other {
                HistoryComparison::Same
            } else {
                HistoryComparison::Different
            }
        };
        assign_incarnations(&mut self.candidates, &compare);
        // Older versions record no incarnation, and a node can have backups of both kinds.
        if let Some(new) = self.candidates.last()
            && new.recorded_incarnation.is_none()
            && new.sequence % 3 != 0
        {
            let first = incarnation_name(new, "n", &self.candidates, &compare);
            let recorded = first.map(|first| RecordedIncarnation {
                node: "n".into(),
                first,
                since: Timestamp::UNIX_EPOCH,
            });
            if let Some(new) = self.candidates.last_mut() {
                new.recorded_incarnation = recorded;
            }
        }
        let removals = select_removals(&self.candidates, RetentionLimit::Number(KEPT), None, |_| 0);
        let rules = EffectiveTierRules {
            explicit: RetentionTierCounts::NONE,
            tiers: TIERS,
            added: TIERS,
        };
        let decision = apply_tiers(&self.candidates, removals, "default", rules);
        for candidate in &mut self.candidates {
            if decision.promoted.contains(&candidate.name) {
                candidate.history_of = Some("default".into());
                candidate.origin = tiered_origin("default");
            }
        }
        let is_gone =
            |one: &BackupCandidate| decision.removals.iter().any(|gone| gone.name == one.name);
        self.candidates.retain(|one| !is_gone(one));
    }

    /// Checks that each incarnation's last backup is retained, unless another one contains it.
    fn check(&self) {
        let mut last: BTreeMap<u32, &String> = BTreeMap::new();
        let number = |name: &str| name[1..].parse::<u64>().unwrap();
        for (name, (_, incarnation)) in &self.content {
            let known = last.entry(*incarnation).or_insert(name);
            if number(name) > number(known) {
                *known = name;
            }
        }
        for (incarnation, name) in last.iter().rev().take(LIVES) {
            let lost = &self.content[*name].0;
            // An earlier backup of the same data may stand in for a corrupt one.
            let is_damaged = self.damaged.contains(name);
            let is_earlier = |one: &Cluster| !one.written.is_empty() && lost.contains(one);
            let mut kept = self.candidates.iter().map(|one| &self.content[&one.name].0);
            assert!(
                kept.any(|one| one.contains(lost) || is_damaged && is_earlier(one)),
                "{name}, the last backup of incarnation {incarnation}, was removed: {:?}",
                self.candidates
            );
        }
        let tiers = TIERS.hourly + TIERS.daily;
        let most = KEPT + LIVES as u64 + tiers;
        assert!(
            self.candidates.len() as u64 <= most || !self.has_read_all,
            "{}",
            self.candidates.len()
        );
    }
}

impl World {
    /// Checks that with three backups one can be removed for space, but never the newest with data.
    fn check_space(&self) {
        let freed_by = |names: &[&str]| names.len() as u64;
        let removals = removals_for_space(&self.candidates, 1, freed_by);
        assert!(
            removals.is_ok() || self.candidates.len() < 3,
            "{:?}",
            self.candidates
        );
        let with_data = |one: &&BackupCandidate| one.verified && one.revision > 1;
        let newest = self.candidates.iter().rfind(with_data);
        let mut gone = removals.iter().flatten();
        assert!(newest.is_none_or(|newest| gone.all(|gone| gone.name != newest.name)));
    }
}

proptest! {
    #[test]
    fn last_backup_of_each_incarnation_is_retained(
        steps in prop::collection::vec(step(), 0..80),
    ) {
        let mut world = World::new();
        for step in &steps {
            world.go(step);
            world.check();
            world.check_space();
        }
    }
}

/// Returns how many backups are retained after these steps and ten more backups.
fn kept_after(steps: &[Step]) -> usize {
    let mut world = World::new();
    let write = Step::Write {
        changes: 20,
        others: 3,
    };
    let cluster = [
        Step::Rebuild { is_empty: false },
        write.clone(),
        Step::BackUp,
    ];
    for step in cluster.iter().chain(steps) {
        world.go(step);
    }
    for _ in 0..10 {
        world.go(&write);
        world.go(&Step::BackUp);
    }
    let newest = world.candidates.iter();
    newest.filter(|one| one.history_of.is_none()).count()
}

#[test]
fn a_rebuilt_cluster_never_takes_the_place_of_the_lost_one() {
    // The rebuilt cluster's first revision may be below or above the lost cluster's last one.
    for changes in [5, 20, 40] {
        for is_empty in [false, true] {
            let write = Step::Write { changes, others: 0 };
            let steps = [Step::Rebuild { is_empty }, write, Step::BackUp];
            assert_eq!(kept_after(&steps), KEPT as usize + 1, "{steps:?}");
        }
    }
    for raised in [false, true] {
        let restore = Step::Restore { from: 0, raised };
        assert_eq!(kept_after(&[restore]), KEPT as usize + 1, "{raised}");
    }
}

#[test]
fn a_repaired_cluster_is_the_same_one_and_keeps_no_more_backups() {
    let ordinary = [
        Step::ReplaceMember,
        Step::CopyOfMemberBehind,
        Step::SetClock { hours: -50 },
        Step::SetClock { hours: 50 },
    ];
    for step in ordinary {
        assert_eq!(
            kept_after(std::slice::from_ref(&step)),
            KEPT as usize,
            "{step:?}"
        );
    }
}

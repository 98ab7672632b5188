//! Which backups stay when clusters are rebuilt, restored and repaired, whatever happens in between.

use jiff::{SignedDuration, Timestamp};
use policy::incarnation::{Past, recorded_name, set_lives};
use policy::retention::rules::{
    Candidate, Policy, RecordedIncarnation, removals, removals_for_space,
};
use policy::retention::tiers::{Rules, Tiers, decide, history_origin};
use proptest::prelude::*;
use std::collections::BTreeMap;

const KEPT: u64 = 3;
/// So many lives are told apart.
const LIVES: usize = 16;
const TIERS: Tiers = Tiers {
    hourly: 2,
    daily: 2,
};

/// The changes of `kubeadm init`, and of the first hours.
const FIRST_CHANGES: i64 = 5000;

/// An etcd cluster, and a node that backs it up.
#[derive(Clone)]
struct Cluster {
    cluster_id: String,
    member_id: String,
    /// What was written, each time something else: its number, and its first revision.
    written: Vec<(u64, i64)>,
    revision: i64,
    index: u64,
}

impl Cluster {
    /// As `kubeadm init` makes it: always with the same ids.
    fn new() -> Self {
        Cluster {
            cluster_id: "c".into(),
            member_id: "m".into(),
            written: Vec::new(),
            revision: 1,
            index: 4,
        }
    }

    /// Whether this has everything that the other one had.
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
    /// Writes, and entries of raft that write nothing.
    Write {
        changes: u8,
        others: u8,
    },
    BackUp,
    /// A backup of another member, which has not applied the newest changes yet, was copied here.
    CopyOfMemberBehind,
    /// Its first backup can be from before its first change.
    Rebuild {
        is_empty: bool,
    },
    /// By `etcdutl`, which makes the ids as `kubeadm init` does, from one of the backups.
    Restore {
        from: usize,
        raised: bool,
    },
    /// By this program: the cluster has another id.
    OwnRestore {
        from: usize,
    },
    /// The data directory of a backup's moment comes back, for example with the disk of a virtual machine: ids and raft go on from there.
    CopyBack {
        from: usize,
    },
    ReplaceMember,
    SetClock {
        hours: i32,
    },
    /// The disk has damaged a backup.
    Damage {
        which: usize,
    },
    /// A backup cannot be read in the next run.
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
    /// Counts what began again.
    life: u32,
    candidates: Vec<Candidate>,
    /// What each backup of the node has, also of those that were removed, and its life.
    content: BTreeMap<String, (Cluster, u32)>,
    damaged: Vec<String>,
    /// What the next run cannot read.
    unreadable: Option<String>,
    /// Whether the last run could read all.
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
            life: 0,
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
        self.life += 1;
    }

    /// A person restores what has data.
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
                    restored.cluster_id = format!("restored {}", self.life);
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
                // Of more than two lost clusters, a damaged backup does not stay.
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
        self.candidates.push(Candidate {
            name: name.clone(),
            sequence: self.made,
            origin: "default".into(),
            history_of: None,
            started_at: self.now,
            cluster_id: content.cluster_id.clone(),
            member_id: content.member_id.clone(),
            revision: content.revision,
            cluster_uid: None,
            recorded_life: None,
            keys: 1,
            consistent_index: Some(content.index),
            life: Some(0),
            verified: true,
            held: false,
            disk_bytes: 1,
        });
        self.content.insert(name, (content, self.life));
        self.prune();
    }

    fn prune(&mut self) {
        let unreadable = self.unreadable.take();
        self.has_read_all = unreadable.is_none();
        // As the data shows it: the newest change up to the lower revision is the same.
        let compare = |one: &Candidate, other: &Candidate| {
            if [&one.name, &other.name].contains(&unreadable.as_ref().unwrap_or(&String::new())) {
                return Past::Unreadable;
            }
            let newest = |name: &str| {
                let last = one.revision.min(other.revision);
                let mut written = self.content[name].0.written.iter();
                written.rfind(|(_, from)| *from <= last)
            };
            let (one, other) = (newest(&one.name), newest(&other.name));
            match one.is_some() || other.is_some() {
                false => Past::Gone,
                true if one == other => Past::Same,
                true => Past::Different,
            }
        };
        set_lives(&mut self.candidates, &compare);
        // Older versions record no life, and a node can have both.
        if let Some(new) = self.candidates.last()
            && new.recorded_life.is_none()
            && new.sequence % 3 != 0
        {
            let first = recorded_name(new, "n", &self.candidates, &compare);
            let recorded = first.map(|first| RecordedIncarnation {
                node: "n".into(),
                first,
                since: Timestamp::UNIX_EPOCH,
            });
            if let Some(new) = self.candidates.last_mut() {
                new.recorded_life = recorded;
            }
        }
        let removals = removals(&self.candidates, Policy::Number(KEPT), None, |_| 0);
        let rules = Rules {
            tiers: TIERS,
            added: TIERS,
        };
        let decision = decide(&self.candidates, removals, "default", rules);
        for candidate in &mut self.candidates {
            if decision.taken_over.contains(&candidate.name) {
                candidate.history_of = Some("default".into());
                candidate.origin = history_origin("default");
            }
        }
        let is_gone = |one: &Candidate| decision.removals.iter().any(|gone| gone.name == one.name);
        self.candidates.retain(|one| !is_gone(one));
    }

    /// The last backup of each life stays for some days, unless another one has all of it.
    fn check(&self) {
        let mut last: BTreeMap<u32, &String> = BTreeMap::new();
        let number = |name: &str| name[1..].parse::<u64>().unwrap();
        for (name, (_, life)) in &self.content {
            let known = last.entry(*life).or_insert(name);
            if number(name) > number(known) {
                *known = name;
            }
        }
        for (life, name) in last.iter().rev().take(LIVES) {
            let lost = &self.content[*name].0;
            // Instead of a damaged one, an earlier one of the same data can stay.
            let is_damaged = self.damaged.contains(name);
            let is_earlier = |one: &Cluster| !one.written.is_empty() && lost.contains(one);
            let mut kept = self.candidates.iter().map(|one| &self.content[&one.name].0);
            assert!(
                kept.any(|one| one.contains(lost) || is_damaged && is_earlier(one)),
                "{name}, the last backup of life {life}, was removed: {:?}",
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
    /// One of three can always make room for a new one, and the newest one with data never does.
    fn check_space(&self) {
        let freed_by = |names: &[&str]| names.len() as u64;
        let removals = removals_for_space(&self.candidates, 1, freed_by);
        assert!(
            removals.is_ok() || self.candidates.len() < 3,
            "{:?}",
            self.candidates
        );
        let with_data = |one: &&Candidate| one.verified && one.revision > 1;
        let newest = self.candidates.iter().rfind(with_data);
        let mut gone = removals.iter().flatten();
        assert!(newest.is_none_or(|newest| gone.all(|gone| gone.name != newest.name)));
    }
}

proptest! {
    #[test]
    fn the_last_backup_of_each_cluster_stays_whatever_happens_within_some_days(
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

/// How many backups stay after these steps and ten more backups.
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
    // Its first backup has a lower revision than the last one of the lost cluster, or a higher one.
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

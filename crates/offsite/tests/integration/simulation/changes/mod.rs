//! Simulates continuous off-site backup, and checks the reported RPO against what a restore delivers.

mod cluster;

use super::events::Event;
use crate::random::Random;
use change_log::TimestampedRevision;
use cluster::{Cluster, Link};
use jiff::{SignedDuration, Timestamp};
use offsite::catalog::resolve::{BackupRequest, Resolution};
use offsite::changes::retention::prunable_bundles;
use offsite::changes::selection::HistoryChanges;
use offsite::format::{BundleKind, ChangeBundle};
use repository::timeline::PointInTime;

#[derive(Debug)]
struct Restored {
    revision: i64,
    mentions_newer_data: bool,
    requests: usize,
}

impl Cluster {
    /// Restores the running cluster's history, and checks that one unbroken chain leads there.
    fn restore_to(&self, time: Option<Timestamp>) -> Option<Restored> {
        let (destination, state) = (&self.world.destination, self.world.state());
        let catalog = destination.catalog(self.now, true);
        let request = BackupRequest {
            not_after: time,
            ..BackupRequest::default()
        };
        let choices = match catalog.resolve(&request) {
            Resolution::NotFound => Vec::new(),
            Resolution::Answer(entry) => vec![entry],
            Resolution::RecentlyReplaced(choices) | Resolution::Ambiguous(choices) => choices,
        };
        let own = choices
            .into_iter()
            .filter(|own| destination.get(&own.backup.key).state.branch == state.branch);
        let restored = own.map(|chosen| {
            let mut listed = self.bucket.clone();
            listed.retain(|own| own.bundle.chain.cluster == state.cluster_id);
            let mut revision = chosen.backup.reached;
            // A download compares the chain with the backup's data, which the model does not have.
            let (origin, _) = *destination
                .get(&chosen.backup.key)
                .state
                .ancestry
                .last()
                .unwrap();
            let is_running = |bundle: &ChangeBundle| self.chains[&bundle.chain] == state.branch;
            listed
                .iter_mut()
                .for_each(|own| own.is_usable = origin != state.branch || is_running(&own.bundle));
            let changes = HistoryChanges::new(&catalog, chosen, listed);
            let mut selection = changes.select(revision, time.map(PointInTime::Time));
            // Until its first write, a restored etcd is also a past state of the branch that it came
            // from. That branch's changes lead to a true state, but not to one of the running cluster.
            selection.bundles.retain(is_running);
            let base = TimestampedRevision {
                revision,
                at: chosen.backup.created,
            };
            let elsewhere = changes.newer_elsewhere(selection.end().unwrap_or(base));
            for bundle in &selection.bundles {
                assert!(
                    bundle.chain == selection.bundles[0].chain && bundle.after.main() <= revision
                );

                revision = bundle.to.main();
            }
            Restored {
                revision,
                mentions_newer_data: selection.beyond_gap.is_some() || elsewhere.is_some(),
                requests: selection.bundles.len(),
            }
        });
        restored.max_by_key(|own| own.revision)
    }

    fn check_reports(&self) {
        let restored = self.restore_to(None);
        let revision = restored.as_ref().map_or(0, |own| own.revision);
        for node in self
            .nodes
            .iter()
            .filter(|node| !node.is_dead && node.unaware_of.is_empty())
        {
            for lost in self
                .writes
                .iter()
                .rev()
                .take_while(|own| own.revision > revision)
            {
                let point = if lost.is_urgent {
                    node.reported.urgent
                } else {
                    node.reported.complete
                };
                assert!(
                    point < Some(lost.at),
                    "revision {} is reported, but {restored:?}",
                    lost.revision
                );
            }
        }
        let mut own = self
            .bucket
            .iter()
            .filter(|own| self.chains[&own.bundle.chain] == self.world.state().branch);
        assert!(
            restored.is_none_or(|own| own.mentions_newer_data)
                || own.all(|own| own.bundle.to.main() <= revision),
            "a silent gap"
        );
    }

    fn check_is_current(&self) {
        let alive = self.nodes.iter().filter(|node| !node.is_dead);
        let uploaders: Vec<_> = alive
            .filter(|node| node.scheduler.as_ref().unwrap().is_uploading())
            .collect();
        assert_eq!(uploaders.len(), 1, "the number of uploaders");
        assert_eq!(uploaders[0].reported.urgent, Some(self.now));
        // The next checkpoint comes 10 seconds later, and its upload may take 5.
        assert!(
            self.now
                .duration_since(uploaders[0].reported.complete.unwrap())
                .as_secs()
                + 15
                <= 120
        );
    }

    fn heal(&mut self) {
        for (index, node) in self.nodes.iter_mut().enumerate() {
            (node.is_dead, node.is_partitioned, node.link) = (false, false, Link::Up);
            self.world.apply(Event::Heal(index));
        }
    }

    fn prune(&mut self, is_old_version: bool) {
        let bundles: Vec<_> = self.bucket.iter().map(|own| own.bundle).collect();
        let prunable = prunable_bundles(
            &self.world.destination.catalog(self.now, false),
            &bundles,
            false,
            self.now,
        );
        self.bucket
            .retain(|own| is_old_version || !prunable.contains(&own.bundle));
        self.world.destination.prune(self.now);
    }

    fn inject_fault(&mut self, random: &mut Random) -> &'static str {
        let (members, index) = (
            self.nodes.len(),
            random.below(self.nodes.len() as u64) as usize,
        );
        let can_partition = members > 1 && self.nodes.iter().all(|node| !node.is_partitioned);
        let node = &mut self.nodes[index];
        match random.below(13) {
            0 | 1 if !node.is_partitioned => {
                self.leader = index;
                "election"
            }
            2 if can_partition => {
                node.is_partitioned = true;
                self.leader = (index + 1) % members;
                self.world.apply(Event::Partition(index));
                "partition"
            }
            3 => {
                (node.scheduler, node.is_dead) = (None, random.below(2) == 0);
                "crash"
            }
            4 => {
                node.link = Link::LosesResponses;
                "lost responses"
            }
            5 => {
                node.link = Link::Down;
                "outage of one node"
            }
            6 => {
                self.nodes
                    .iter_mut()
                    .for_each(|node| node.link = Link::Down);
                "outage"
            }
            7 if self.bucket.len() > 5 => {
                let lost = self
                    .bucket
                    .remove(self.bucket.len() - 1 - random.below(5) as usize)
                    .bundle;
                let owner = self.nodes.iter_mut().find(|node| {
                    node.scheduler
                        .as_ref()
                        .is_some_and(|own| own.chain() == lost.chain)
                });
                owner
                    .into_iter()
                    .for_each(|node| node.unaware_of.push(lost.kind));
                "lost object"
            }
            8 => {
                node.misses_a_change = true;
                "gap"
            }
            9 => {
                self.heal();
                let [new_id, bump] = [(); 2].map(|()| random.below(2) == 0);
                self.restore(Event::Restore {
                    backup: random.below(4) as usize,
                    new_id,
                    bump,
                });
                "restore"
            }
            _ => {
                self.heal();
                "repair"
            }
        }
    }
}

fn run_with_faults(seed: u64) {
    let mut random = Random::new(seed);
    let mut cluster = Cluster::new([1, 3, 3][seed as usize % 3], 10);
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        node.skew = SignedDuration::from_secs(random.below(61) as i64 - 30);
        cluster.world.apply(Event::Skew(index, node.skew.as_secs()));
    }
    for _ in 0..10 {
        let (ticks, kinds) = ([4, 12, 60][random.below(3) as usize], 1 + random.below(5));
        for _ in 0..ticks {
            cluster.tick(
                [None, Some(false), Some(false), Some(true), Some(true)]
                    [random.below(kinds) as usize],
            );
            cluster.check_reports();
        }
        let fault = cluster.inject_fault(&mut random);
        if std::env::var_os("LIFEBOAT_TEST_TRACE").is_some() {
            println!(
                "{}: {fault} at revision {}",
                cluster.now,
                cluster.world.state().revision
            );
        }
    }
    cluster.heal();
    // If the leader's server stays down, a standby has to take its place.
    cluster.nodes[cluster.leader].is_dead = seed % 3 == 2;
    for tick in 0..120 {
        cluster.tick(Some(random.below(8) == 0));
        if tick > 100 {
            cluster.check_reports();
            cluster.check_is_current();
        }
    }
}

#[test]
fn random_histories_of_changes_restore_what_was_reported() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = setting("LIFEBOAT_TEST_FIRST_SEED", 0);
    // Each of these histories takes much longer than one of backups alone.
    let seeds = first..first + u64::div_ceil(setting("LIFEBOAT_TEST_SEEDS", 300), 5);
    let failed: Vec<_> = seeds
        .filter(|seed| std::panic::catch_unwind(|| run_with_faults(*seed)).is_err())
        .take(10)
        .collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

#[test]
fn requests_stay_within_the_budget() {
    // 49 listings by all members and one hourly bundle, plus the recent ones.
    for (write, per_hour) in [(None, 28), (Some(false), 85), (Some(true), 412)] {
        let mut cluster = Cluster::new(3, 10);
        (0..360).for_each(|tick| cluster.tick(if tick < 30 { Some(true) } else { write }));
        cluster.requests = 0;
        for _ in 0..360 {
            cluster.tick(write);
            cluster.check_is_current();
        }
        assert!(
            cluster.requests <= per_hour,
            "{write:?}: {}",
            cluster.requests
        );
    }
}

#[test]
fn every_point_of_the_last_week_survives_elections_restarts_outages_and_pruning() {
    let (mut cluster, mut random) = (Cluster::new(3, 240), Random::new(1));
    for hour in 0..11 * 24 {
        match random.below(12) {
            0 => cluster.leader = random.below(3) as usize,
            1 => cluster.nodes[cluster.leader].scheduler = None,
            _ => {}
        }
        let link = if (130..155).contains(&hour) {
            Link::Down
        } else {
            Link::Up
        };
        cluster.nodes.iter_mut().for_each(|node| node.link = link);
        (0..15).for_each(|_| cluster.tick(Some(true)));
        if hour % 12 == 11 {
            cluster.prune(hour % 24 == 11);
        }
    }
    let recent = cluster
        .bucket
        .iter()
        .filter(|own| own.bundle.kind == BundleKind::Recent);
    assert!(recent.count() < 4 * 24 * 15);
    for write in cluster.writes.iter().rev().take(7 * 24 * 15).step_by(7) {
        let restored = cluster.restore_to(Some(write.at)).unwrap();
        assert!(
            restored.revision >= write.revision && restored.requests <= 24 + 15,
            "{}: {restored:?}",
            write.at
        );
    }
    // The cluster is lost, and nobody notices for two months.
    cluster.now += SignedDuration::from_hours(60 * 24);
    cluster.prune(false);
    assert_eq!(
        cluster.restore_to(None).unwrap().revision,
        cluster.world.state().revision
    );
    assert!(cluster.bucket.len() < 40);
}

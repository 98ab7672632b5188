//! Adds change logs, elections and the real upload scheduler to a simulated cluster.

use super::super::events::{Event, Setup};
use super::super::world::World;
use change_log::compaction::{SegmentFileInfo, count_expired, next_merge};
use change_log::{Checkpoint, IncarnationId, LogPosition, SegmentName};
use jiff::{SignedDuration, Timestamp};
use offsite::changes::chain::ListedBundle;
use offsite::changes::recovery_point::OffsiteRecoveryPoint;
use offsite::changes::schedule::{BaseBackup, ChangeScheduler, NodeView, UploadStep};
use offsite::format::{BundleKind, ChainId};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) enum Link {
    #[default]
    Up,
    Down,
    /// Uploads arrive, but appear to fail.
    LosesResponses,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) scheduler: Option<ChangeScheduler>,
    pub(super) is_dead: bool,
    pub(super) is_partitioned: bool,
    /// Makes the next segment skip a revision.
    pub(super) misses_a_change: bool,
    pub(super) link: Link,
    pub(super) skew: SignedDuration,
    /// In true time.
    pub(super) reported: OffsiteRecoveryPoint,
    /// Whether the node has lost an object, and has not listed that kind since.
    pub(super) unaware_of: Vec<BundleKind>,
    segments: Vec<SegmentFileInfo>,
    uploaded_hour: i64,
    needs_backup: bool,
}

pub(super) struct Write {
    pub(super) revision: i64,
    pub(super) at: Timestamp,
    pub(super) is_urgent: bool,
}

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) now: Timestamp,
    pub(super) nodes: Vec<Node>,
    pub(super) leader: usize,
    /// The writes since the last restore.
    pub(super) writes: Vec<Write>,
    pub(super) bucket: Vec<ListedBundle>,
    /// The true branch of each chain.
    pub(super) chains: BTreeMap<ChainId, u64>,
    pub(super) requests: u64,
    interval: SignedDuration,
}

impl Cluster {
    pub(super) fn new(members: usize, interval_s: i64) -> Self {
        let mut world = World::new(Setup {
            members,
            kubernetes: true,
            old_version: false,
        });
        world.apply(Event::Write(20));
        Cluster {
            now: world.now + SignedDuration::from_mins(20),
            world,
            leader: 0,
            writes: Vec::new(),
            bucket: Vec::new(),
            chains: BTreeMap::new(),
            requests: 0,
            nodes: (0..members).map(|_| Node::default()).collect(),
            interval: SignedDuration::from_secs(interval_s),
        }
    }

    pub(super) fn restore(&mut self, restore: Event) {
        self.world.now = self.now;
        self.world.apply(restore);
        self.now = self.world.now;
        self.writes.clear();
        for node in &mut self.nodes {
            *node = Node {
                skew: node.skew,
                ..Node::default()
            };
        }
    }

    /// Advances by one interval, during which a write with this urgency happens.
    pub(super) fn tick(&mut self, write: Option<bool>) {
        self.world.now = self.now;
        if let Some(is_urgent) = write {
            self.world.apply(Event::Write(2));
            self.writes.push(Write {
                revision: self.world.state().revision,
                at: self.now + self.interval / 2,
                is_urgent,
            });
        }
        self.now += self.interval;
        let mut is_staggered = false;
        for index in 0..self.nodes.len() {
            let (node, hour) = (&mut self.nodes[index], self.now.as_second() / 3600);
            if node.is_dead {
                continue;
            }
            if node.link == Link::Up
                && (node.uploaded_hour != hour || node.needs_backup)
                && !is_staggered
            {
                (node.uploaded_hour, is_staggered) = (hour, true);
                // The world takes the backup 20 seconds later.
                self.world.now = self.now - SignedDuration::from_secs(20);
                self.world.apply(Event::Upload(index));
            }
            self.log_changes(index);
            self.upload_changes(index);
        }
    }

    fn log_changes(&mut self, index: usize) {
        let (node, revision) = (&mut self.nodes[index], self.world.state().revision);
        let (last, until) = (
            node.segments.last().map(|last| last.name),
            self.now + node.skew,
        );
        if node.is_partitioned || last.is_some_and(|last| last.to.main() == revision) {
            return;
        }
        let last = last.filter(|_| !std::mem::take(&mut node.misses_a_change));
        let name = SegmentName {
            incarnation: IncarnationId {
                number: 1,
                cluster_id: 1,
            },
            after: last.map_or(LogPosition::end_of(revision - 1), |last| last.to),
            to: LogPosition::end_of(revision),
            since: last.map_or(until, |last| last.until),
            until,
            is_thinned: false,
        };
        let segments = &mut node.segments;
        segments.push(SegmentFileInfo { name, bytes: 1000 });
        segments.drain(..count_expired(segments, u64::MAX, SignedDuration::from_hours(7 * 24)));
        while let Some(plan) = next_merge(segments, u64::MAX) {
            let (first, mut merged) = (
                segments[plan.segments.start].name,
                segments[plan.segments.end - 1],
            );
            merged.name = SegmentName {
                after: first.after,
                since: first.since,
                is_thinned: plan.is_thinning,
                ..merged.name
            };
            segments.splice(plan.segments, [merged]);
        }
    }

    fn upload_changes(&mut self, index: usize) {
        let (node, state, name) = (
            &mut self.nodes[index],
            self.world.state(),
            format!("n{index}"),
        );
        let uploads = self.world.destination.uploads.iter();
        let uploads =
            uploads.filter(|own| own.backup.node() == name && own.state.branch == state.branch);
        let Some(lineage) = uploads
            .clone()
            .next_back()
            .map(|last| &last.backup.key.lineage)
        else {
            return;
        };
        let backups = uploads
            .filter(|own| own.backup.key.lineage == *lineage && own.backup.key.expires > self.now);
        let backups: Vec<_> = backups
            .map(|own| BaseBackup {
                revision: own.state.revision,
                taken_at: own.label.started_at,
                expires: own.backup.key.expires,
            })
            .collect();
        let now = self.now + node.skew;
        node.scheduler
            .take_if(|own| own.chain().lineage != lineage.id);
        let scheduler = node.scheduler.get_or_insert_with(|| {
            let chain = ChainId {
                cluster: state.cluster_id,
                lineage: lineage.id,
                random: self.chains.len() as u64,
            };
            self.chains.insert(chain, state.branch);
            ChangeScheduler::new(chain, self.interval, now)
        });
        let checkpoint = Checkpoint {
            at: now,
            revision: state.revision,
            is_leader: self.leader == index,
        };
        let view = NodeView {
            now,
            segments: &node.segments,
            checkpoint: (!node.is_partitioned).then_some(checkpoint),
            backups: &backups,
        };
        for steps in 0.. {
            assert!(steps < 300, "the scheduler never rests");
            scheduler.observe(&view);
            match scheduler
                .next_step(&view)
                .or_else(|| scheduler.next_hourly_step(&view))
            {
                Some(UploadStep::Inspect(after, to)) => {
                    let mut writes = self
                        .writes
                        .iter()
                        .rev()
                        .take_while(|own| own.revision > after.main());
                    scheduler.record_inspection(
                        (after, to),
                        writes.any(|own| own.is_urgent && own.revision <= to.main()),
                        None,
                    );
                }
                Some(UploadStep::List(kind, from)) if node.link != Link::Down => {
                    // An uploader also lists its backup's manifest.
                    self.requests += 1 + u64::from(scheduler.is_uploading());
                    let listed = self.bucket.iter().filter(|own| {
                        own.bundle.kind == kind
                            && own.bundle.expires >= from
                            && own.bundle.chain.cluster == state.cluster_id
                    });
                    scheduler.record_listing(
                        &view,
                        kind,
                        &listed
                            .map(|own| ListedBundle {
                                written_at: own.written_at + node.skew,
                                ..*own
                            })
                            .collect::<Vec<_>>(),
                    );
                    node.unaware_of.retain(|own| *own != kind);
                }
                Some(UploadStep::Upload(bundle)) if node.link != Link::Down => {
                    self.requests += 1;
                    assert_eq!(
                        change_log::covered_until(
                            &node.segments.iter().map(|own| own.name).collect::<Vec<_>>(),
                            bundle.after.main()
                        )
                        .min(bundle.to.main()),
                        bundle.to.main()
                    );
                    self.bucket.push(ListedBundle {
                        bundle,
                        written_at: self.now,
                        is_usable: true,
                    });
                    if node.link == Link::LosesResponses {
                        break;
                    }
                    scheduler.record_upload(bundle);
                }
                _ => break,
            }
        }
        node.needs_backup = scheduler.required_backup(&view).is_some();
        let point = scheduler.recovery_point(&view);
        let [urgent, complete] = [point.urgent, point.complete].map(|at| Some(at? - node.skew));
        node.reported = OffsiteRecoveryPoint { urgent, complete };
    }
}

impl Drop for Cluster {
    /// Shows the destination after a failure.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        println!(
            "at {}, on branch {}",
            self.now,
            self.world.state().branch % 100
        );
        for (history, node) in self.world.destination.catalog(self.now, true).nodes() {
            let backups: Vec<_> = node.backups().map(|own| own.exact_name()).collect();
            println!(
                "history {} {:?}: {} {backups:?}",
                history.id,
                history.successor,
                node.last().node()
            );
        }
        for ListedBundle {
            bundle, written_at, ..
        } in self.bucket.iter().rev().take(5)
        {
            println!(
                "{written_at}: {} {:?} {} to {} on branch {}",
                bundle.chain.lineage,
                bundle.role,
                bundle.after,
                bundle.to,
                self.chains[&bundle.chain] % 100
            );
        }
    }
}

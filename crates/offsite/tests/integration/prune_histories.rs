//! Tests pruning against random histories in which nodes upload, crash, lose their state and die.

use crate::random::Random;
use jiff::{SignedDuration, Timestamp};
use offsite::catalog::Catalog;
use offsite::catalog::backups::OffsiteBackup;
use offsite::catalog::prune_rules::RequiredPacks;
use offsite::catalog::segment::{Provenance, group_by_lineage, split_lineage};
use offsite::format::{
    FilledRetentionPeriods, OffsiteObjectKey, OffsiteObjectKind, OffsiteRetention, RetentionClass,
    UploadLineage, UploadLineageId,
};
use std::collections::{BTreeMap, BTreeSet};

const UNITS: usize = 6;
const DAY: SignedDuration = SignedDuration::from_hours(24);

struct Node {
    name: String,
    lineage: u64,
    marks: FilledRetentionPeriods,
    /// For each unit of the database the pack that has it.
    packs: [Option<OffsiteObjectKey>; UNITS],
    is_dead: bool,
    newest: Option<(Timestamp, OffsiteObjectKey)>,
}

/// The stored objects, each with the packs that it needs if it is a manifest.
type Stored = BTreeMap<OffsiteObjectKey, BTreeSet<OffsiteObjectKey>>;

impl Node {
    fn new(number: u64) -> Node {
        Node {
            name: format!("node-{number}"),
            lineage: number,
            marks: FilledRetentionPeriods::default(),
            packs: Default::default(),
            is_dead: false,
            newest: None,
        }
    }

    fn key(
        &self,
        class: RetentionClass,
        expires: Timestamp,
        kind: OffsiteObjectKind,
    ) -> OffsiteObjectKey {
        OffsiteObjectKey {
            class,
            lineage: UploadLineage::new(1, &self.name, UploadLineageId(self.lineage)),
            // Names have whole seconds.
            expires: Timestamp::from_second(expires.as_second()).unwrap(),
            kind,
            encrypted: true,
        }
    }

    /// Like the real upload, resends all data whose pack would expire before the new backup.
    fn copy(
        &mut self,
        now: Timestamp,
        keep: OffsiteRetention,
        stored: &mut Stored,
        random: &mut Random,
    ) {
        let mut marks = self.marks.clone();
        let lifetime = keep.assign_lifetime(now, &mut marks);
        let manifest = OffsiteObjectKind::Manifest {
            backup: now.strftime("%Y-%m-%d_%H%M%S").to_string(),
            revision: 1,
        };
        let manifest = self.key(lifetime.class, lifetime.manifest_expires, manifest);
        let id = random.below(u64::MAX);
        let pack = self.key(
            lifetime.class,
            lifetime.packs_expire,
            OffsiteObjectKind::Pack { id },
        );
        for unit in 0..UNITS {
            let known = self.packs[unit].as_ref();
            let is_known = known.is_some_and(|pack| pack.expires >= manifest.expires);
            if !is_known || random.below(4) == 0 {
                self.packs[unit] = Some(pack.clone());
                stored.insert(pack.clone(), BTreeSet::new());
            }
        }
        if random.below(10) == 0 {
            // It was killed before it wrote the manifest.
            return;
        }
        let needed = self.packs.iter().flatten().cloned().collect();
        stored.insert(manifest.clone(), needed);
        self.marks = marks;
        self.newest = Some((now, manifest));
    }
}

fn assert_whole(stored: &Stored, history: u64) {
    for (manifest, needed) in stored {
        for pack in needed {
            let is_there = stored.contains_key(pack);
            assert!(is_there, "history {history}: {manifest} needs {pack}");
        }
    }
}

fn prunable_objects(keys: &[OffsiteObjectKey], now: Timestamp) -> Vec<&OffsiteObjectKey> {
    catalog(keys).prunable_objects(keys, &|_| None, now)
}

/// Goes by names alone, as with credentials that cannot read.
fn catalog(keys: &[OffsiteObjectKey]) -> Catalog {
    let backups = keys
        .iter()
        .filter_map(|key| OffsiteBackup::new(key.clone(), 1, None));
    let split = |lineage| split_lineage(lineage, |_| Ok::<_, ()>(Provenance::default())).unwrap();
    let segments = group_by_lineage(backups.collect())
        .into_iter()
        .flat_map(split);
    Catalog::new(segments.collect())
}

#[test]
fn prune_keeps_needed_objects_and_removes_the_rest() {
    let keeps = ["h=48,d=14,w=8,m=12", "h=3", "d=7", "w=2,h=5", "m=2"];
    let mut removed_in_all = 0;
    for history in 1..=3000 {
        let mut random = Random::new(history);
        let keep: OffsiteRetention = keeps[random.below(5) as usize].parse().unwrap();
        let mut now: Timestamp = "2026-11-01T00:00:00Z".parse().unwrap();
        let mut nodes = [Node::new(1), Node::new(2)];
        let mut stored = Stored::new();
        // Upload intervals range from minutes to a week.
        let longest_pause = [30, 300, 3000, 10_000][random.below(4) as usize];
        for _ in 0..30 {
            now += SignedDuration::from_mins(random.below(longest_pause) as i64 + 1);
            let node = &mut nodes[random.below(2) as usize];
            match random.below(12) {
                0 => {
                    (node.lineage, node.marks, node.packs) = (
                        random.below(u64::MAX),
                        FilledRetentionPeriods::default(),
                        Default::default(),
                    )
                }
                1 => node.is_dead = random.below(3) == 0,
                2..=4 => {
                    let keys: Vec<_> = stored.keys().cloned().collect();
                    // The clocks of a node and of the store differ by up to 5 minutes.
                    let theirs = now + SignedDuration::from_mins(random.below(11) as i64 - 5);
                    for key in prunable_objects(&keys, theirs) {
                        assert!(key.expires < now, "history {history}: {key} is needed");
                        stored.remove(key);
                        removed_in_all += 1;
                    }
                    assert_whole(&stored, history);
                    for node in &nodes {
                        let Some((created, newest)) = &node.newest else {
                            continue;
                        };
                        assert!(
                            stored.contains_key(newest),
                            "history {history}: the last copy of {} is gone",
                            node.name
                        );
                        let is_active =
                            now.duration_since(*created) < DAY * 30 && newest.expires > now + DAY;
                        // A node that has lost its state may have lost its cluster.
                        let end = |key: &OffsiteObjectKey| {
                            let own = stored.keys().filter(|other| {
                                other.lineage == key.lineage && other.is_manifest()
                            });
                            let last = own.max_by_key(|manifest| match &manifest.kind {
                                OffsiteObjectKind::Manifest { backup, .. } => backup.clone(),
                                OffsiteObjectKind::Pack { .. } => String::new(),
                            });
                            last.map(|last| last.expires)
                        };
                        let is_left = |key: &&OffsiteObjectKey| {
                            key.lineage == newest.lineage
                                && now.duration_since(key.expires) > DAY * 2
                                && end(key).is_none_or(|end| key.expires < end)
                        };
                        let left = stored.keys().find(is_left);
                        assert!(
                            !is_active || left.is_none(),
                            "history {history}: {left:?} is left"
                        );
                    }
                }
                _ if node.is_dead => {}
                _ => node.copy(now, keep, &mut stored, &mut random),
            }
        }
        // Years later, each node's last backup is still intact.
        let later = now + DAY * 3000;
        let keys: Vec<_> = stored.keys().cloned().collect();
        assert!(
            prunable_objects(&keys, later).is_empty(),
            "history {history}"
        );
    }
    assert!(removed_in_all > 3000, "{removed_in_all}");
}

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

/// Times are in days from now.
fn manifest(lineage: u64, created: i32, expires: i32) -> OffsiteObjectKey {
    let backup = (NOW + DAY * created)
        .strftime("%Y-%m-%d_%H%M%S")
        .to_string();
    Node {
        lineage,
        ..Node::new(1)
    }
    .key(
        RetentionClass::Hour,
        NOW + DAY * expires,
        OffsiteObjectKind::Manifest {
            backup,
            revision: 2,
        },
    )
}

#[test]
fn only_a_recent_regular_upload_shows_that_a_node_is_active() {
    let removed = |newest| {
        prunable_objects(&[manifest(1, -90, -88), manifest(1, -89, -87), newest], NOW).len()
    };
    assert_eq!(removed(manifest(1, -1, 1)), 2);
    assert_eq!(removed(manifest(1, -40, 300)), 0);
    assert_eq!(removed(manifest(2, 900, 901)), 0);
    let mut last = manifest(1, -1, 395);
    last.lineage.id = UploadLineageId::for_final_backup(1, "node-1", last.backup_name(), "");
    assert_eq!(removed(last), 0);
}

#[test]
fn ended_lineage_keeps_only_referenced_packs() {
    let pack = |id, expires| OffsiteObjectKey {
        kind: OffsiteObjectKind::Pack { id },
        ..manifest(1, 0, expires)
    };
    let keys = [
        pack(0, -8),
        pack(1, -6),
        pack(2, -6),
        manifest(1, -9, -7),
        manifest(2, -5, 9),
        manifest(2, -1, 1),
    ];
    let needed = |_: &OffsiteObjectKey| {
        Some(RequiredPacks {
            packs: [keys[2].relative_name()].into(),
            is_broken: false,
        })
    };
    assert_eq!(
        catalog(&keys).prunable_objects(&keys, &needed, NOW),
        [&keys[0], &keys[1]]
    );
    // Without references, every pack that outlives the manifest is retained.
    assert_eq!(prunable_objects(&keys, NOW), [&keys[0]]);
}

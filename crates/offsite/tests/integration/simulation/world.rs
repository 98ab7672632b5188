//! Models etcd clusters whose true ancestry is known. Their nodes make the real decisions about
//! incarnations, lineages, labels and retention.

use super::destination::{Destination, EtcdState, Upload};
use super::events::{Event, Setup};
use jiff::{SignedDuration, Timestamp};
use offsite::format::{
    FilledRetentionPeriods, LabeledUpload, LineageLabel, OffsiteObjectKey, OffsiteObjectKind,
    OffsiteRetention, QuorumPoint, UploadExpiryTimes, UploadLineage, UploadLineageId,
};
use policy::incarnation::{HistoryComparison, incarnation_name};
use policy::replacement::{HexId, ParentHistory, RestoreOrigin};
use policy::retention::rules::{BackupCandidate, RecordedIncarnation};
use repository::directory::{format_backup_name, parse_backup_time};
use std::collections::BTreeSet;

pub(super) const DAY: SignedDuration = SignedDuration::from_hours(24);

#[derive(Clone)]
struct LocalBackup {
    candidate: BackupCandidate,
    label: LineageLabel,
    state: EtcdState,
    node: String,
}

#[derive(Clone)]
struct UploadState {
    last: LabeledUpload,
    key: u64,
    marks: FilledRetentionPeriods,
    tracked: Vec<OffsiteObjectKey>,
}

#[derive(Clone, Default)]
struct Disk {
    /// Oldest first.
    backups: Vec<LocalBackup>,
    upload: Option<UploadState>,
}

#[derive(Clone, Default)]
struct Node {
    name: String,
    member: u64,
    key: u64,
    skew: SignedDuration,
    disk: Disk,
    is_dead: bool,
    is_old_version: bool,
    /// The state at which the member was partitioned.
    stale: Option<EtcdState>,
}

#[derive(Clone)]
struct Cluster {
    state: EtcdState,
    nodes: Vec<Node>,
    backups: Vec<EtcdState>,
    saved: Option<Box<Cluster>>,
    before_restore: Option<EtcdState>,
}

pub(super) struct World {
    pub(super) now: Timestamp,
    pub(super) destination: Destination,
    setup: Setup,
    clusters: Vec<Cluster>,
    selected: usize,
    ids: u64,
    restore_intent: Option<bool>,
}

impl World {
    pub(super) fn new(setup: Setup) -> World {
        let mut world = World {
            now: "2025-01-01T00:00:00Z".parse().unwrap(),
            destination: Destination::default(),
            setup,
            clusters: Vec::new(),
            selected: 0,
            ids: 0,
            restore_intent: None,
        };
        world.apply(Event::Another {
            same_id: true,
            same_names: true,
        });
        world
    }

    pub(super) fn state(&self) -> &EtcdState {
        &self.clusters[self.selected].state
    }

    /// IDs are unordered, like random ones.
    fn new_id(&mut self) -> u64 {
        self.ids += 1;
        self.ids.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    fn empty_state(&mut self, cluster_id: u64) -> EtcdState {
        EtcdState {
            ancestry: Vec::new(),
            branch: self.new_id(),
            cluster_id,
            uid: None,
            revision: 1,
            is_compacted: false,
            index: 4,
            keys: 0,
            since: self.now,
            live_at: self.now,
            origin: None,
            restored_at: None,
        }
    }

    fn node(&mut self, index: usize) -> &mut Node {
        &mut self.clusters[self.selected].nodes[index % self.setup.members]
    }

    pub(super) fn apply(&mut self, event: Event) {
        let id = self.new_id();
        if let Event::Another {
            same_id,
            same_names,
        } = event
        {
            let state = self.empty_state(if same_id { 1 } else { id });
            let nodes = (0..self.setup.members as u64).map(|index| Node {
                name: format!("{}{index}", if same_names { "n" } else { "m" }),
                member: state.cluster_id ^ index,
                is_old_version: self.setup.old_version,
                ..Node::default()
            });
            let (nodes, backups, saved) = (nodes.collect(), Vec::new(), None);
            self.selected = self.clusters.len();
            return self.clusters.push(Cluster {
                state,
                nodes,
                backups,
                saved,
                before_restore: None,
            });
        }
        let cluster = &mut self.clusters[self.selected];
        cluster.state.live_at = self.now;
        let state = cluster.state.clone();
        let is_healthy = |node: &Node| !node.is_dead && node.stale.is_none();
        let can_lose_one = cluster.nodes.len() > 1 && cluster.nodes.iter().all(is_healthy);
        match event {
            Event::Select(index) => self.selected = index % self.clusters.len(),
            Event::Minutes(minutes) => self.now += SignedDuration::from_mins(minutes),
            Event::Write(keys) => {
                let state = &mut cluster.state;
                state.revision += keys.abs();
                state.index += keys.unsigned_abs();
                state.keys = state.keys.saturating_add_signed(keys).max(1);
                state.uid = state.uid.or(self.setup.kubernetes.then_some(id));
                state.is_compacted = false;
                state.ancestry.retain(|(branch, _)| *branch != state.branch);
                state.ancestry.push((state.branch, state.revision));
            }
            Event::Compact => cluster.state.is_compacted = state.revision > 2,
            Event::BackUp(node) => drop(self.back_up(node, SignedDuration::ZERO)),
            Event::ClockJump(node) => drop(self.back_up(node, DAY * 300)),
            Event::Upload(node) => {
                self.back_up(node, SignedDuration::ZERO);
                self.upload(node, usize::MAX);
            }
            Event::UploadExisting(node) => self.upload(node, usize::MAX),
            Event::DeleteBackup(node) => {
                let tomorrow = format_backup_name(self.now + DAY);
                let backups = &mut self.node(node).disk.backups;
                let deleted = backups
                    .extract_if(.., |own| own.candidate.name > tomorrow)
                    .count();
                if deleted == 0
                    && matches!(&backups[..], [.., a, b] if a.label.began == b.label.began)
                {
                    backups.pop();
                }
            }
            Event::Round(_) => unreachable!("the caller expands rounds"),
            Event::Race(node) => {
                let (now, selected, visible) =
                    (self.now, self.selected, self.destination.uploads.len());
                for cluster in 0..self.clusters.len() {
                    (self.now, self.selected) = (now, cluster);
                    self.apply(Event::Write(1));
                    self.back_up(node, SignedDuration::ZERO);
                    self.upload(node, visible);
                }
                self.selected = selected;
            }
            Event::NewKey(node) => self.node(node).key = id,
            Event::Rename(node) => {
                let name = &mut self.node(node).name;
                *name = name
                    .strip_suffix(".org")
                    .map_or(format!("{name}.org"), String::from);
            }
            Event::Partition(node) if can_lose_one => self.node(node).stale = Some(state),
            Event::Heal(node) => drop(
                self.node(node)
                    .stale
                    .take_if(|own| own.branch == state.branch),
            ),
            Event::Die(node) if can_lose_one => self.node(node).is_dead = true,
            Event::ReplaceMember(node) if self.setup.members > 1 => {
                let node = self.node(node);
                (node.member, node.stale, node.is_dead) = (id, None, false);
            }
            Event::LoseDisk(node) => self.node(node).disk = Disk::default(),
            Event::LoseState(node) => self.node(node).disk.upload = None,
            Event::Skew(node, seconds) => self.node(node).skew = SignedDuration::from_secs(seconds),
            Event::SwitchVersion(node) => self.node(node).is_old_version ^= true,
            Event::LosePack(index) => self.destination.lose_pack(index),
            Event::LoseManifest(index) => self.destination.lose_manifest(index),
            Event::RecordOrigins(intent) => self.restore_intent = intent,
            Event::NewMachines => {
                for node in &mut cluster.nodes {
                    node.name.push('x');
                    node.disk = Disk::default();
                }
            }
            Event::Prune => self.destination.prune(self.now),
            Event::Restore {
                backup,
                new_id,
                bump,
            } => {
                let mut restored = cluster
                    .backups
                    .iter()
                    .rev()
                    .nth(backup)
                    .unwrap_or(&state)
                    .clone();
                let members =
                    (0..self.setup.members as u64).map(|index| HexId(restored.cluster_id ^ index));
                let parent = ParentHistory {
                    revision: restored.revision,
                    members: members.collect(),
                    restore: restored.origin.as_ref().map(|origin| origin.id),
                    first_backup: None,
                };
                restored.cluster_id = if new_id { id } else { state.cluster_id };
                restored.revision += if bump { 1_000_000_000 } else { 0 };
                restored.index = 4;
                if let Some(replaces_parent) = self.restore_intent {
                    restored.restored_at = Some(self.now);
                    restored.origin = Some(RestoreOrigin {
                        id: HexId(id),
                        cluster_id: Some(HexId(restored.cluster_id)),
                        start_revision: restored.revision,
                        replaces_parent,
                        parent,
                    });
                }
                cluster.before_restore = Some(state);
                self.replace_state(restored);
            }
            Event::UndoRestore => {
                if let Some(before) = cluster.before_restore.take() {
                    self.replace_state(before);
                }
            }
            Event::Reset | Event::Rebuild => {
                let rebuilt = |node: &&mut Node| event == Event::Rebuild && is_healthy(node);
                for node in cluster.nodes.iter_mut().filter(rebuilt) {
                    node.disk = Disk::default();
                }
                let empty = self.empty_state(state.cluster_id);
                self.replace_state(empty);
            }
            Event::Save => {
                cluster.saved = None;
                cluster.saved = Some(Box::new(cluster.clone()));
            }
            Event::RollBack => {
                if let Some(saved) = cluster.saved.clone() {
                    (cluster.nodes, cluster.state) = (saved.nodes, saved.state.clone());
                    self.replace_state(saved.state);
                }
            }
            Event::CloneMachines => {
                let clone = cluster.clone();
                self.selected = self.clusters.len();
                self.clusters.push(clone);
                self.replace_state(state);
            }
            Event::Partition(_)
            | Event::Die(_)
            | Event::ReplaceMember(_)
            | Event::Another { .. } => {}
        }
    }

    fn replace_state(&mut self, mut state: EtcdState) {
        self.now += SignedDuration::from_mins(2);
        (state.branch, state.since) = (self.new_id(), self.now);
        let cluster = &mut self.clusters[self.selected];
        for (index, node) in (0..).zip(&mut cluster.nodes) {
            if node.stale.is_none() && state.cluster_id != cluster.state.cluster_id {
                node.member = state.cluster_id ^ index;
            }
        }
        cluster.state = state;
    }

    fn back_up(&mut self, index: usize, ahead: SignedDuration) -> Option<LocalBackup> {
        self.now += SignedDuration::from_secs(20);
        let (now, cluster) = (self.now, &mut self.clusters[self.selected]);
        cluster.state.live_at = now;
        let node =
            Some(&mut cluster.nodes[index % self.setup.members]).filter(|own| !own.is_dead)?;
        let state = node.stale.as_ref().unwrap_or(&cluster.state).clone();
        cluster.backups.push(state.clone());
        let (time, revision, local) = (
            now + node.skew + ahead,
            state.revision,
            &mut node.disk.backups,
        );
        let last = local.last().map(|last| &last.candidate);
        let earliest =
            last.map(|last| parse_backup_time(&last.name).unwrap() + SignedDuration::from_secs(1));
        let mut candidate = BackupCandidate {
            name: format_backup_name(earliest.unwrap_or(time).max(time)),
            sequence: last.map_or(1, |last| last.sequence + 1),
            cluster_id: format!("{:x}", state.cluster_id),
            member_id: format!("{:x}", node.member),
            cluster_uid: state.uid.map(|uid| format!("{uid:x}")),
            revision,
            keys: state.keys,
            consistent_index: Some(state.index),
            verified: true,
            ..BackupCandidate::default()
        };
        let known = local
            .iter()
            .filter(|own| !node.is_old_version || own.node == node.name);
        let known: Vec<_> = known.map(|own| own.candidate.clone()).collect();
        let first = incarnation_name(&candidate, &node.name, &known, &|_, other| {
            let other = &local
                .iter()
                .find(|own| own.candidate.name == other.name)
                .unwrap()
                .state;
            if (node.is_old_version || state.origin == other.origin)
                && (state.contains(other) || other.contains(&state))
            {
                HistoryComparison::Same
            } else {
                HistoryComparison::Different
            }
        });
        let began = first.as_deref().and_then(parse_backup_time);
        candidate.recorded_incarnation =
            first.zip(began).map(|(first, since)| RecordedIncarnation {
                node: node.name.clone(),
                first,
                since,
            });
        // Real clocks have nanoseconds, so no two backups start at the same time.
        let time = time + SignedDuration::from_nanos(self.ids as i64);
        let label = LineageLabel {
            began,
            quorum_at: node
                .stale
                .is_none()
                .then_some(QuorumPoint { time, revision }),
            member: candidate.member_id.clone(),
            cluster: candidate.cluster_uid.clone(),
            started_at: time,
            finished_at: time + SignedDuration::from_secs(1),
            sequence: candidate.sequence,
            revision,
            restore: state.origin.clone().filter(|_| !node.is_old_version),
            index: Some(state.index),
            keys: state.keys,
            ..LineageLabel::default()
        };
        let mut same = (0..local.len()).filter(|index| local[*index].label.began == began);
        if let Some(obsolete) = same.nth_back(1) {
            local.remove(obsolete);
        }
        local.push(LocalBackup {
            candidate,
            label,
            state,
            node: node.name.clone(),
        });
        local.last().cloned()
    }

    /// Uploads the newest backup. The node sees only the first `visible` uploads.
    fn upload(&mut self, index: usize, visible: usize) {
        let node = self.node(index);
        let Some(backup) = node.disk.backups.last().filter(|_| !node.is_dead).cloned() else {
            return;
        };
        self.now += SignedDuration::from_secs(1);
        let (id, now, site) = (UploadLineageId(self.new_id()), self.now, self.selected);
        let node = &mut self.clusters[site].nodes[index % self.setup.members];
        let before = node.disk.upload.take();
        let kept = before.clone().filter(|state| {
            let (last, lineage) = (&state.last, &state.last.manifest.lineage);
            let listed = self
                .destination
                .uploads
                .iter()
                .take(visible)
                .map(|own| &own.backup.key);
            let mut untracked =
                listed.filter(|key| key.lineage == *lineage && !state.tracked.contains(key));
            let ends = if node.is_old_version {
                old_version_sees_reset(last, &backup.label)
                    || untracked.any(|key| {
                        key.expires > now && key.backup_name() > last.manifest.backup_name()
                    })
            } else {
                last.ends_lineage(lineage, (&backup.candidate.name, &backup.label), untracked)
            };
            !ends
                && (lineage.cluster, &lineage.node, state.key)
                    == (backup.state.cluster_id, &backup.node, node.key)
        });
        if kept
            .as_ref()
            .is_some_and(|state| state.last.manifest.backup_name() == backup.candidate.name)
        {
            node.disk.upload = kept;
            return;
        }
        let (id, mut marks, mut tracked) = match kept {
            Some(state) => (state.last.manifest.lineage.id, state.marks, state.tracked),
            None => (id, FilledRetentionPeriods::default(), Vec::new()),
        };
        let manifest = backup.key(
            id,
            OffsiteRetention::default().assign_lifetime(now, &mut marks),
        );
        if self
            .destination
            .uploads
            .iter()
            .any(|own| own.backup.key == manifest)
        {
            // A clone has taken the name, so the upload fails.
            node.disk.upload = before;
            return;
        }
        let mut put = |backup: &LocalBackup, key: &OffsiteObjectKey, last| {
            let mut label = backup.label.clone();
            if !node.is_old_version {
                label = label.with_ancestry(key, last, now);
            }
            let upload = Upload::new(key.clone(), now, label.clone(), backup.state.clone(), site);
            self.destination.put(Upload {
                is_labeled: !node.is_old_version,
                ..upload
            });
            label
        };
        let mut label = put(&backup, &manifest, before.as_ref().map(|state| &state.last));
        let mut seen = BTreeSet::from([None, backup.label.began]);
        for previous in node
            .disk
            .backups
            .iter()
            .rev()
            .filter(|own| seen.insert(own.label.began))
        {
            let (cluster, name) = (previous.state.cluster_id, &previous.candidate.name);
            // After a rename, an old version's records differ, but the data shows the continuity.
            if cluster != backup.state.cluster_id || previous.state.branch != backup.state.branch {
                let id = UploadLineageId::for_final_backup(
                    cluster,
                    &previous.node,
                    name,
                    &node.key.to_string(),
                );
                put(
                    previous,
                    &previous.key(id, UploadExpiryTimes::for_final_backup(now)),
                    None,
                );
            }
        }
        if node.is_old_version {
            label = LineageLabel {
                began: label.began,
                revision: label.revision,
                ..LineageLabel::default()
            };
        }
        tracked.push(manifest.clone());
        let last = LabeledUpload { manifest, label };
        node.disk.upload = Some(UploadState {
            last,
            key: node.key,
            marks,
            tracked,
        });
    }
}

/// The rule by which 2c8d954 started a lineage for a new incarnation.
fn old_version_sees_reset(last: &LabeledUpload, next: &LineageLabel) -> bool {
    let time = parse_backup_time(last.manifest.backup_name()).unwrap();
    let has_lasted = last
        .label
        .began
        .is_some_and(|began| time.duration_since(began) >= DAY);
    next.began != last.label.began
        && (has_lasted && next.began.is_some() || next.revision < last.label.revision)
}

impl LocalBackup {
    fn key(&self, id: UploadLineageId, lifetime: UploadExpiryTimes) -> OffsiteObjectKey {
        OffsiteObjectKey {
            class: lifetime.class,
            lineage: UploadLineage::new(self.state.cluster_id, &self.node, id),
            expires: lifetime.manifest_expires,
            kind: OffsiteObjectKind::Manifest {
                backup: self.candidate.name.clone(),
                revision: self.state.revision - i64::from(self.state.is_compacted),
            },
            encrypted: false,
        }
    }
}

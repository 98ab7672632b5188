//! Carries out the steps that the scheduler chooses. The local change log is the only queue.

use super::inspect::Inspection;
use super::listing::list_bundles;
use super::recovery_point::OffsiteRecoveryPoint;
use super::schedule::{BaseBackup, ChangeScheduler, NodeView, UploadStep};
use crate::catalog::backups::OffsiteBackup;
use crate::encryption::AgeRecipients;
use crate::format::{
    BundleKind, ChainId, ChangeBundle, LineageLabel, OffsiteObjectKey, PART_BYTES, PartHeader,
    UploadLineageId,
};
use crate::mount_check;
use crate::signing::ManifestSigner;
use crate::store::Store;
use crate::upload::backup::{encode_object, state_dir};
use crate::upload::node_uploader::STATE_DIR;
use crate::upload::state_reconciliation::check_clock;
use crate::upload_error::UploadError;
use crate::upload_state::{UploadState, random_id};
use change_log::{
    Checkpoint, IncarnationId, LogPosition, MergeError, Segment, SegmentError, SegmentHeader,
    SegmentName, merge_tail,
};
use disk::scratch_file;
use jiff::{SignedDuration, Timestamp};
use policy::metadata::BackupMetadata;
use repository::change_log::{ChangeLog, ChangeLogError};
use repository::directory::{FilesystemSpace, Repository};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

const COMPRESSION_LEVEL: i32 = 3;

/// The state of the node's change log.
pub struct LocalChanges<'l> {
    pub incarnation: IncarnationId,
    pub checkpoint: Option<Checkpoint>,
    /// The name and metadata of a local backup that the log is known to continue.
    pub backup: Option<(&'l str, &'l BackupMetadata)>,
}

#[derive(Debug, Clone, Default)]
pub struct ChangeUploadStatus {
    pub point: OffsiteRecoveryPoint,
    /// How far other members had uploaded at the last listing.
    pub peers_point: Option<Timestamp>,
    pub is_uploading: bool,
    /// Set if the recovery point cannot advance until a backup with this revision is uploaded.
    pub required_backup: Option<i64>,
    pub sent_objects: u64,
    pub sent_bytes: u64,
    /// How often objects have disappeared from the destination.
    pub losses: u64,
}

/// Uploads the changes of one node to one destination.
pub struct ChangeUploader {
    backup_path: PathBuf,
    interval: SignedDuration,
    chain: Option<Chain>,
    pub status: ChangeUploadStatus,
}

/// The state that ends with a new incarnation or lineage.
struct Chain {
    incarnation: IncarnationId,
    scheduler: ChangeScheduler,
    /// Whether the lineage's backups are known to be from this incarnation.
    is_linked: bool,
    /// When objects disappeared. The backups cannot be relied on until they are checked again.
    loss_at: Option<Timestamp>,
    encryption_keys: BTreeSet<String>,
    unreadable: Vec<SegmentName>,
    /// Bundles are sent one part at a time, so that recent ones can overtake hourly ones, and so
    /// that a failed upload can resume. The last one is sent first.
    outgoing: Vec<OutgoingBundle>,
}

struct OutgoingBundle {
    bundle: ChangeBundle,
    segment: SegmentName,
    file: File,
    sent_parts: u32,
    last_withdrawal: Option<i64>,
}

/// Everything that one step works with.
struct StepContext<'s> {
    store: &'s dyn Store,
    recipients: &'s AgeRecipients,
    state_root: &'s Path,
    log: &'s ChangeLog,
    view: &'s NodeView<'s>,
    /// The manifest of the backup that the chain continues.
    manifest: Option<&'s OffsiteObjectKey>,
    status: &'s mut ChangeUploadStatus,
}

impl ChangeUploader {
    pub fn new(backup_path: &Path, interval: SignedDuration) -> Self {
        ChangeUploader {
            backup_path: backup_path.into(),
            interval,
            chain: None,
            status: ChangeUploadStatus::default(),
        }
    }

    /// Starts a new chain with the next step, because this one may contain wrong changes.
    pub fn abandon_chain(&mut self) {
        self.chain = None;
        self.status.point = OffsiteRecoveryPoint::default();
    }

    /// Takes one step and updates `status`. Returns false if there was nothing to do.
    pub fn step(
        &mut self,
        store: &dyn Store,
        recipients: &AgeRecipients,
        local: &LocalChanges<'_>,
        now: Timestamp,
    ) -> Result<bool, UploadError> {
        let (state_root, incarnation) = (self.backup_path.join(STATE_DIR), local.incarnation);
        let state = UploadState::read(&state_dir(&state_root, &store.name())).unwrap_or_default();
        let last = state
            .last_intact()
            .filter(|last| last.manifest.expires > now);
        let chain = match &mut self.chain {
            Some(chain)
                if (chain.incarnation, chain.scheduler.chain().lineage)
                    == (incarnation, state.lineage().id) =>
            {
                chain
            }
            other => other.insert(
                Chain::new(incarnation, state.lineage().id, self.interval, now)
                    .map_err(UploadError::Seal)?,
            ),
        };
        if let Some((last, (name, record))) = last.as_ref().zip(local.backup) {
            let label = LineageLabel::from_metadata(record);
            chain.is_linked |= last.manifest.lineage.cluster == incarnation.cluster_id
                && last.label.revision <= label.revision
                && last.is_continued_by(name, &label);
        }
        chain
            .encryption_keys
            .extend(state.encryption_keys.iter().cloned());
        chain
            .loss_at
            .take_if(|at| state.checked.listed_at >= Some(*at));
        let base = last
            .as_ref()
            .filter(|_| chain.is_linked && state.recipients == recipients.fingerprint());
        let signer = base
            .map(|_| ManifestSigner::load_or_create(&state_root))
            .transpose()
            .map_err(UploadError::state(&state_root))?;
        let base = base.filter(|_| {
            signer
                .as_ref()
                .is_some_and(|signer| state.has_signer(&signer.public_key_hex()))
        });
        let backups = base.map_or_else(Vec::new, |base| {
            base_backups(&state, &base.manifest, &base.label)
        });
        let log = ChangeLog::for_repository(&Repository::open(&self.backup_path)?);
        let mut segments = log.live_segments(incarnation)?;
        segments.retain(|segment| !chain.unreadable.contains(&segment.name));
        let view = NodeView {
            now,
            segments: &segments,
            checkpoint: local.checkpoint,
            backups: &backups,
        };

        chain.scheduler.observe(&view);
        let result = chain.step(&mut StepContext {
            store,
            recipients,
            state_root: &state_root,
            log: &log,
            view: &view,
            manifest: base.map(|base| &base.manifest),
            status: &mut self.status,
        });
        chain.report(
            &view,
            last.and_then(|last| Some(last.label.quorum_at?.time)),
            &mut self.status,
        );
        result
    }
}

/// Returns the node's intact backups, ending with the last upload.
fn base_backups(
    state: &UploadState,
    manifest: &OffsiteObjectKey,
    label: &LineageLabel,
) -> Vec<BaseBackup> {
    let intact = state.copies.iter().filter(|copy| copy.lost.is_none());
    let keys = intact.filter_map(|copy| OffsiteObjectKey::parse_relative(&copy.manifest));
    let earlier = keys
        .filter(|key| key != manifest)
        .filter_map(|key| OffsiteBackup::new(key, 0, None));
    let earlier = earlier.map(|own| BaseBackup {
        revision: own.revision,
        taken_at: own.named_at,
        expires: own.key.expires,
    });
    earlier
        .chain([BaseBackup {
            revision: label.revision,
            taken_at: label.started_at,
            expires: manifest.expires,
        }])
        .collect()
}

impl Chain {
    fn new(
        incarnation: IncarnationId,
        lineage: UploadLineageId,
        interval: SignedDuration,
        now: Timestamp,
    ) -> io::Result<Self> {
        let id = ChainId {
            cluster: incarnation.cluster_id,
            lineage,
            random: random_id()?,
        };
        Ok(Chain {
            incarnation,
            scheduler: ChangeScheduler::new(id, interval, now),
            is_linked: false,
            loss_at: None,
            encryption_keys: BTreeSet::new(),
            unreadable: Vec::new(),
            outgoing: Vec::new(),
        })
    }

    fn report(
        &self,
        view: &NodeView<'_>,
        backup_at: Option<Timestamp>,
        status: &mut ChangeUploadStatus,
    ) {
        let point = self.scheduler.recovery_point(view);
        // A restore takes excluded resources from the backup.
        let base = view.backups.last().map_or(0, |base| base.revision);
        let has_exclusions = view
            .segments
            .iter()
            .any(|own| own.name.is_thinned && own.name.to.main() > base);
        status.point = match self.loss_at {
            Some(_) => OffsiteRecoveryPoint::default(),
            None => OffsiteRecoveryPoint {
                urgent: point.urgent.or(backup_at),
                complete: point.complete.filter(|_| !has_exclusions).or(backup_at),
            },
        };
        status.peers_point = self.scheduler.peers_recovery_point();
        status.is_uploading = self.scheduler.is_uploading();
        status.required_backup = self
            .scheduler
            .required_backup(view)
            .or(self.loss_at.map(|_| 0));
    }

    fn step(&mut self, context: &mut StepContext<'_>) -> Result<bool, UploadError> {
        let view = context.view;
        self.outgoing
            .retain(|own| own.bundle.expires > view.now && context.manifest.is_some());
        let step = match self.outgoing.last().map(|own| own.bundle.kind) {
            Some(BundleKind::Recent) => None,
            Some(BundleKind::Hourly) => self.scheduler.next_step(view),
            None => self
                .scheduler
                .next_step(view)
                .or_else(|| self.scheduler.next_hourly_step(view)),
        };
        match step {
            Some(UploadStep::List(kind, from)) => self.list(context, kind, from)?,
            Some(UploadStep::Inspect(after, to)) => self.inspect(context, after, to)?,
            Some(UploadStep::Upload(bundle)) => {
                let built = self.build(context, bundle)?;
                self.outgoing.extend(built);
            }
            None => {
                let Some(outgoing) = self.outgoing.last_mut() else {
                    return Ok(false);
                };
                if outgoing.send_part(context)? {
                    self.scheduler.record_upload(outgoing.bundle);
                    self.outgoing.pop();
                }
            }
        }
        Ok(true)
    }

    fn list(
        &mut self,
        context: &mut StepContext<'_>,
        kind: BundleKind,
        from: Timestamp,
    ) -> Result<(), UploadError> {
        let store = context.store;
        let mut listed = list_bundles(store, self.incarnation.cluster_id, &[kind], from)?;
        check_clock(store)?;
        let offset = store
            .clock()
            .map(|(theirs, ours)| ours.duration_since(theirs));
        for own in &mut listed {
            let local = offset.and_then(|offset| own.written_at.checked_add(offset).ok());
            own.written_at = local.unwrap_or(own.written_at.max(own.bundle.until));
        }
        let mut has_lost = false;
        if let Some(manifest) = context.manifest.filter(|_| self.scheduler.is_uploading()) {
            let name = manifest.to_string();
            let (dir, _) = name.rsplit_once('/').unwrap_or_default();
            has_lost = !store.list(dir)?.iter().any(|object| object.name == name);
        }
        if self.scheduler.record_listing(context.view, kind, &listed) || has_lost {
            self.loss_at = Some(context.view.now);
            context.status.losses += 1;
        }
        Ok(())
    }

    /// Opens a segment. Returns `None` if the step has to be planned again, because the segment has
    /// just been merged. A corrupt one counts as a gap from now on.
    fn open(
        &mut self,
        log: &ChangeLog,
        name: &SegmentName,
    ) -> Result<Option<Segment<'static>>, UploadError> {
        match log.verify(name).and_then(|()| log.segment(name)) {
            Ok(segment) => Ok(Some(segment)),
            Err(_) if log.list_segments()?.iter().all(|own| own.name != *name) => Ok(None),
            Err(error) => {
                self.unreadable.push(*name);
                Err(error.into())
            }
        }
    }

    fn inspect(
        &mut self,
        context: &StepContext<'_>,
        after: LogPosition,
        to: LogPosition,
    ) -> Result<(), UploadError> {
        for name in overlapping(context.view, after, to) {
            let Some(segment) = self.open(context.log, &name)? else {
                break;
            };
            let (mut found, after) = (Inspection::default(), after.max(name.after));
            found
                .add(&segment, after, &mut self.encryption_keys)
                .map_err(|error| unreadable(&name, error))?;
            self.scheduler
                .record_inspection((after, name.to), found.is_urgent, found.unrestorable);
        }
        Ok(())
    }

    /// Opens the bundle's segment, or merges its changes into a temporary file.
    fn build(
        &mut self,
        context: &StepContext<'_>,
        bundle: ChangeBundle,
    ) -> Result<Option<OutgoingBundle>, UploadError> {
        let (log, view) = (context.log, context.view);
        // Read first: a segment that can still be opened afterward has not been withdrawn.
        let last_withdrawal = log.withdrawn_changes().last().map(|last| last.number);
        let names = overlapping(view, bundle.after, bundle.to)
            .chain(view.segments.last().map(|last| last.name));
        let opened: Result<Option<Vec<_>>, _> = names.map(|name| self.open(log, &name)).collect();
        let opened = opened?.unwrap_or_default();
        let Some((newest, segments)) = opened.split_last() else {
            return Ok(None);
        };
        // What is excluded now must not leave the node, even if it was recorded earlier.
        let excluded: Vec<_> = newest.head().left_out.iter().map(String::as_str).collect();
        let build = || {
            let whole = segments.first().map(Segment::head).filter(|head| {
                newest
                    .head()
                    .left_out
                    .iter()
                    .all(|own| head.left_out.contains(own))
            });
            let whole = whole
                .and_then(SegmentHeader::name)
                .filter(|name| (name.after, name.to) == (bundle.after, bundle.to));
            let (segment, file) = match whole
                .and_then(|name| Some((name, File::open(log.dir().join(name.to_string())).ok()?)))
            {
                Some(unchanged) => unchanged,
                None => {
                    let mut file = scratch_file::create_file(log.dir())?;
                    check_space(log, view, &bundle)?;
                    let header = merge_tail(
                        segments,
                        (self.incarnation.number, bundle.after),
                        &excluded,
                        COMPRESSION_LEVEL,
                        &mut file,
                    )?;
                    (header.name().ok_or(MergeError::NotContiguous)?, file)
                }
            };
            let parts = file.metadata()?.len().div_ceil(PART_BYTES) as u32;
            let bundle = ChangeBundle {
                since: segment.since,
                until: segment.until,
                parts,
                ..bundle
            };
            Ok(Some(OutgoingBundle {
                bundle,
                segment,
                file,
                sent_parts: 0,
                last_withdrawal,
            }))
        };
        build().map_err(|source| UploadError::Bundle {
            dir: log.dir().into(),
            source,
        })
    }
}

/// Like the log itself, a temporary file may take half of the free space, which etcd may share.
fn check_space(log: &ChangeLog, view: &NodeView<'_>, bundle: &ChangeBundle) -> io::Result<()> {
    let inputs = view
        .segments
        .iter()
        .filter(|own| own.name.to > bundle.after && own.name.to <= bundle.to);
    let space = FilesystemSpace::measure(log.dir()).map_err(io::Error::other)?;
    if inputs.map(|own| own.bytes).sum::<u64>() > space.free_bytes / 2 {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(())
}

fn overlapping(
    view: &NodeView<'_>,
    after: LogPosition,
    to: LogPosition,
) -> impl Iterator<Item = SegmentName> {
    let names = view.segments.iter().map(|segment| segment.name);
    names.filter(move |name| name.to > after && name.to <= to)
}

fn unreadable(name: &SegmentName, error: SegmentError) -> UploadError {
    ChangeLogError::segment(name, error).into()
}

impl OutgoingBundle {
    /// Uploads the next part, and returns whether it was the last.
    fn send_part(&mut self, context: &mut StepContext<'_>) -> Result<bool, UploadError> {
        let StepContext {
            store,
            recipients,
            state_root,
            ..
        } = *context;
        mount_check::check(store, &state_dir(state_root, &store.name()))?;
        let signer =
            ManifestSigner::load_or_create(state_root).map_err(UploadError::state(state_root))?;
        let name = self.bundle.part_name(self.sent_parts + 1);
        let encode = || {
            let mut data = Vec::with_capacity(PART_BYTES as usize);
            (&self.file).seek(io::SeekFrom::Start(u64::from(self.sent_parts) * PART_BYTES))?;
            (&self.file).take(PART_BYTES).read_to_end(&mut data)?;
            data = PartHeader::encode(
                &name,
                &self.segment.to_string(),
                self.last_withdrawal,
                &data,
                signer.key_pair(),
            )?;
            encode_object(&data, Some(recipients))
        };
        let object = encode().map_err(UploadError::Seal)?;
        let bytes = object.len() as u64;
        // Only this process uses the name, so an existing object is from an earlier try.
        store.put(&name, object)?;
        context.status.sent_objects += 1;
        context.status.sent_bytes += bytes;
        self.sent_parts += 1;
        Ok(self.sent_parts == self.bundle.parts)
    }
}

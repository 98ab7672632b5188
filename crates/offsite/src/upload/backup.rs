//! Uploads a verified backup. An upload never affects the local backups.

use crate::encryption::{AgeRecipients, ObjectEncoder};
use crate::format::{
    ExtentMapBuilder, FilledRetentionPeriods, LabeledUpload, LineageLabel, Manifest, ManifestFile,
    ManifestHeader, ManifestPack, OffsiteObjectKey, OffsiteObjectKind, OffsiteRetention,
    SidecarObjectKind, UNIT_BYTES, UploadExpiryTimes, UploadLineageId, sha256_hex, to_ranges,
    without_trailer,
};
use crate::lifecycle_rules::PrematureExpiryRule;
use crate::mount_check;
use crate::pack_listing::StoredPack;
use crate::signing::ManifestSigner;
use crate::store::{PutOutcome, Store};
use crate::upload::health::OffsiteHealth;
use crate::upload::local_integrity_check::SourceHasher;
use crate::upload::state_reconciliation::reconcile_state;
use crate::upload_error::UploadError;
use crate::upload_state::{
    LastUpload, ManifestDigest, PendingManifest, UNUSED, UnitEntry, UnitEntryReader,
    UnitEntryWriter, UnitHashKey, UnitsFile, UploadState, random_id, unit_count,
};
use bytes::Bytes;
use disk::direct_read::UncachedFile;
use disk::progress::ProgressMonitor;
use etcd_file::LengthLimitedFile;
use etcd_file::bolt::{BoltFile, unused_blocks_sequential};
use jiff::Timestamp;
use repository::change_log::withdrawn::WithdrawnChanges;
use repository::directory::{Repository, StoredBackup};
use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A pack is buffered in memory until it reaches this size.
const PACK_BYTES: usize = 4 << 20;
/// Units per zstd frame. Compressing them together saves a quarter of the size.
const FRAME_UNITS: usize = 64;
const FRAME_BYTES: usize = FRAME_UNITS * UNIT_BYTES;

pub struct UploadSettings<'s> {
    /// `None` disables encryption, for a directory whose readers are trusted.
    pub recipients: Option<&'s AgeRecipients>,
    pub keep: OffsiteRetention,
    pub signer: &'s ManifestSigner,
    /// The node's logbook, or empty.
    pub logbook: String,
    pub withdrawn: Vec<WithdrawnChanges>,
    /// Upload only if part of the last off-site backup is lost.
    pub only_if_lost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadOutcome {
    pub copy: LastUpload,
    pub expires: Timestamp,
    /// The total size of the new objects.
    pub sent_bytes: u64,
    pub sent_objects: u64,
    /// Whether the backup had already been uploaded.
    pub existed: bool,
    pub health: OffsiteHealth,
    /// When the encryption keys last changed.
    pub key_since: Option<Timestamp>,
}

/// Uploads a backup. `state_root` holds the state directories of all destinations. After a
/// failure, the next call resumes the upload.
pub fn upload_backup(
    backup: &StoredBackup,
    store: &dyn Store,
    state_root: &Path,
    settings: &UploadSettings<'_>,
    now: Timestamp,
    monitor: &dyn ProgressMonitor,
) -> Result<UploadOutcome, UploadError> {
    let dir = state_dir(state_root, &store.name());
    upload_with_state(&dir, None, backup, store, settings, now, monitor)
}

/// Uploads a backup with the state in `dir`. `final_lineage` is the lineage to use for a previous
/// incarnation's final backup, which is retained longer.
pub(crate) fn upload_with_state(
    dir: &Path,
    final_lineage: Option<UploadLineageId>,
    backup: &StoredBackup,
    store: &dyn Store,
    settings: &UploadSettings<'_>,
    now: Timestamp,
    monitor: &dyn ProgressMonitor,
) -> Result<UploadOutcome, UploadError> {
    // Concurrent uploads would be correct, but would cost twice as much.
    let _lock = Repository::create(dir)?.lock()?;
    mount_check::check(store, dir)?;
    let mut session =
        UploadSession::begin(backup, store, dir, settings, now, final_lineage, monitor)?;
    if let Some(outcome) = session.existing_upload() {
        return Ok(outcome);
    }
    session.send_files(monitor)?;
    session.finish()
}

pub(crate) fn state_dir(state_root: &Path, url: &str) -> PathBuf {
    let name = blake3::hash(url.as_bytes()).to_hex();
    state_root.join(name.as_str().get(..16).unwrap_or_default())
}

struct UploadSession<'s> {
    backup: &'s StoredBackup,
    store: &'s dyn Store,
    dir: &'s Path,
    settings: &'s UploadSettings<'s>,
    state: UploadState,
    hash_key: UnitHashKey,
    lifetime: UploadExpiryTimes,
    /// The marks to store once the upload completes.
    marks: FilledRetentionPeriods,
    now: Timestamp,
    /// Whether the last off-site backup is intact.
    is_last_intact: bool,
    /// The numbers of the referenced packs, in manifest order.
    used_packs: Vec<u32>,
    index_of: HashMap<u32, u32>,
    open: Option<OpenPack>,
    map: Vec<u8>,
    files: Vec<ManifestFile>,
    sent_bytes: u64,
    sent_objects: u64,
}

/// A pack that is being filled.
struct OpenPack {
    number: u32,
    encoder: ObjectEncoder,
    frame: Vec<u8>,
    units: u64,
}

impl<'s> UploadSession<'s> {
    fn begin(
        backup: &'s StoredBackup,
        store: &'s dyn Store,
        dir: &'s Path,
        settings: &'s UploadSettings<'s>,
        now: Timestamp,
        final_lineage: Option<UploadLineageId>,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Self, UploadError> {
        let record = &backup.record;
        let cluster = parse_cluster_id(backup)?;
        let state_error = UploadError::state(dir);
        let recipients = settings.recipients.map_or("", AgeRecipients::fingerprint);
        let earlier = UploadState::read(dir);
        let key_since = earlier.as_ref().and_then(|earlier| {
            let is_same = earlier.recipients == recipients;
            if is_same {
                earlier.key_since
            } else {
                Some(now)
            }
        });
        let ancestor = earlier.as_ref().and_then(UploadState::ancestor);
        let fresh = || {
            let state = UploadState::new(cluster, &record.node, recipients, final_lineage);
            let mut state = state.map_err(state_error)?;
            state.key_since = key_since;
            state.labeled = ancestor.clone().filter(|_| final_lineage.is_none());
            Ok(state)
        };
        let signer = settings.signer.public_key_hex();
        let reusable = earlier.filter(|state| {
            let is_same_lineage = final_lineage.is_none_or(|lineage| state.lineage().id == lineage);
            is_same_lineage
                && state.has_signer(&signer)
                && state.belongs_to(cluster, &record.node, recipients)
        });
        let mut state = reusable.map_or_else(fresh, Ok)?;
        let is_last_intact = reconcile_state(backup, &mut state, fresh, store, dir, now, monitor)?;
        let hash_key = state.hash_key().ok_or_else(|| {
            state_error(io::Error::other(
                "the stored hash key is invalid. Delete that directory to reset the upload state",
            ))
        })?;
        state.signer = Some(signer);
        state.begin_lock(store.lock_mode());
        let mut marks = state.marks.clone();
        let lifetime = match final_lineage {
            Some(_) => UploadExpiryTimes::for_final_backup(now),
            None => settings.keep.assign_lifetime(now, &mut marks),
        };
        Ok(UploadSession {
            backup,
            store,
            dir,
            settings,
            state,
            hash_key,
            lifetime,
            marks,
            now,
            is_last_intact,
            used_packs: Vec::new(),
            index_of: HashMap::new(),
            open: None,
            map: Vec::new(),
            files: Vec::new(),
            sent_bytes: 0,
            sent_objects: 0,
        })
    }

    fn existing_upload(&self) -> Option<UploadOutcome> {
        let copy = self.state.last.clone()?;
        let key = OffsiteObjectKey::parse_relative(&copy.manifest)?;
        let is_enough = self.settings.only_if_lost || copy.backup == self.backup.name();
        (is_enough && self.is_last_intact).then(|| self.outcome(copy, key.expires, true))
    }

    fn outcome(&self, copy: LastUpload, expires: Timestamp, existed: bool) -> UploadOutcome {
        UploadOutcome {
            copy,
            expires,
            sent_bytes: self.sent_bytes,
            sent_objects: self.sent_objects,
            existed,
            health: OffsiteHealth::from_state(&self.state),
            key_since: self.state.key_since,
        }
    }

    fn send_files(&mut self, monitor: &dyn ProgressMonitor) -> Result<(), UploadError> {
        let backup = self.backup;
        // Open all files first, because retention can delete the backup during a long upload.
        let mut files = Vec::new();
        for name in backup.record.sha256.keys() {
            // The block hashes are recomputed on download.
            if name != repository::directory::block_hashes::FILE {
                files.push((name, UncachedFile::open(&backup.path(name))?));
            }
        }
        for (name, file) in files {
            let mut unused = Vec::new();
            let mut bytes = file.size_bytes;
            if backup.path(name) == backup.snapshot() {
                (unused, bytes) = self.find_unused_ranges(&file)?;
            }
            monitor.step("uploading", bytes);
            self.send_file(name, file, bytes, &unused, monitor)?;
        }
        if let Some(open) = self.open.take() {
            self.send_pack(open, &BTreeMap::new())?;
        }
        Ok(())
    }

    /// Returns the unused byte ranges of a database, and its length without the SHA-256 trailer.
    fn find_unused_ranges(
        &self,
        file: &UncachedFile,
    ) -> Result<(Vec<Range<u64>>, u64), UploadError> {
        let problem = |problem: String| {
            let problem = format!("the database is corrupt or unreadable: {problem}");
            UploadError::backup(self.backup, problem)
        };
        let data_bytes = without_trailer(file.size_bytes, true);
        let data = LengthLimitedFile::new(file, data_bytes);
        let bolt = BoltFile::open(&data).map_err(|error| problem(error.to_string()))?;
        let unused = unused_blocks_sequential(&bolt, UNIT_BYTES as u64);
        let unused = unused.map_err(|error| problem(error.to_string()))?;
        Ok((unused, data_bytes))
    }

    fn send_file(
        &mut self,
        name: &str,
        file: UncachedFile,
        bytes: u64,
        unused: &[Range<u64>],
        monitor: &dyn ProgressMonitor,
    ) -> Result<(), UploadError> {
        let file_bytes = file.size_bytes;
        let read_error = |error| UploadError::backup(self.backup, format!("{name}: {error}"));
        let state_error = UploadError::state(self.dir);
        let role = name.replace(self.backup.name(), "");
        let (expires, lock) = (self.lifetime.manifest_expires, self.store.lock_mode());
        let reusable = self.state.reusable_packs(expires, lock, self.settings.keep);
        let mut previous = UnitEntryReader::open(&self.state, self.dir, &role);
        let mut writer = UnitEntryWriter::new(self.dir).map_err(state_error)?;
        let mut reader = file.into_reader();
        let mut unused = unused.iter().peekable();
        let mut extents = ExtentMapBuilder::default();
        let mut hashes = blake3::Hasher::new();
        let mut source_hasher = SourceHasher::for_file(self.backup, name);
        let mut unit = [0; UNIT_BYTES];
        for index in 0..unit_count(bytes) {
            let start = index * UNIT_BYTES as u64;
            let length = (bytes - start).min(UNIT_BYTES as u64) as usize;
            let unit = unit.get_mut(..length).unwrap_or_default();
            reader.read_exact(unit).map_err(&read_error)?;
            source_hasher.update(unit);
            let previous = previous.next();
            while unused.next_if(|range| range.end <= start).is_some() {}
            let is_unused = unused.peek().is_some_and(|range| range.start <= start);
            let entry = if is_unused {
                UnitEntry::UNUSED
            } else {
                let hash = self.hash_key.hash(unit);
                let stored = previous
                    .into_iter()
                    .flatten()
                    .find(|entry| entry.hash == hash && reusable.contains(&entry.pack));
                let entry = match stored {
                    Some(entry) => entry,
                    None => self.add_unit(unit, hash)?,
                };
                let pack = self.manifest_index(entry.pack);
                extents.push(index, pack, entry.offset.into());
                entry
            };
            hashes.update(&entry.hash);
            writer.add(entry).map_err(state_error)?;
            if self.is_pack_full()
                && let Some(open) = self.open.take()
            {
                let partial = writer.save().map_err(state_error)?;
                self.send_pack(open, &BTreeMap::from([(role.clone(), partial)]))?;
            }
            if monitor.advance(length as u64).is_break() {
                return Err(UploadError::Stopped);
            }
        }
        let mut trailer = Vec::new();
        reader.read_to_end(&mut trailer).map_err(&read_error)?;
        source_hasher.update(&trailer);
        // Do not complete the upload if the file was corrupted after its verification.
        if !source_hasher.matches_metadata(self.backup, name) {
            let problem = format!("{name} is corrupt: it has changed since it was verified");
            return Err(UploadError::backup(self.backup, problem));
        }
        // The SHA-256 trailer of a snapshot is not stored.
        for _ in unit_count(bytes)..unit_count(file_bytes) {
            hashes.update(&UNUSED);
        }
        let (map, count) = extents.finish();
        self.map.extend_from_slice(&map);
        self.files.push(ManifestFile {
            name: name.into(),
            bytes: file_bytes,
            extents: count,
            hash: hashes.finalize().to_hex().to_string(),
        });
        let units_file = writer.save().map_err(state_error)?;
        self.state.begun.insert(role, units_file);
        Ok(())
    }

    /// Returns the index of a pack in the manifest, adding the pack if necessary.
    fn manifest_index(&mut self, pack: u32) -> u32 {
        let next = u32::try_from(self.used_packs.len()).unwrap_or(u32::MAX);
        *self.index_of.entry(pack).or_insert_with(|| {
            self.used_packs.push(pack);
            next
        })
    }

    /// Appends a unit to the open pack.
    fn add_unit(&mut self, unit: &[u8], hash: [u8; 16]) -> Result<UnitEntry, UploadError> {
        debug_assert_ne!(hash, UNUSED);
        let open = match &mut self.open {
            Some(open) => open,
            none => none.insert(OpenPack {
                number: self.state.next_pack(),
                encoder: ObjectEncoder::new(self.settings.recipients).map_err(UploadError::Seal)?,
                frame: Vec::with_capacity(FRAME_BYTES),
                units: 0,
            }),
        };
        let offset = u32::try_from(open.units).unwrap_or(u32::MAX);
        open.frame.extend_from_slice(unit);
        open.units += 1;
        // Pad the short last unit of a file, so that later units in the pack stay aligned.
        open.frame
            .resize(open.frame.len().next_multiple_of(UNIT_BYTES), 0);
        if open.frame.len() >= FRAME_BYTES {
            open.encoder.add(&open.frame).map_err(UploadError::Seal)?;
            open.frame.clear();
        }
        Ok(UnitEntry {
            hash,
            pack: open.number,
            offset,
        })
    }

    fn is_pack_full(&self) -> bool {
        let open = self.open.as_ref();
        open.is_some_and(|open| open.encoder.compressed_bytes >= PACK_BYTES)
    }

    /// Uploads a pack, and saves the state with the unit entries so far.
    fn send_pack(
        &mut self,
        mut open: OpenPack,
        begun: &BTreeMap<String, UnitsFile>,
    ) -> Result<(), UploadError> {
        if !open.frame.is_empty() {
            open.encoder.add(&open.frame).map_err(UploadError::Seal)?;
        }
        let object: Bytes = open.encoder.finish().map_err(UploadError::Seal)?.into();
        let sha256 = sha256_hex(&object);
        let mut key = self.random_key()?;
        // A retry after a lost response finds the object present. The node may lack permission to
        // read and compare it, so use a new name.
        if self.store.put(&key.to_string(), object.clone())? == PutOutcome::Exists {
            key = self.random_key()?;
            self.put(&key, object.clone())?;
        } else {
            self.count_sent(&object);
        }
        let pack = StoredPack {
            key: key.relative_name(),
            bytes: object.len() as u64,
            sha256,
            units: open.units,
            seen_at: Some(self.now),
            sent_at: Some(self.now),
            lock: self.store.lock_mode(),
            ..StoredPack::default()
        };
        self.state.add_pack(open.number, pack);
        let mut checkpoint = self.state.clone();
        checkpoint.begun.extend(begun.clone());
        checkpoint
            .write(self.dir)
            .map_err(UploadError::state(self.dir))
    }

    fn random_key(&self) -> Result<OffsiteObjectKey, UploadError> {
        let id = random_id().map_err(UploadError::state(self.dir))?;
        Ok(self.key(OffsiteObjectKind::Pack { id }, self.lifetime.packs_expire))
    }

    fn count_sent(&mut self, object: &Bytes) {
        self.sent_bytes += object.len() as u64;
        self.sent_objects += 1;
    }

    fn key(&self, kind: OffsiteObjectKind, expires: Timestamp) -> OffsiteObjectKey {
        OffsiteObjectKey {
            class: self.lifetime.class,
            lineage: self.state.lineage(),
            expires,
            kind,
            encrypted: self.settings.recipients.is_some(),
        }
    }

    fn put(&mut self, key: &OffsiteObjectKey, object: Bytes) -> Result<(), UploadError> {
        let name = key.to_string();
        let bytes = object.len() as u64;
        if self.store.put(&name, object.clone())? == PutOutcome::Exists {
            // Either an earlier attempt's response was lost, or another writer took the name.
            if self.store.get(&name, bytes)? != object {
                return Err(UploadError::Taken {
                    store: self.store.name(),
                    name,
                });
            }
        }
        self.count_sent(&object);
        Ok(())
    }

    /// Writes the manifest, which commits the upload.
    fn finish(mut self) -> Result<UploadOutcome, UploadError> {
        let record = &self.backup.record;
        let kind = OffsiteObjectKind::Manifest {
            backup: self.backup.name().into(),
            revision: record.snapshot.revision,
        };
        let key = self.key(kind, self.lifetime.manifest_expires);
        let packs = self.used_packs.iter().filter_map(|number| {
            let pack = self.state.packs.get(number)?;
            Some(ManifestPack {
                key: pack.key.clone(),
                bytes: pack.bytes,
                sha256: pack.sha256.clone(),
                units: pack.units,
            })
        });
        let ancestor = self.state.ancestor();
        let label =
            LineageLabel::from_metadata(record).with_ancestry(&key, ancestor.as_ref(), self.now);
        let record = record.to_json().map_err(io::Error::other);
        let record = record.map_err(UploadError::Seal)?;
        let head = ManifestHeader {
            version: 0,
            key: key.relative_name(),
            record: String::from_utf8_lossy(&record).into_owned(),
            signer: String::new(),
            hash_key: self.state.hash_key_hex().into(),
            packs: packs.collect(),
            files: std::mem::take(&mut self.files),
            logbook: self.settings.logbook.clone(),
            withdrawn: self.settings.withdrawn.clone(),
            label: Some(label.clone()),
        };
        let manifest = Manifest::encode(head, &self.map, self.settings.signer.key_pair());
        let manifest = manifest.map_err(|error| UploadError::Seal(error.into()))?;
        let object =
            encode_object(&manifest, self.settings.recipients).map_err(UploadError::Seal)?;
        let copy = LastUpload {
            backup: self.backup.name().into(),
            revision: self.backup.record.snapshot.revision,
            copied_at: self.now,
            manifest: key.relative_name(),
        };
        self.used_packs.sort_unstable();
        let pending = PendingManifest {
            copy: copy.clone(),
            marks: self.marks.clone(),
            labeled: Some(LabeledUpload {
                manifest: key.clone(),
                label: label.clone(),
            }),
            packs: to_ranges(self.used_packs.iter().copied()),
            object: Some(ManifestDigest {
                bytes: object.len() as u64,
                sha256: sha256_hex(&object),
            }),
        };
        self.put_pack_references(&key, &pending, label)?;
        let state_error = UploadError::state(self.dir);
        self.state.writing = Some(pending.clone());
        self.state.write(self.dir).map_err(state_error)?;
        let written = self.put(&key, object);
        if matches!(written, Err(UploadError::Taken { .. })) {
            // A clone of this disk wrote the manifest, so the next upload must not adopt it.
            self.state.writing = None;
            self.state.write(self.dir).map_err(state_error)?;
        }
        written?;
        let (known, expiration) = (self.state.early_rule, self.store.last_expiration());
        let retention = (key.class, self.settings.keep);
        self.state.early_rule =
            PrematureExpiryRule::after_upload(known, expiration, retention, self.now);
        self.state.writing = None;
        self.state
            .incarnation
            .clone_from(&self.backup.record.incarnation);
        let providers = self
            .backup
            .record
            .encryption
            .iter()
            .flat_map(|group| &group.providers);
        self.state.encryption_keys = providers
            .flat_map(|own| own.keys.iter().chain(&own.plugin))
            .cloned()
            .collect();
        self.state.commit_upload(pending);
        self.state.write(self.dir).map_err(state_error)?;
        self.state
            .remove_stale_unit_files(self.dir)
            .map_err(state_error)?;
        Ok(self.outcome(copy, key.expires, false))
    }

    /// Writes the pack references next to a manifest, so that restorability can be checked without
    /// the private key.
    fn put_pack_references(
        &mut self,
        key: &OffsiteObjectKey,
        pending: &PendingManifest,
        label: LineageLabel,
    ) -> Result<(), UploadError> {
        let mut references = self.state.to_pack_references(pending);
        references.member = Some(label.member.clone());
        references.cluster.clone_from(&label.cluster);
        references.label = Some(label);
        let references = serde_json::to_vec(&references);
        let references = references.map_err(|error| UploadError::Seal(error.into()))?;
        let packed = encode_object(&references, None).map_err(UploadError::Seal)?;
        let name = SidecarObjectKind::References.name(&key.to_string());
        if self.store.put(&name, packed.clone())? == PutOutcome::Created {
            self.count_sent(&packed);
        }
        Ok(())
    }
}

pub(crate) fn encode_object(
    content: &[u8],
    recipients: Option<&AgeRecipients>,
) -> io::Result<Bytes> {
    let mut encoder = ObjectEncoder::new(recipients)?;
    encoder.add(content)?;
    Ok(encoder.finish()?.into())
}

pub(crate) fn parse_cluster_id(backup: &StoredBackup) -> Result<u64, UploadError> {
    let cluster = u64::from_str_radix(&backup.record.member.cluster_id, 16);
    cluster.map_err(|_| UploadError::backup(backup, "the metadata has no valid cluster ID"))
}

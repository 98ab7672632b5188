//! Stores a node's upload state for one destination: the hash and pack of each unit of the last
//! upload.
//!
//! If the state is lost or corrupt, the node starts a new lineage with a full upload. That costs
//! bandwidth, but never yields a wrong backup.

use crate::format::{
    BackupPackRanges, FilledRetentionPeriods, LabeledUpload, LineageLabel, ObjectLossKind,
    OffsiteObjectKey, OffsiteRetention, PackReferences, ReferencedPack, UNIT_BYTES, UploadLineage,
    UploadLineageId, truncate_sha256,
};
use crate::lifecycle_rules::PrematureExpiryRule;
use crate::pack_listing::StoredPack;
use crate::store::ObjectLockMode;
use disk::durable_file;
use disk::regular_file::{RegularFile, read_small};
use jiff::Timestamp;
use repository::directory::parse_backup_time;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use text::display::hex;

const FILE: &str = "state.json";
const VERSION: u32 = 1;
const MAX_BYTES: u64 = 64 << 20;
const UNITS_PREFIX: &str = "units-";

const HASH_BYTES: usize = 16;
const ENTRY_BYTES: usize = HASH_BYTES + 4 + 4;
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) type UnitHash = [u8; HASH_BYTES];
/// The hash of an unused unit, which is not stored.
pub(crate) const UNUSED: UnitHash = [0; HASH_BYTES];

/// A lineage's key for unit hashes. It keeps etcd clients from crafting pages that collide.
#[derive(Clone, Copy)]
pub(crate) struct UnitHashKey(pub(crate) [u8; 32]);

impl UnitHashKey {
    pub(crate) fn hash(&self, unit: &[u8]) -> UnitHash {
        let full = blake3::keyed_hash(&self.0, unit);
        full.as_bytes().first_chunk().copied().unwrap_or(UNUSED)
    }
}

/// Describes a state file with one entry per unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnitsFile {
    file: String,
    units: u64,
    blake3: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastUpload {
    /// The name of the backup.
    pub backup: String,
    pub revision: i64,
    pub copied_at: Timestamp,
    /// The name of the manifest, relative to `ROOT`.
    pub manifest: String,
}

/// The state changes that take effect once a manifest is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingManifest {
    pub(crate) copy: LastUpload,
    pub(crate) marks: FilledRetentionPeriods,
    /// Inclusive ranges of the referenced pack numbers. Older versions omit them.
    #[serde(default)]
    pub(crate) packs: Vec<(u32, u32)>,
    #[serde(default)]
    pub(crate) object: Option<ManifestDigest>,
    #[serde(default)]
    pub(crate) labeled: Option<LabeledUpload>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestDigest {
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

/// An uploaded backup that has not expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TrackedBackup {
    /// The name of the manifest, relative to `ROOT`.
    pub(crate) manifest: String,
    /// Inclusive ranges of the referenced pack numbers.
    pub(crate) packs: Vec<(u32, u32)>,
    /// Why the backup is not restorable, and when that was detected.
    pub(crate) lost: Option<(ObjectLossKind, Timestamp)>,
    /// Older versions omit this.
    #[serde(default)]
    pub(crate) object: Option<ManifestDigest>,
    /// When the manifest was last scrubbed, and whether it was corrupt.
    #[serde(default)]
    pub(crate) read: Option<(Timestamp, bool)>,
}

impl TrackedBackup {
    pub(crate) fn backed_up_at(&self) -> Option<Timestamp> {
        parse_backup_time(OffsiteObjectKey::parse_relative(&self.manifest)?.backup_name())
    }

    pub(crate) fn is_manifest_corrupt(&self) -> bool {
        self.read.is_some_and(|(_, is_damaged)| is_damaged)
    }
}

/// When the node last checked its off-site backups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScrubTimes {
    /// The last comparison of names and sizes.
    pub(crate) listed_at: Option<Timestamp>,
    /// The last attempted scrub.
    pub(crate) turn_at: Option<Timestamp>,
    /// The last successful scrub.
    pub(crate) read_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadState {
    version: u32,
    cluster: u64,
    node: String,
    lineage: u64,
    hash_key: String,
    /// The fingerprint of the public keys. Changing them starts a new lineage with a full upload.
    pub(crate) recipients: String,
    pub(crate) marks: FilledRetentionPeriods,
    pub(crate) packs: BTreeMap<u32, StoredPack>,
    /// Unusable packs. Older versions ignore this field, so they do not use them either.
    #[serde(default)]
    pub(crate) lost: BTreeMap<u32, StoredPack>,
    #[serde(default)]
    pub(crate) copies: Vec<TrackedBackup>,
    /// When the encryption keys last changed. An earlier decryption test does not cover these keys.
    #[serde(default)]
    pub(crate) key_since: Option<Timestamp>,
    #[serde(default)]
    pub(crate) checked: ScrubTimes,
    /// When objects of this node's other lineages were last scrubbed, by name.
    #[serde(default)]
    pub(crate) left_behind: BTreeMap<String, Timestamp>,
    /// The newest backup of another server with the same names, if it uploaded within the last day.
    #[serde(default)]
    pub(crate) other_server: Option<String>,
    #[serde(default)]
    pub(crate) early_rule: Option<PrematureExpiryRule>,
    /// The highest pack number ever used. Reusing a number would point old entries to wrong pages.
    newest_pack: u32,
    /// The unit entries of the last upload, by the file's role in a backup.
    pub(crate) files: BTreeMap<String, UnitsFile>,
    /// The unit entries of an unfinished upload, so that it can resume.
    pub(crate) begun: BTreeMap<String, UnitsFile>,
    /// The manifest being written. If it exists in the store, this node wrote it.
    pub(crate) writing: Option<PendingManifest>,
    pub(crate) last: Option<LastUpload>,
    /// The incarnation of the last upload, as recorded in its metadata.
    #[serde(rename = "life", default)]
    pub(crate) incarnation: Option<String>,
    /// The last upload from this disk. Unlike `last`, it carries over to a new lineage.
    #[serde(default)]
    pub(crate) labeled: Option<LabeledUpload>,
    /// The names of the API server's encryption keys that the last upload contains.
    #[serde(default)]
    pub(crate) encryption_keys: Vec<String>,
    /// The public signing key. Readers expect a lineage's changes and manifests to share one.
    #[serde(default)]
    pub(crate) signer: Option<String>,
}

impl UploadState {
    /// Creates an empty state. The lineage is random unless one is given.
    pub(crate) fn new(
        cluster: u64,
        node: &str,
        recipients: &str,
        lineage: Option<UploadLineageId>,
    ) -> io::Result<Self> {
        let mut hash_key = [0; 32];
        fill_random(&mut hash_key)?;
        let lineage = lineage.map_or_else(random_id, |UploadLineageId(id)| Ok(id))?;
        Ok(UploadState {
            version: VERSION,
            cluster,
            node: node.into(),
            lineage,
            hash_key: hex(&hash_key),
            recipients: recipients.into(),
            ..UploadState::default()
        })
    }

    /// Returns `None` if the state is missing, corrupt or of another version.
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        let text = read_small(&dir.join(FILE), MAX_BYTES).ok()?;
        // The last line is the hash of the text before it.
        let text = std::str::from_utf8(&text).ok()?;
        let (json, hash) = text.trim_end().rsplit_once('\n')?;
        if hash != blake3::hash(json.as_bytes()).to_hex().as_str() {
            return None;
        }
        let state: UploadState = serde_json::from_str(json).ok()?;
        (state.version == VERSION).then_some(state)
    }

    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        let json = serde_json::to_string(self).map_err(io::Error::other)?;
        let hash = blake3::hash(json.as_bytes()).to_hex();
        durable_file::replace(&dir.join(FILE), format!("{json}\n{hash}\n").as_bytes())
    }

    pub(crate) fn lineage(&self) -> UploadLineage {
        UploadLineage::new(self.cluster, &self.node, UploadLineageId(self.lineage))
    }

    pub(crate) fn belongs_to(&self, cluster: u64, node: &str, recipients: &str) -> bool {
        self.cluster == cluster && self.node == node && self.recipients == recipients
    }

    pub(crate) fn has_signer(&self, signer: &str) -> bool {
        self.signer.as_deref().is_none_or(|own| own == signer)
    }

    pub(crate) fn hash_key(&self) -> Option<UnitHashKey> {
        crate::format::from_hex(&self.hash_key).map(UnitHashKey)
    }

    pub(crate) fn hash_key_hex(&self) -> &str {
        &self.hash_key
    }

    /// Returns the next pack number, starting at 1.
    pub(crate) fn next_pack(&self) -> u32 {
        self.newest_pack.saturating_add(1)
    }

    pub(crate) fn add_pack(&mut self, number: u32, pack: StoredPack) {
        self.newest_pack = self.newest_pack.max(number);
        self.packs.insert(number, pack);
    }

    /// Returns the upload that the next one descends from, even if an older version made it.
    pub(crate) fn ancestor(&self) -> Option<LabeledUpload> {
        self.labeled.clone().or_else(|| {
            let last = self.last.as_ref()?;
            Some(LabeledUpload {
                manifest: OffsiteObjectKey::parse_relative(&last.manifest)?,
                label: LineageLabel {
                    began: self.incarnation.as_deref().and_then(parse_backup_time),
                    revision: last.revision,
                    ..LineageLabel::default()
                },
            })
        })
    }

    /// Returns the last upload of this lineage, unless it is known to be lost.
    pub(crate) fn last_intact(&self) -> Option<LabeledUpload> {
        let last = self.last.as_ref()?;
        let is_lost = |copy: &TrackedBackup| copy.manifest == last.manifest && copy.lost.is_some();
        self.ancestor().filter(|_| !self.copies.iter().any(is_lost))
    }

    /// Records that a manifest was written.
    pub(crate) fn commit_upload(&mut self, written: PendingManifest) {
        if !written.packs.is_empty() {
            self.copies.push(TrackedBackup {
                manifest: written.copy.manifest.clone(),
                packs: written.packs,
                lost: None,
                object: written.object,
                read: None,
            });
        }
        self.labeled = written.labeled;
        self.last = Some(written.copy);
        self.marks = written.marks;
        self.files = std::mem::take(&mut self.begun);
    }

    /// Returns the pack references of all backups, including `next`.
    pub(crate) fn to_pack_references(&self, next: &PendingManifest) -> PackReferences {
        let all = self.packs.iter().chain(&self.lost);
        let packs = all.map(|(number, pack)| {
            let needed = ReferencedPack {
                key: pack.key.clone(),
                bytes: pack.bytes,
                seen_at: pack.seen_at,
                sha256: Some(truncate_sha256(&pack.sha256)),
                loss: pack.found.map(|(loss, _)| loss),
                is_whole: pack.is_mark_wrong,
            };
            (*number, needed)
        });
        let tracked = self.copies.iter();
        let tracked = tracked.map(|tracked| BackupPackRanges {
            manifest: tracked.manifest.clone(),
            packs: tracked.packs.clone(),
            bytes: tracked.object.as_ref().map(|object| object.bytes),
            sha256: tracked
                .object
                .as_ref()
                .map(|object| truncate_sha256(&object.sha256)),
            is_damaged: tracked.is_manifest_corrupt(),
        });
        let next = BackupPackRanges {
            manifest: next.copy.manifest.clone(),
            packs: next.packs.clone(),
            // A failed attempt may leave these references behind, and the next attempt's manifest
            // can have another size.
            bytes: None,
            sha256: None,
            is_damaged: false,
        };
        PackReferences::new(self.checked.read_at, packs.collect(), tracked.chain([next]))
    }

    /// Returns the packs that a new manifest may reference: they must last at least as long and be
    /// locked at least as strictly.
    pub(crate) fn reusable_packs(
        &self,
        expires: Timestamp,
        lock: ObjectLockMode,
        keep: OffsiteRetention,
    ) -> HashSet<u32> {
        let is_reusable =
            |pack: &StoredPack| pack.lock >= lock && pack.retained_until(keep) >= Some(expires);
        let packs = self.packs.iter().filter(|(_, pack)| is_reusable(pack));
        packs.map(|(number, _)| *number).collect()
    }

    /// Makes the first upload under a new lock mode use the longest class. Otherwise no backup
    /// would be locked for more than a few days until the next month.
    pub(crate) fn begin_lock(&mut self, lock: ObjectLockMode) {
        let mut sent = self.packs.values().chain(self.lost.values());
        if lock > ObjectLockMode::None && sent.all(|pack| pack.lock < lock) {
            self.marks = FilledRetentionPeriods::default();
        }
    }

    /// Deletes the unit files of earlier uploads.
    pub(crate) fn remove_stale_unit_files(&self, dir: &Path) -> io::Result<()> {
        let used: Vec<_> = [&self.files, &self.begun]
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(|file| file.file.as_str())
            .collect();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.starts_with(UNITS_PREFIX) && !used.contains(&name.as_ref()) {
                durable_file::remove_file(&entry.path())?;
            }
        }
        Ok(())
    }
}

pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    use ring::rand::{SecureRandom, SystemRandom};
    SystemRandom::new()
        .fill(bytes)
        .map_err(|_| io::Error::other("cannot get random numbers from the kernel"))
}

pub(crate) fn random_id() -> io::Result<u64> {
    let mut bytes = [0; 8];
    fill_random(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// The hash and location of a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnitEntry {
    pub(crate) hash: UnitHash,
    pub(crate) pack: u32,
    pub(crate) offset: u32,
}

impl UnitEntry {
    pub(crate) const UNUSED: UnitEntry = UnitEntry {
        hash: UNUSED,
        pack: 0,
        offset: 0,
    };

    fn parse(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let (hash, rest) = bytes.split_first_chunk().unwrap_or((&UNUSED, &[]));
        let (pack, offset) = rest.split_first_chunk().unwrap_or((&[0; 4], &[]));
        let offset = offset.first_chunk().unwrap_or(&[0; 4]);
        UnitEntry {
            hash: *hash,
            pack: u32::from_le_bytes(*pack),
            offset: u32::from_le_bytes(*offset),
        }
    }
}

/// Reads the unit entries of the unfinished and the last upload in step.
pub(crate) struct UnitEntryReader([Option<io::Take<BufReader<RegularFile>>>; 2]);

impl UnitEntryReader {
    /// Opens the entries for the file with this role, skipping corrupt unit files.
    pub(crate) fn open(state: &UploadState, dir: &Path, role: &str) -> Self {
        let files = [&state.begun, &state.files];
        UnitEntryReader(files.map(|files| files.get(role).and_then(|file| open(dir, file))))
    }

    /// Returns the entries of the next unit.
    pub(crate) fn next(&mut self) -> [Option<UnitEntry>; 2] {
        self.0.each_mut().map(|reader| {
            let mut bytes = [0; ENTRY_BYTES];
            let read = reader.as_mut().map(|file| file.read_exact(&mut bytes));
            if !matches!(read, Some(Ok(()))) {
                *reader = None;
                return None;
            }
            Some(UnitEntry::parse(&bytes))
        })
    }
}

fn open(dir: &Path, file: &UnitsFile) -> Option<io::Take<BufReader<RegularFile>>> {
    let bytes = file.units * ENTRY_BYTES as u64;
    let reader = || {
        let file = RegularFile::open(&dir.join(&file.file)).ok()?;
        Some(BufReader::with_capacity(BUFFER_BYTES, file).take(bytes))
    };
    // A corrupt entry would put the wrong page into a backup.
    let mut hasher = blake3::Hasher::new();
    let read = io::copy(&mut reader()?, &mut hasher).ok()?;
    let is_intact = read == bytes && hasher.finalize().to_hex().as_str() == file.blake3;
    is_intact.then(reader).flatten()
}

pub(crate) struct UnitEntryWriter {
    file: File,
    name: String,
    buffer: Vec<u8>,
    hasher: blake3::Hasher,
    units: u64,
}

impl UnitEntryWriter {
    pub(crate) fn new(dir: &Path) -> io::Result<Self> {
        let name = format!("{UNITS_PREFIX}{:016x}", random_id()?);
        Ok(UnitEntryWriter {
            file: durable_file::create(&dir.join(&name))?,
            name,
            buffer: Vec::with_capacity(BUFFER_BYTES + ENTRY_BYTES),
            hasher: blake3::Hasher::new(),
            units: 0,
        })
    }

    pub(crate) fn add(&mut self, entry: UnitEntry) -> io::Result<()> {
        self.buffer.extend(entry.hash);
        self.buffer.extend(entry.pack.to_le_bytes());
        self.buffer.extend(entry.offset.to_le_bytes());
        self.units += 1;
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.hasher.update(&self.buffer);
        durable_file::append(&mut self.file, &self.buffer)?;
        self.buffer.clear();
        Ok(())
    }

    /// Syncs the entries written so far.
    pub(crate) fn save(&mut self) -> io::Result<UnitsFile> {
        self.flush()?;
        durable_file::sync_data(&self.file)?;
        Ok(UnitsFile {
            file: self.name.clone(),
            units: self.units,
            blake3: self.hasher.finalize().to_hex().to_string(),
        })
    }
}

pub(crate) fn unit_count(bytes: u64) -> u64 {
    bytes.div_ceil(UNIT_BYTES as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u8) -> UnitEntry {
        UnitEntry {
            hash: [number; 16],
            pack: number.into(),
            offset: 7,
        }
    }

    #[test]
    fn unit_entries_round_trip_unless_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = UploadState::new(1, "node-1", "", None).unwrap();
        let mut noting = UnitEntryWriter::new(dir.path()).unwrap();
        for number in 1..=100 {
            noting.add(entry(number)).unwrap();
        }
        let file = noting.save().unwrap();
        // After a crash, more may have been written than was saved.
        noting.add(entry(101)).unwrap();
        noting.flush().unwrap();
        state.files.insert("snapshot".into(), file.clone());
        state.write(dir.path()).unwrap();
        let state = UploadState::read(dir.path()).unwrap();
        let reader = |role| {
            let mut reader = UnitEntryReader::open(&state, dir.path(), role);
            let all = std::iter::from_fn(|| reader.next().into_iter().flatten().next());
            all.collect::<Vec<_>>()
        };
        assert_eq!(reader("snapshot"), (1..=100).map(entry).collect::<Vec<_>>());
        assert_eq!(reader("archive"), []);
        let path = dir.path().join(&file.file);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[50] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(reader("snapshot"), []);
        state.remove_stale_unit_files(dir.path()).unwrap();
        assert!(path.exists());
        UploadState::new(1, "node-1", "", None)
            .unwrap()
            .remove_stale_unit_files(dir.path())
            .unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn corrupt_state_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        UploadState::new(1, "node-1", "", None)
            .unwrap()
            .write(dir.path())
            .unwrap();
        let path = dir.path().join(FILE);
        let full = std::fs::read(&path).unwrap();
        for at in 0..full.len() - 1 {
            let mut changed = full.clone();
            changed[at] ^= 1;
            std::fs::write(&path, changed).unwrap();
            assert_eq!(UploadState::read(dir.path()), None, "byte {at}");
        }
    }

    #[test]
    fn pack_is_reused_only_if_it_outlives_the_manifest() {
        let mut state = UploadState::new(1, "node-1", "", None).unwrap();
        let expires: Timestamp = "2027-01-02T15:04:05Z".parse().unwrap();
        let key = OffsiteObjectKey {
            class: crate::format::RetentionClass::Hour,
            lineage: state.lineage(),
            expires,
            kind: crate::format::OffsiteObjectKind::Pack { id: 1 },
            encrypted: true,
        };
        let pack = StoredPack {
            key: key.relative_name(),
            bytes: 1,
            sha256: String::new(),
            units: 1,
            ..StoredPack::default()
        };
        state.add_pack(3, pack);
        assert_eq!(state.next_pack(), 4);
        assert_eq!(
            state.reusable_packs(expires, ObjectLockMode::None, OffsiteRetention::default()),
            HashSet::from([3])
        );
        assert_eq!(
            state.reusable_packs(
                expires,
                ObjectLockMode::Governance,
                OffsiteRetention::default()
            ),
            HashSet::new()
        );
        let later = expires + jiff::SignedDuration::from_secs(1);
        assert_eq!(
            state.reusable_packs(later, ObjectLockMode::None, OffsiteRetention::default()),
            HashSet::new()
        );
        state.packs.clear();
        assert_eq!(state.next_pack(), 4);
    }
}

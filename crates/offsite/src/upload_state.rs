//! What a node remembers of its copies in one place: for each unit of the last copy, its hash and the pack that has it.
//!
//! If it is lost or damaged, the node begins a new lineage with a whole copy: that costs transfer, and never a wrong copy.

use crate::format::Loss;
use crate::format::{
    Holder, Keep, Key, Kind, LineageId, Marks, NeededPack, Needs, NeedsOfCopy, UNIT_BYTES,
    short_sum,
};
use crate::lifecycle::EarlyRule;
use crate::pack_state::StoredPack;
use crate::store::Lock;
use disk::durable_file;
use disk::regular_file::{LocalFile, read_small};
use jiff::Timestamp;
use repository::directory::time_of_name;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use text::hex::hex;

const FILE: &str = "state.json";
const VERSION: u32 = 1;
const MAX_BYTES: u64 = 64 << 20;
const UNITS_PREFIX: &str = "units-";

const HASH_BYTES: usize = 16;
const ENTRY_BYTES: usize = HASH_BYTES + 4 + 4;
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) type Hash = [u8; HASH_BYTES];
/// The hash of a unit that is not stored, because nothing uses it.
pub(crate) const UNUSED: Hash = [0; HASH_BYTES];

/// The key with which a lineage hashes units. Who can write into etcd must not find two pages with the same hash.
#[derive(Clone, Copy)]
pub(crate) struct HashKey(pub(crate) [u8; 32]);

impl HashKey {
    pub(crate) fn hash(&self, unit: &[u8]) -> Hash {
        let whole = blake3::keyed_hash(&self.0, unit);
        let mut hash = UNUSED;
        for (to, from) in hash.iter_mut().zip(whole.as_bytes()) {
            *to = *from;
        }
        hash
    }
}

/// A file with an entry for each unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnitsFile {
    file: String,
    units: u64,
    blake3: String,
}

/// The last copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCopy {
    /// The name of the backup.
    pub backup: String,
    pub revision: i64,
    pub copied_at: Timestamp,
    /// The name of the manifest, from the class on.
    pub manifest: String,
}

/// What is true when a manifest exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Writing {
    pub(crate) copy: LastCopy,
    pub(crate) marks: Marks,
    /// The rows of numbers of the packs that it needs. An older program does not note them.
    #[serde(default)]
    pub(crate) packs: Vec<(u32, u32)>,
    #[serde(default)]
    pub(crate) object: Option<Sent>,
}

/// A manifest, as it was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sent {
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

/// A copy that still stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Made {
    /// The name of its manifest, from the class on.
    pub(crate) manifest: String,
    /// The rows of numbers of the packs that it needs.
    pub(crate) packs: Vec<(u32, u32)>,
    /// Why it cannot come back, and since when that is known.
    pub(crate) lost: Option<(Loss, Timestamp)>,
    /// An older program does not note it.
    #[serde(default)]
    pub(crate) object: Option<Sent>,
    /// When its manifest was read back, and whether it was damaged then.
    #[serde(default)]
    pub(crate) read: Option<(Timestamp, bool)>,
}

impl Made {
    pub(crate) fn backed_up_at(&self) -> Option<Timestamp> {
        match Key::parse_short(&self.manifest)?.kind {
            Kind::Manifest { backup, .. } => time_of_name(&backup),
            Kind::Pack { .. } => None,
        }
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.read.is_some_and(|(_, is_damaged)| is_damaged)
    }
}

/// When a node has last looked at its copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checked {
    /// When names and sizes were compared.
    pub(crate) listed_at: Option<Timestamp>,
    /// When it wanted to read some data back.
    pub(crate) turn_at: Option<Timestamp>,
    /// When it could.
    pub(crate) read_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    version: u32,
    cluster: u64,
    node: String,
    lineage: u64,
    hash_key: String,
    /// For whom it is encrypted. Others get a new lineage, with a whole copy.
    pub(crate) recipients: String,
    pub(crate) marks: Marks,
    pub(crate) packs: BTreeMap<u32, StoredPack>,
    /// Those that cannot be used any more. Older programs do not know them, and so do not use them either.
    #[serde(default)]
    pub(crate) lost: BTreeMap<u32, StoredPack>,
    #[serde(default)]
    pub(crate) copies: Vec<Made>,
    /// Since when copies are for other keys than before. What proved an earlier key says nothing about these.
    #[serde(default)]
    pub(crate) key_since: Option<Timestamp>,
    #[serde(default)]
    pub(crate) checked: Checked,
    /// When objects of other lineages of this node were read back, by their names.
    #[serde(default)]
    pub(crate) left_behind: BTreeMap<String, Timestamp>,
    /// The newest copy of another server that has the same names, if there was one on the last day.
    #[serde(default)]
    pub(crate) other_server: Option<String>,
    #[serde(default)]
    pub(crate) early_rule: Option<EarlyRule>,
    /// The highest number that a pack ever had. A number that is used again would give old entries another page.
    newest_pack: u32,
    /// By the role of the file in a backup.
    pub(crate) files: BTreeMap<String, UnitsFile>,
    /// The same of a copy that has not ended: what it has sent is not sent again.
    pub(crate) begun: BTreeMap<String, UnitsFile>,
    /// The manifest that is being written. If it exists, it is ours.
    pub(crate) writing: Option<Writing>,
    pub(crate) last: Option<LastCopy>,
    /// The life of the cluster that the last copy is of, as its record names it.
    #[serde(default)]
    pub(crate) life: Option<String>,
}

impl State {
    /// A new one, with a random lineage if it gets none.
    pub(crate) fn new(
        cluster: u64,
        node: &str,
        recipients: &str,
        lineage: Option<LineageId>,
    ) -> io::Result<Self> {
        let mut hash_key = [0; 32];
        fill_random(&mut hash_key)?;
        let LineageId(lineage) = match lineage {
            Some(lineage) => lineage,
            None => LineageId(random_id()?),
        };
        Ok(State {
            version: VERSION,
            cluster,
            node: node.into(),
            lineage,
            hash_key: hex(&hash_key),
            recipients: recipients.into(),
            marks: Marks::default(),
            packs: BTreeMap::new(),
            lost: BTreeMap::new(),
            copies: Vec::new(),
            key_since: None,
            checked: Checked::default(),
            left_behind: BTreeMap::new(),
            other_server: None,
            early_rule: None,
            newest_pack: 0,
            files: BTreeMap::new(),
            begun: BTreeMap::new(),
            writing: None,
            last: None,
            life: None,
        })
    }

    /// Reads it. `None` if there is none, or if it cannot be used.
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        let text = read_small(&dir.join(FILE), MAX_BYTES).ok()?;
        // The last line is the hash of the text before it.
        let text = std::str::from_utf8(&text).ok()?;
        let (json, hash) = text.trim_end().rsplit_once('\n')?;
        if hash != blake3::hash(json.as_bytes()).to_hex().as_str() {
            return None;
        }
        let state: State = serde_json::from_str(json).ok()?;
        (state.version == VERSION).then_some(state)
    }

    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        let json = serde_json::to_string(self).map_err(io::Error::other)?;
        let hash = blake3::hash(json.as_bytes()).to_hex();
        durable_file::replace(&dir.join(FILE), format!("{json}\n{hash}\n").as_bytes())
    }

    pub(crate) fn holder(&self) -> Holder {
        Holder::of(self.cluster, &self.node, LineageId(self.lineage))
    }

    pub(crate) fn is_of(&self, cluster: u64, node: &str, recipients: &str) -> bool {
        self.cluster == cluster && self.node == node && self.recipients == recipients
    }

    pub(crate) fn hash_key(&self) -> Option<HashKey> {
        crate::format::from_hex(&self.hash_key).map(HashKey)
    }

    pub(crate) fn hash_key_digits(&self) -> &str {
        &self.hash_key
    }

    /// The number of the next pack. Numbers begin with 1.
    pub(crate) fn next_pack(&self) -> u32 {
        self.newest_pack.saturating_add(1)
    }

    /// Notes a pack that is in the store.
    pub(crate) fn add_pack(&mut self, number: u32, pack: StoredPack) {
        self.newest_pack = self.newest_pack.max(number);
        self.packs.insert(number, pack);
    }

    /// Notes that a manifest exists.
    pub(crate) fn copied(&mut self, written: Writing) {
        if !written.packs.is_empty() {
            self.copies.push(Made {
                manifest: written.copy.manifest.clone(),
                packs: written.packs,
                lost: None,
                object: written.object,
                read: None,
            });
        }
        self.last = Some(written.copy);
        self.marks = written.marks;
        self.files = std::mem::take(&mut self.begun);
    }

    /// What all copies need, with one that is being written.
    pub(crate) fn needs(&self, next: &Writing) -> Needs {
        let all = self.packs.iter().chain(&self.lost);
        let packs = all.map(|(number, pack)| {
            let needed = NeededPack {
                key: pack.key.clone(),
                bytes: pack.bytes,
                seen_at: pack.seen_at,
                sha256: Some(short_sum(&pack.sha256)),
                loss: pack.found.map(|(loss, _)| loss),
                is_whole: pack.is_mark_wrong,
            };
            (*number, needed)
        });
        let made = self.copies.iter();
        let made = made.map(|made| NeedsOfCopy {
            manifest: made.manifest.clone(),
            packs: made.packs.clone(),
            bytes: made.object.as_ref().map(|object| object.bytes),
            sha256: made.object.as_ref().map(|object| short_sum(&object.sha256)),
            is_damaged: made.is_damaged(),
        });
        let next = NeedsOfCopy {
            manifest: next.copy.manifest.clone(),
            packs: next.packs.clone(),
            // A try that failed may have left this object, and the manifest of the next one can have another size.
            bytes: None,
            sha256: None,
            is_damaged: false,
        };
        Needs::new(self.checked.read_at, packs.collect(), made.chain([next]))
    }

    /// The packs to which a manifest of this time can refer. What it needs must be protected as well as it is.
    pub(crate) fn lasting(&self, expires: Timestamp, lock: Lock, keep: Keep) -> HashSet<u32> {
        let lasts =
            |pack: &StoredPack| pack.lock >= lock && pack.stays_until(keep) >= Some(expires);
        let packs = self.packs.iter().filter(|(_, pack)| lasts(pack));
        packs.map(|(number, _)| *number).collect()
    }

    /// A new lock begins with a copy that stays as long as any. Otherwise none would be locked for more than some days, until the next month.
    pub(crate) fn begin_lock(&mut self, lock: Lock) {
        let mut sent = self.packs.values().chain(self.lost.values());
        if lock > Lock::None && sent.all(|pack| pack.lock < lock) {
            self.marks = Marks::default();
        }
    }

    /// Removes the files of earlier copies.
    pub(crate) fn sweep(&self, dir: &Path) -> io::Result<()> {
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

/// Where a unit is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) hash: Hash,
    pub(crate) pack: u32,
    pub(crate) place: u32,
}

impl Entry {
    pub(crate) const UNUSED: Entry = Entry {
        hash: UNUSED,
        pack: 0,
        place: 0,
    };

    fn bytes(&self) -> [u8; ENTRY_BYTES] {
        let parts = [
            &self.hash[..],
            &self.pack.to_le_bytes(),
            &self.place.to_le_bytes(),
        ];
        let mut bytes = [0; ENTRY_BYTES];
        for (to, from) in bytes.iter_mut().zip(parts.into_iter().flatten()) {
            *to = *from;
        }
        bytes
    }

    fn parse(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let (hash, rest) = bytes.split_first_chunk().unwrap_or((&UNUSED, &[]));
        let (pack, place) = rest.split_first_chunk().unwrap_or((&[0; 4], &[]));
        let place = place.first_chunk().unwrap_or(&[0; 4]);
        Entry {
            hash: *hash,
            pack: u32::from_le_bytes(*pack),
            place: u32::from_le_bytes(*place),
        }
    }
}

/// Reads the entries of a file, one after another. Without entries, nothing is known.
pub(crate) struct Known([Option<io::Take<BufReader<LocalFile>>>; 2]);

impl Known {
    /// What the last copy and the one that was begun know of a file. A file that is damaged is left out.
    pub(crate) fn of(state: &State, dir: &Path, role: &str) -> Self {
        let files = [&state.begun, &state.files];
        Known(files.map(|files| files.get(role).and_then(|file| open(dir, file))))
    }

    /// The entries of the next unit.
    pub(crate) fn next(&mut self) -> [Option<Entry>; 2] {
        self.0.each_mut().map(|known| {
            let mut bytes = [0; ENTRY_BYTES];
            let read = known.as_mut().map(|file| file.read_exact(&mut bytes));
            if !matches!(read, Some(Ok(()))) {
                *known = None;
                return None;
            }
            Some(Entry::parse(&bytes))
        })
    }
}

fn open(dir: &Path, file: &UnitsFile) -> Option<io::Take<BufReader<LocalFile>>> {
    let bytes = file.units * ENTRY_BYTES as u64;
    let reader = || {
        let file = LocalFile::open(&dir.join(&file.file)).ok()?;
        Some(BufReader::with_capacity(BUFFER_BYTES, file).take(bytes))
    };
    // A changed entry would put another page into a copy.
    let mut hasher = blake3::Hasher::new();
    let read = io::copy(&mut reader()?, &mut hasher).ok()?;
    let is_whole = read == bytes && hasher.finalize().to_hex().as_str() == file.blake3;
    is_whole.then(reader).flatten()
}

/// Writes the entries of a file.
pub(crate) struct Noting {
    file: File,
    name: String,
    buffer: Vec<u8>,
    hasher: blake3::Hasher,
    units: u64,
}

impl Noting {
    pub(crate) fn new(dir: &Path) -> io::Result<Self> {
        let name = format!("{UNITS_PREFIX}{:016x}", random_id()?);
        Ok(Noting {
            file: durable_file::create(&PathBuf::from(dir).join(&name))?,
            name,
            buffer: Vec::with_capacity(BUFFER_BYTES + ENTRY_BYTES),
            hasher: blake3::Hasher::new(),
            units: 0,
        })
    }

    pub(crate) fn add(&mut self, entry: Entry) -> io::Result<()> {
        self.buffer.extend_from_slice(&entry.bytes());
        self.units += 1;
        match self.buffer.len() >= BUFFER_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.hasher.update(&self.buffer);
        durable_file::append(&mut self.file, &self.buffer)?;
        self.buffer.clear();
        Ok(())
    }

    /// Makes all entries so far durable.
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

/// The number of units of a file.
pub(crate) fn units_of(bytes: u64) -> u64 {
    bytes.div_ceil(UNIT_BYTES as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u8) -> Entry {
        Entry {
            hash: [number; 16],
            pack: number.into(),
            place: 7,
        }
    }

    #[test]
    fn what_was_noted_is_known_and_a_damaged_note_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = State::new(1, "node-1", "", None).unwrap();
        let mut noting = Noting::new(dir.path()).unwrap();
        for number in 1..=100 {
            noting.add(entry(number)).unwrap();
        }
        let file = noting.save().unwrap();
        // After a crash, more may have been written than was saved.
        noting.add(entry(101)).unwrap();
        noting.flush().unwrap();
        state.files.insert("snapshot".into(), file.clone());
        state.write(dir.path()).unwrap();
        let state = State::read(dir.path()).unwrap();
        let known = |role| {
            let mut known = Known::of(&state, dir.path(), role);
            let all = std::iter::from_fn(|| known.next().into_iter().flatten().next());
            all.collect::<Vec<_>>()
        };
        assert_eq!(known("snapshot"), (1..=100).map(entry).collect::<Vec<_>>());
        assert_eq!(known("archive"), []);
        let path = dir.path().join(&file.file);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[50] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(known("snapshot"), []);
        state.sweep(dir.path()).unwrap();
        assert!(path.exists());
        State::new(1, "node-1", "", None)
            .unwrap()
            .sweep(dir.path())
            .unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_state_with_a_changed_byte_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        State::new(1, "node-1", "", None)
            .unwrap()
            .write(dir.path())
            .unwrap();
        let path = dir.path().join(FILE);
        let whole = std::fs::read(&path).unwrap();
        for at in 0..whole.len() - 1 {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            std::fs::write(&path, changed).unwrap();
            assert_eq!(State::read(dir.path()), None, "byte {at}");
        }
    }

    #[test]
    fn a_pack_is_only_referred_to_by_what_it_outlives() {
        let mut state = State::new(1, "node-1", "", None).unwrap();
        let expires: Timestamp = "2027-01-02T15:04:05Z".parse().unwrap();
        let key = Key {
            class: crate::format::Class::Hour,
            holder: state.holder(),
            expires,
            kind: crate::format::Kind::Pack { id: 1 },
            encrypted: true,
        };
        let pack = StoredPack {
            key: key.short(),
            bytes: 1,
            sha256: String::new(),
            units: 1,
            ..StoredPack::default()
        };
        state.add_pack(3, pack);
        assert_eq!(state.next_pack(), 4);
        assert_eq!(
            state.lasting(expires, Lock::None, Keep::default()),
            HashSet::from([3])
        );
        assert_eq!(
            state.lasting(expires, Lock::Governance, Keep::default()),
            HashSet::new()
        );
        let later = expires + jiff::SignedDuration::from_secs(1);
        assert_eq!(
            state.lasting(later, Lock::None, Keep::default()),
            HashSet::new()
        );
        state.packs.clear();
        assert_eq!(state.next_pack(), 4);
    }
}

//! `cargo xtask soak torn` measures how many torn copies of a live database file `verify` detects.
//!
//! The file is read repeatedly while the member is under load. A slow copy sees each page as it was
//! when the copy reached it, so torn copies can be assembled offline from the recorded states. The
//! acknowledged writes determine what a copy must contain.

use crate::dice::Dice;
use anyhow::{Context, Result, bail, ensure};
use etcd_file::bolt::BoltFile;
use etcd_file::check::{CheckReport, DatabaseFileKind, check};
use etcd_file::finding::{Finding, Severity};
use etcd_file::mvcc::{KeyValue, RevisionKey};
use etcd_file::snapshot_trailer::TRAILER_BYTES;
use etcd_file::{ReadAt, ScratchStorage};
use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use test_support::etcd_binaries::{EtcdInstallation, VERSIONS, find};
use test_support::etcd_client::{BlockingEtcdClient, TxnOperation};
use test_support::etcd_server::TestEtcd;

const PAGE_BYTES: usize = 4096;
const WRITERS: u64 = 3;
const KEYS_OF_EACH: u64 = 700;
/// Most changes go to a few keys, as in a real cluster.
const BUSY_KEYS: u64 = 40;
/// The prefix of keys that are attached to leases.
const LEASED: &str = "/leased/";
/// A copy spans at most one Nth of the recording.
const LONGEST_PART: usize = 10;

/// The acknowledged changes by revision: each key with the number in its value, or `None` for a
/// deletion.
type Acknowledged = BTreeMap<i64, Vec<(Vec<u8>, Option<u64>)>>;

/// Writes until it is stopped.
fn write(endpoint: &str, writer: u64, stop: &AtomicBool) -> Acknowledged {
    let client = BlockingEtcdClient::connect(endpoint);
    let mut dice = Dice(writer);
    let mut exists = vec![false; KEYS_OF_EACH as usize];
    let mut acknowledged = Acknowledged::new();
    let mut number = 0u64;
    while !stop.load(Ordering::Relaxed) {
        let count = match dice.below(5) {
            0 => 1 + dice.below(4),
            _ => 1,
        };
        let mut changes = BTreeMap::new();
        for _ in 0..count {
            // Start by writing every key once.
            let place = match number {
                0..KEYS_OF_EACH => number,
                _ if dice.below(10) == 0 => dice.below(KEYS_OF_EACH),
                _ => dice.below(BUSY_KEYS),
            };
            number += 1;
            let Some(exists) = exists.get_mut(place as usize) else {
                continue;
            };
            let key = format!("/registry/{writer}/{place}").into_bytes();
            if changes.contains_key(&key) {
                continue;
            }
            let is_deletion = *exists && dice.below(12) == 0;
            *exists = !is_deletion;
            changes.insert(key, (!is_deletion).then_some(number));
        }
        let revision = client.transact(changes.iter().map(|(key, number)| match number {
            Some(number) => {
                let value = value_of(*number, 8 * (10 + dice.below(100) as usize));
                TxnOperation::Put(key.clone(), value, 0)
            }
            None => TxnOperation::DeleteRange(key.clone(), Vec::new()),
        }));
        acknowledged.insert(revision, changes.into_iter().collect());
    }
    acknowledged
}

fn value_of(number: u64, bytes: usize) -> Vec<u8> {
    number.to_le_bytes().repeat(bytes / 8)
}

/// The recorded states of the file, page by page.
#[derive(Default)]
struct Recording {
    /// Every page that was seen.
    pages: Vec<Vec<u8>>,
    /// The pages of each state, as indexes into `pages`.
    frames: Vec<Vec<u32>>,
}

impl Recording {
    fn add(&mut self, file: &[u8]) {
        let before = self.frames.last().cloned().unwrap_or_default();
        let mut frame = Vec::new();
        for (index, page) in file.chunks_exact(PAGE_BYTES).enumerate() {
            let known = before.get(index).copied();
            let is_same = known.and_then(|at| self.pages.get(at as usize));
            frame.push(match (known, is_same) {
                (Some(known), Some(bytes)) if bytes == page => known,
                _ => {
                    self.pages.push(page.to_vec());
                    self.pages.len() as u32 - 1
                }
            });
        }
        if frame != before {
            self.frames.push(frame);
        }
    }

    /// Assembles a copy that read page `index` in state `frame_at(index)`. Returns `None` if the
    /// copy matches a single state and so is not torn.
    fn copy(&self, copy: &mut Vec<u8>, frame_at: impl Fn(usize) -> usize) -> Option<()> {
        let mut places = Vec::new();
        while let Some(place) = self.frames.get(frame_at(places.len()))?.get(places.len()) {
            places.push(*place);
        }
        let (first, last) = (frame_at(0), frame_at(places.len()));
        let states = self.frames.get(first..=last)?;
        if states.iter().any(|frame| frame.starts_with(&places)) {
            return None;
        }
        copy.clear();
        for place in places {
            copy.extend_from_slice(self.pages.get(place as usize)?);
        }
        Some(())
    }

    /// Assembles a random copy, read either at a constant speed or with one pause.
    fn any_copy(&self, copy: &mut Vec<u8>, dice: &mut Dice) -> Option<()> {
        let count = self.frames.len();
        let took = 1 + dice.below((count / LONGEST_PART) as u64) as usize;
        let start = dice.below((count - took) as u64) as usize;
        let pages = self.frames.get(start)?.len();
        if dice.below(2) == 0 {
            return self.copy(copy, |index| start + (index * took / pages).min(took));
        }
        let pause = 2 + dice.below(pages as u64 - 2) as usize;
        self.copy(
            copy,
            |index| if index < pause { start } else { start + took },
        )
    }
}

/// Compacts, defragments and ends leases until it is stopped. Leased keys are not compared.
fn disturb(server: &TestEtcd, stop: &AtomicBool) {
    let client = server.client();
    for step in 1i64.. {
        std::thread::sleep(Duration::from_millis(500));
        if stop.load(Ordering::Relaxed) {
            return;
        }
        client.grant_lease(step, 60);
        let key = |number| format!("{LEASED}{number}").into_bytes();
        client.transact((0..3).map(|number| TxnOperation::Put(key(number), vec![1; 100], step)));
        if step % 2 == 0 {
            client.revoke_lease(step);
        }
        if step % 5 == 0 {
            client.compact((client.member_id_and_revision().1 - 300).max(1));
        }
        if step % 30 == 0 {
            client.defragment();
        }
    }
}

/// Takes snapshots until it is stopped, and returns their number. All checks must pass for each.
fn take_snapshots(server: &TestEtcd, stop: &AtomicBool) -> Result<u64> {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return Ok(number);
        }
        let path = server.snapshot("healthy.db", &[]);
        let mut file = std::fs::read(&path)?;
        std::fs::remove_file(path)?;
        file.truncate(file.len() - TRAILER_BYTES as usize);
        let checked = check_file(&file, DatabaseFileKind::Snapshot)?;
        let all = [&checked.structure, &checked.content, &checked.missing];
        if let Some(error) = all
            .iter()
            .find_map(|one| one.with_severity(Severity::Error).next())
        {
            bail!("a snapshot of a healthy member failed verification: {error}");
        }
    }
    Ok(0)
}

struct Recorded {
    file: Recording,
    acknowledged: Acknowledged,
    snapshots: u64,
}

/// Runs a member under load for `time`, and records its file.
fn record(binaries: &EtcdInstallation, time: Duration) -> Result<Recorded> {
    let server = TestEtcd::start(binaries);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (endpoint, stop) = (&server.endpoint, &stop);
                scope.spawn(move || write(endpoint, writer, stop))
            })
            .collect();
        let disturbing = scope.spawn(|| disturb(&server, &stop));
        let taking = scope.spawn(|| take_snapshots(&server, &stop));
        let mut file = Recording::default();
        let deadline = Instant::now() + time;
        while Instant::now() < deadline && !taking.is_finished() {
            file.add(&std::fs::read(server.db())?);
            std::thread::sleep(Duration::from_millis(5));
        }
        stop.store(true, Ordering::Relaxed);
        let mut acknowledged = Acknowledged::new();
        for writer in writers {
            acknowledged.extend(writer.join().ok().context("a writer failed")?);
        }
        disturbing.join().ok().context("a compaction failed")?;
        let snapshots = taking.join().ok().context("a snapshot failed")??;
        Ok(Recorded {
            file,
            acknowledged,
            snapshots,
        })
    })
}

/// Hashes a key and its value. The sum of these hashes identifies a database's contents.
fn digest(key: &[u8], revision: i64, number: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, revision, number).hash(&mut hasher);
    hasher.finish()
}

/// Returns the sum of all key digests after each revision.
fn expected(acknowledged: &Acknowledged) -> BTreeMap<i64, u64> {
    let mut keys: HashMap<&[u8], u64> = HashMap::new();
    let mut sum = 0u64;
    let mut all = BTreeMap::from([(1, 0)]);
    for (revision, changes) in acknowledged {
        for (key, number) in changes {
            let new = number.map_or(0, |number| digest(key, *revision, number));
            let old = keys.insert(key, new).unwrap_or_default();
            sum = sum.wrapping_sub(old).wrapping_add(new);
        }
        all.insert(*revision, sum);
    }
    all
}

/// Returns a file's newest revision and the sum of its key digests, or `None` for a corrupt value.
fn found(file: &dyn ReadAt) -> Result<Option<(i64, u64)>> {
    let bolt = BoltFile::open(file)?;
    let mut records = bolt.cursor(b"key")?.context("no key bucket")?;
    let mut keys: HashMap<Vec<u8>, u64> = HashMap::new();
    let mut revision = 1;
    while let Some(mut item) = records.next()? {
        let record = RevisionKey::parse(item.key)?;
        revision = record.revision.main;
        let content = KeyValue::decode(&mut item.value)?;
        let (mut key, mut value) = (Vec::new(), Vec::new());
        let (of_key, of_value) = (&content.key, &content.value);
        item.value
            .for_each_chunk(of_key.start, of_key.end, |piece| key.extend(piece))?;
        item.value
            .for_each_chunk(of_value.start, of_value.end, |piece| value.extend(piece))?;
        if key.starts_with(LEASED.as_bytes()) {
            continue;
        }
        if record.tombstone {
            keys.remove(&key);
            continue;
        }
        let Some(number) = value.first_chunk().copied().map(u64::from_le_bytes) else {
            return Ok(None);
        };
        if value != value_of(number, value.len()) {
            return Ok(None);
        }
        let digest = digest(&key, record.revision.main, number);
        keys.insert(key, digest);
    }
    let sum = keys.into_values().fold(0, u64::wrapping_add);
    Ok(Some((revision, sum)))
}

fn check_file(file: &dyn ReadAt, origin: DatabaseFileKind) -> Result<CheckReport> {
    let scratch = || -> std::io::Result<Box<dyn ScratchStorage>> { Ok(Box::new(Vec::<u8>::new())) };
    Ok(check(file, origin, &scratch, &mut |_| {
        ControlFlow::Continue(())
    })?)
}

/// Returns each check, in order, with whether the file passes it.
fn results(checked: &CheckReport) -> [(&'static str, bool); 4] {
    let mut errors = checked.structure.with_severity(Severity::Error);
    let is_first_key = |error: &Finding| {
        error
            .problem
            .contains("corresponding key in the parent page")
    };
    [
        ("all pages are intact", errors.all(is_first_key)),
        (
            "each page begins with its key in the parent page",
            checked.structure.errors() == 0,
        ),
        (
            "each record follows from the one before",
            checked.content.errors() == 0,
        ),
        ("no record is missing", checked.missing.errors() == 0),
    ]
}

/// Records a member of each version for `seconds`, and checks `copies` torn copies in total.
pub(crate) fn run(copies: u64, seconds: u64) -> Result<()> {
    let versions: Vec<_> = VERSIONS.into_iter().filter_map(find).collect();
    let mut dice = Dice(3);
    let (mut made, mut copy) = (0, Vec::new());
    // For each check: how many copies pass it and all earlier checks, and how many of those have
    // lost keys.
    let mut passed: BTreeMap<usize, (&str, u64, u64)> = BTreeMap::new();
    for (binaries, place) in versions.iter().zip(1..) {
        let recorded = record(binaries, Duration::from_secs(seconds))?;
        let file = &recorded.file;
        println!(
            "etcd {}: {} transactions in {seconds} s, {} states of the file, {} versions of its \
             pages; {} concurrent snapshots passed all checks",
            binaries.version,
            recorded.acknowledged.len(),
            file.frames.len(),
            file.pages.len(),
            recorded.snapshots,
        );
        ensure!(
            file.frames.len() > 2 * LONGEST_PART,
            "too few states were recorded"
        );
        let expected = expected(&recorded.acknowledged);
        while made < copies * place / versions.len() as u64 {
            if file.any_copy(&mut copy, &mut dice).is_none() {
                continue;
            }
            made += 1;
            if made.is_multiple_of(100) {
                eprint!("\r{made} of {copies} copies ");
            }
            let checked = check_file(&copy, DatabaseFileKind::Database)?;
            let results = results(&checked);
            if !results.first().is_some_and(|(_, passes)| *passes) {
                continue;
            }
            // Often the only pages that differ are no longer in use.
            let is_whole = found(&copy).ok().flatten().is_some_and(|(revision, sum)| {
                let wanted = expected.range(..=revision).next_back();
                wanted.is_some_and(|(_, wanted)| *wanted == sum)
            });
            for (index, (name, _)) in results
                .into_iter()
                .take_while(|(_, passes)| *passes)
                .enumerate()
            {
                let (_, all, with_loss) = passed.entry(index).or_insert((name, 0, 0));
                *all += 1;
                *with_loss += u64::from(!is_whole);
            }
        }
        eprintln!();
    }
    println!(
        "{made} torn copies. Number that pass each check and all previous checks, and how many of \
         those lost keys:"
    );
    for (name, all, with_loss) in passed.values() {
        println!("{all:>7} {with_loss:>7}  {name}");
    }
    Ok(())
}

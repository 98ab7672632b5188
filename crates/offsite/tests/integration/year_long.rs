//! Tests that off-site backups stay restorable through a simulated year of outages, wrong clocks,
//! rebuilt nodes and corruption.

use bytes::Bytes;
use disk::progress::NoopMonitor;
use jiff::{SignedDuration, Timestamp};
use offsite::catalog::backups::list_backups;
use offsite::catalog::filter::OffsiteFilter;
use offsite::catalog::restorability::{Restorability, check_restorability};
use offsite::download::backup::fetch;
use offsite::format::OffsiteRetention;
use offsite::prune::prune;
use offsite::signing::ManifestSigner;
use offsite::store::{PutOutcome, Store, StoreError, StoreSettings, StoreUrl, StoredObject};
use offsite::upload::backup::{UploadSettings, upload_backup};
use policy::metadata::BackupMetadata;
use repository::directory::{Repository, format_backup_name};
use repository::transfer::select_backup;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;

const HOURS: i64 = 365 * 24;
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// Two small backups of one node.
const CONTENTS: [&str; 2] = ["2026-12-20_153320", "2026-12-20_153321"];

/// A directory store with a simulated clock and simulated outages.
struct SimulatedClockStore {
    store: Box<dyn Store + Send>,
    now: Mutex<Timestamp>,
    written: Mutex<BTreeMap<String, Timestamp>>,
    is_away: AtomicBool,
}

impl SimulatedClockStore {
    fn now(&self) -> Timestamp {
        *self.now.lock().unwrap()
    }

    fn is_away(&self) -> bool {
        self.is_away.load(Ordering::Relaxed)
    }

    fn refused(&self, action: &'static str, name: &str) -> StoreError {
        StoreError::Refused {
            store: self.name(),
            action,
            name: name.into(),
            problem: "403".into(),
        }
    }
}

impl Store for SimulatedClockStore {
    fn name(&self) -> String {
        self.store.name()
    }

    fn list(&self, dir: &str) -> Result<Vec<StoredObject>, StoreError> {
        let mut found = self.store.list(dir)?;
        for object in &mut found {
            object.written_at = self.written.lock().unwrap().get(&object.name).copied();
        }
        Ok(found)
    }

    fn list_dirs(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        self.store.list_dirs(dir)
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<PutOutcome, StoreError> {
        if self.is_away() {
            return Err(self.refused("write", name));
        }
        let now = self.now();
        self.written.lock().unwrap().insert(name.into(), now);
        self.store.put(name, bytes)
    }

    fn overwrite(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.store.overwrite(name, bytes)
    }

    fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError> {
        self.store.get(name, max_bytes)
    }

    fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        self.store.size(name)
    }

    fn get_range(&self, name: &str, start: u64, bytes: u64) -> Result<Bytes, StoreError> {
        self.store.get_range(name, start, bytes)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        if self.is_away() {
            return Err(self.refused("delete", name));
        }
        self.store.remove(name)
    }

    fn clock(&self) -> Option<(Timestamp, Timestamp)> {
        Some((self.now(), self.now()))
    }
}

/// A deterministic pseudorandom number generator.
struct YearRng(u64);

impl YearRng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) as usize % limit
    }
}

struct Year {
    dir: TempDir,
    store: SimulatedClockStore,
    /// The time of each node's newest backup, so that backup names keep increasing.
    newest: BTreeMap<usize, Timestamp>,
    revision: i64,
}

impl Year {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a backup taken at the node's `clock` time, and returns the repository's path.
    fn back_up(&mut self, node: usize, clock: Timestamp) -> PathBuf {
        let second = SignedDuration::from_secs(1);
        let newest = self.newest.get(&node).map(|newest| *newest + second);
        let at = newest.map_or(clock, |newest| newest.max(clock));
        self.newest.insert(node, at);
        self.revision += 1;
        let content = CONTENTS[self.revision as usize % CONTENTS.len()];
        let released = "../lifeboat/tests/released/version-2";
        let released = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join(released)
            .join(content);
        let repository = self.path(&format!("backups-{node}"));
        let _ = std::fs::remove_dir_all(&repository);
        let (name, backup) = (
            format_backup_name(at),
            repository.join(format_backup_name(at)),
        );
        std::fs::create_dir_all(&backup).unwrap();
        let snapshot = format!("snapshot_{content}.db");
        std::fs::copy(
            released.join(&snapshot),
            backup.join(format!("snapshot_{name}.db")),
        )
        .unwrap();
        std::fs::copy(released.join("blocks.b3"), backup.join("blocks.b3")).unwrap();
        let record = std::fs::read(released.join("backup.json")).unwrap();
        let mut record = BackupMetadata::from_json(&record).unwrap();
        let sha256 = record.sha256.remove(&snapshot).unwrap();
        record.sha256.insert(format!("snapshot_{name}.db"), sha256);
        (record.started_at, record.finished_at) = (clock, clock);
        record.node = NODES[node].into();
        // Alternating the two contents makes the revision go backward, so record no incarnation.
        record.incarnation = None;
        std::fs::write(backup.join("backup.json"), record.to_json().unwrap()).unwrap();
        repository
    }

    fn copy(&mut self, node: usize, clock: Timestamp) -> bool {
        let repository = self.back_up(node, clock);
        let backup = select_backup(&Repository::open(&repository).unwrap(), None).unwrap();
        let states = self.path(&format!("states-{node}"));
        std::fs::create_dir_all(&states).unwrap();
        let settings = UploadSettings {
            // A year of encryption takes too long in a debug build, and changes nothing here.
            recipients: None,
            keep: OffsiteRetention::default(),
            signer: &ManifestSigner::load_or_create(&states).unwrap(),
            logbook: String::new(),
            withdrawn: Vec::new(),
            only_if_lost: false,
        };
        upload_backup(
            &backup,
            &self.store,
            &states,
            &settings,
            clock,
            &NoopMonitor,
        )
        .is_ok()
    }

    /// Deletes, truncates or corrupts a random object in the store.
    fn harm(&self, numbers: &mut YearRng) {
        let all = self.store.list("lifeboat1").unwrap();
        let object = &all[numbers.below(all.len())];
        let path = self.path("store").join(&object.name);
        let mut bytes = std::fs::read(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        let at = numbers.below(bytes.len().max(1));
        match (numbers.below(3), bytes.get_mut(at)) {
            (0, Some(byte)) => *byte ^= 1,
            (1, _) => bytes.truncate(at),
            _ => return,
        }
        std::fs::write(&path, bytes).unwrap();
    }
}

#[test]
#[ignore = "takes several minutes"]
fn every_month_is_restorable_after_a_year_of_faults() {
    let memory = Path::new("/dev/shm");
    let dir = if memory.is_dir() {
        TempDir::new_in(memory).unwrap()
    } else {
        TempDir::new().unwrap()
    };
    std::fs::create_dir(dir.path().join("store")).unwrap();
    let url: StoreUrl = format!("file://{}", dir.path().join("store").display())
        .parse()
        .unwrap();
    let start: Timestamp = "2027-01-01T00:10:00Z".parse().unwrap();
    let mut year = Year {
        store: SimulatedClockStore {
            store: url.open(&StoreSettings::default()).unwrap(),
            now: Mutex::new(start),
            written: Mutex::default(),
            is_away: AtomicBool::new(false),
        },
        dir,
        newest: BTreeMap::new(),
        revision: 0,
    };
    let mut numbers = YearRng(1);
    let (mut created, mut failed, mut harmed) = (0, 0, 0);
    for hour in 0..HOURS {
        let now = start + SignedDuration::from_hours(hour);
        *year.store.now.lock().unwrap() = now;
        // The store is unavailable for five hours each week.
        let is_away = hour % (7 * 24) < 5;
        year.store.is_away.store(is_away, Ordering::Relaxed);
        for node in 0..NODES.len() {
            // One node is off for a month, and one has a wrong clock for a day.
            if node == 2 && (3000..3720).contains(&hour) {
                continue;
            }
            let is_ahead = node == 1 && (2000..2024).contains(&hour);
            let ahead = SignedDuration::from_hours(if is_ahead { 400 * 24 } else { 0 });
            let minutes = SignedDuration::from_mins(node as i64);
            if year.copy(node, now + ahead + minutes) {
                created += 1;
            } else {
                failed += 1;
            }
        }
        if hour % 300 == 299 {
            year.harm(&mut numbers);
            harmed += 1;
        }
        if hour == 5000 {
            // All nodes are rebuilt under the same names.
            for node in 0..NODES.len() {
                std::fs::remove_dir_all(year.path(&format!("states-{node}"))).unwrap();
            }
            year.newest.clear();
        }
        if hour % 720 == 0 {
            println!("{now}: {created} copies");
        }
        if hour % 24 == 12 {
            prune(&year.store, &OffsiteFilter::default(), false, false).unwrap();
        }
    }
    let all = list_backups(&year.store, &OffsiteFilter::default()).unwrap();
    let known = check_restorability(&year.store, &all).unwrap();
    let now = year.store.now();
    let (mut lost, mut came) = (0, 0);
    let mut months = BTreeSet::new();
    for (copy, condition) in all.iter().zip(known) {
        if copy.key.expires < now || matches!(condition, Restorability::Lost(_)) {
            lost += 1;
            continue;
        }
        let to = TempDir::new_in(year.dir.path()).unwrap();
        let fetched = fetch(&year.store, copy, None, None, to.path(), None, &NoopMonitor);
        let (_, report) = fetched.unwrap_or_else(|error| panic!("{}: {error}", copy.key));
        assert!(report.ok, "{}", copy.key);
        came += 1;
        months.insert(copy.created.strftime("%Y-%m").to_string());
    }
    println!(
        "{created} uploads, {failed} failed, {harmed} objects corrupted or deleted; {came} of {} \
         backups are restorable, {lost} are expired or lost; months {months:?}",
        all.len()
    );
    assert!(came > 100);
    assert_eq!(months.len(), 12, "{months:?}");
}

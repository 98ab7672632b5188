//! Tests the checks that run while a snapshot of several packs is being downloaded.

use super::broken::FailingStoreWrapper;
use super::{BACKUPS, Node};
use disk::progress::{NoopMonitor, ProgressMonitor};
use offsite::catalog::backups::list_backups;
use offsite::catalog::filter::OffsiteFilter;
use offsite::download::backup::{fetch, load_manifest};
use offsite::download::error::FetchError;
use offsite::encryption::AgeIdentities;
use offsite::store::{Store, StoreSettings, StoreUrl};
use repository::verify::report::VerifyReport;
use ring::digest::{SHA256, digest};
use std::cell::Cell;
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};
use text::display::hex;

const MIB: usize = 1 << 20;
/// Two packs, and an end that is too short to be read back during the download.
const DATABASE_BYTES: usize = 6 * MIB + MIB / 2;

struct Uploaded {
    node: Node,
    database: Vec<u8>,
}

impl Uploaded {
    /// Uploads a backup whose database is modified by `edit` and padded with incompressible data.
    fn new(edit: impl FnOnce(&mut [u8])) -> Self {
        let node = Node::new();
        let backup = node.backup(BACKUPS[0]);
        let mut record = backup.record.clone();
        let mut database = fs::read(backup.snapshot()).unwrap();
        database.resize(DATABASE_BYTES, 0);
        let (pages, padding) = database.split_at_mut(record.snapshot.size_bytes as usize);
        edit(pages);
        blake3::Hasher::new().finalize_xof().fill(padding);
        let snapshot = [&database, digest(&SHA256, &database).as_ref()].concat();
        fs::write(backup.snapshot(), &snapshot).unwrap();
        record.snapshot.size_bytes = DATABASE_BYTES as u64;
        record.sha256 = [(snapshot_name(), hex(digest(&SHA256, &snapshot).as_ref()))].into();
        fs::write(backup.path("backup.json"), record.to_json().unwrap()).unwrap();
        fs::create_dir(node.path("store")).unwrap();
        let uploaded = Uploaded { node, database };
        uploaded.node.copy(BACKUPS[0], &*uploaded.store()).unwrap();
        uploaded
    }

    fn store(&self) -> Box<dyn Store + Send> {
        let url = format!("file://{}", self.node.path("store").display());
        let url: StoreUrl = url.parse().unwrap();
        url.open(&StoreSettings::default()).unwrap()
    }

    /// Downloads the backup. `fails` is called with the index of each pack before it is read.
    fn fetch(
        &self,
        to: &Path,
        monitor: &dyn ProgressMonitor,
        fails: impl Fn(usize) -> bool + Sync,
    ) -> Result<VerifyReport, FetchError> {
        let store = self.store();
        let copy = &list_backups(&*store, &OffsiteFilter::default()).unwrap()[0];
        let keys = AgeIdentities::read(&self.node.path("private")).unwrap();
        let manifest = load_manifest(&*store, &copy.key, Some(&keys), None).unwrap();
        let packs = manifest.head.packs;
        assert_eq!(packs.len(), 2);
        let store = FailingStoreWrapper::new(store, |what, name| {
            let pack = packs.iter().position(|pack| name.ends_with(&pack.key));
            what == "read" && pack.is_some_and(&fails)
        });
        Ok(fetch(&store, copy, Some(&keys), None, to, None, monitor)?.1)
    }

    /// Waits until the second pack is on the disk, and returns the staged snapshot.
    fn wait_for_second_pack(&self, to: &Path) -> PathBuf {
        let staging = fs::read_dir(to).unwrap().next().unwrap().unwrap();
        let path = staging.path().join(snapshot_name());
        let deadline = Instant::now() + Duration::from_secs(120);
        while fs::read(&path).unwrap()[5 * MIB..DATABASE_BYTES] != self.database[5 * MIB..] {
            assert!(Instant::now() < deadline, "the second pack never arrived");
            std::thread::sleep(Duration::from_millis(10));
        }
        File::open(&path).unwrap().sync_all().unwrap();
        path
    }
}

fn snapshot_name() -> String {
    format!("snapshot_{}.db", BACKUPS[0])
}

fn assert_empty(dir: &Path) {
    assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
}

#[test]
fn packs_that_arrive_out_of_order_yield_a_valid_snapshot() {
    let (uploaded, to) = (Uploaded::new(|_| {}), TempDir::new().unwrap());
    let report = uploaded.fetch(to.path(), &NoopMonitor, |pack| {
        if pack == 0 {
            uploaded.wait_for_second_pack(to.path());
        }
        false
    });
    let report = report.unwrap();
    assert!(report.ok, "{report:?}");
    let names: Vec<_> = report.checks.iter().map(|check| check.name).collect();
    assert_eq!(names, ["trailer", "files", "structure", "content"]);
    assert!(report.checks[0].detail.contains("all block hashes match"));
    let snapshot = fs::read(to.path().join(BACKUPS[0]).join(snapshot_name())).unwrap();
    let (database, trailer) = snapshot.split_at(DATABASE_BYTES);
    assert_eq!(digest(&SHA256, database).as_ref(), trailer);
}

#[test]
fn disk_corruption_hidden_by_the_page_cache_is_detected() {
    let uploaded = Uploaded::new(|_| {});
    for (format, disk_mib, offset) in [
        (FaultyDiskFormat::Ext4, 32, 5 * MIB),
        (FaultyDiskFormat::Ext4, 32, 6 * MIB),
        (FaultyDiskFormat::Xfs, 320, 5 * MIB),
        // On btrfs, nothing is read back until the download is complete.
        (FaultyDiskFormat::Btrfs, 128, 5 * MIB),
    ] {
        let Some(disk) = FaultyDisk::mount(format, disk_mib) else {
            continue;
        };
        let to = TempDir::new_in(disk.path()).unwrap();
        let report = uploaded.fetch(to.path(), &NoopMonitor, |pack| {
            if pack == 0 {
                let snapshot = uploaded.wait_for_second_pack(to.path());
                assert_eq!(disk.corrupt(&snapshot, offset / 4096, 1), 1);
            }
            false
        });
        let report = report.unwrap();
        let errors = report.checks[0].errors.join("\n");
        let is_located = errors.contains(&format!("offsets {offset} to"));
        assert!(!report.ok && is_located, "{format:?}: {report:?}");
        assert_empty(to.path());
    }
}

#[test]
fn corrupt_record_is_detected_although_all_hashes_match() {
    let uploaded = Uploaded::new(|pages| {
        for at in 1..pages.len() {
            if pages[at..].starts_with(b"value 3") {
                // The value's length now exceeds its record.
                pages[at - 1] = 0x7f;
            }
        }
    });
    let to = TempDir::new().unwrap();
    let report = uploaded.fetch(to.path(), &NoopMonitor, |_| false).unwrap();
    let content = report.checks.iter().find(|check| check.name == "content");
    assert_eq!((report.ok, content.unwrap().ok), (false, Some(false)));
    assert_empty(to.path());
}

#[test]
fn unreadable_pack_stops_the_checks_and_is_reported() {
    let (uploaded, to) = (Uploaded::new(|_| {}), TempDir::new().unwrap());
    for unreadable in [0, 1] {
        let fetched = uploaded.fetch(to.path(), &NoopMonitor, |pack| pack == unreadable);
        let error = fetched.unwrap_err();
        assert!(matches!(error, FetchError::Unreadable(_)), "{error}");
        assert_empty(to.path());
    }
}

#[test]
fn cancellation_in_any_step_leaves_nothing_behind() {
    struct CancelAt(&'static str, Cell<bool>);
    impl ProgressMonitor for CancelAt {
        fn step(&self, name: &'static str, _: u64) {
            self.1.set(self.1.get() || name == self.0);
        }
        fn advance(&self, _: u64) -> ControlFlow<()> {
            if self.1.get() {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        }
    }
    let (uploaded, to) = (Uploaded::new(|_| {}), TempDir::new().unwrap());
    for step in ["downloading", "structure"] {
        let fetched = uploaded.fetch(to.path(), &CancelAt(step, Cell::new(false)), |_| false);
        assert!(matches!(fetched, Err(FetchError::Interrupted)), "{step}");
        assert_empty(to.path());
    }
}

//! Tests that a received backup is verified against the disk, not the page cache.

use crate::transfer::incoming::IncomingBackup;
use crate::verify::report::VerifyReport;
use disk::durable_file;
use disk::progress::NoopMonitor;
use policy::metadata::BackupMetadata;
use std::path::Path;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

const NAME: &str = "2026-12-20_153320";

/// Stages a backup, corrupts `damaged` of its blocks on the disk, and verifies it.
fn verify_on_faulty_disk(disk: &FaultyDisk, damaged: usize) -> VerifyReport {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../lifeboat/tests/released");
    let read = |file: &str| std::fs::read(released.join("version-2").join(NAME).join(file));
    let record = BackupMetadata::from_json(&read("backup.json").unwrap()).unwrap();
    let incoming = IncomingBackup::begin(disk.path(), NAME, record).unwrap();
    for file in incoming.record.sha256.keys() {
        durable_file::write(&incoming.path(file).unwrap(), &read(file).unwrap()).unwrap();
    }
    incoming.write_metadata().unwrap();
    let snapshot = incoming.path(&format!("snapshot_{NAME}.db")).unwrap();
    assert_eq!(disk.corrupt(&snapshot, 0, damaged), damaged);
    incoming.verify_and_publish(&NoopMonitor).unwrap().1
}

#[test]
fn rejects_disk_corruption_hidden_by_page_cache() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 32) else {
        return;
    };
    let report = verify_on_faulty_disk(&disk, 1);
    assert!(!report.ok && !disk.path().join(NAME).exists());
    let errors = report.checks.iter().flat_map(|check| &check.errors);
    let errors: Vec<_> = errors.collect();
    assert!(format!("{errors:?}").contains("offsets 0 to"), "{errors:?}");
    assert!(verify_on_faulty_disk(&disk, 0).ok && disk.path().join(NAME).exists());
}

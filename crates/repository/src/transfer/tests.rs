//! Tests that a received backup is verified against the disk, not the page cache.

use crate::transfer::incoming::Arrived;
use crate::verify::report::Report;
use disk::durable_file;
use disk::progress::Silent;
use policy::metadata::Record;
use std::path::Path;
use test_support::faulty_disk::{FaultyDisk, Filesystem};

const NAME: &str = "2026-12-20_153320";

/// Stages a backup, corrupts `damaged` of its blocks on the disk, and verifies it.
fn prove_on(disk: &FaultyDisk, damaged: usize) -> Report {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../lifeboat/tests/released");
    let read = |file: &str| std::fs::read(released.join("version-2").join(NAME).join(file));
    let record = Record::from_json(&read("backup.json").unwrap()).unwrap();
    let arrived = Arrived::begin(disk.path(), NAME, record).unwrap();
    for file in arrived.record.sha256.keys() {
        durable_file::write(&arrived.path(file).unwrap(), &read(file).unwrap()).unwrap();
    }
    arrived.write_record().unwrap();
    let snapshot = arrived.path(&format!("snapshot_{NAME}.db")).unwrap();
    assert_eq!(disk.corrupt(&snapshot, 0, damaged), damaged);
    arrived.prove(&Silent).unwrap().1
}

#[test]
fn what_the_disk_has_damaged_is_refused_though_the_memory_has_it_right() {
    let Some(disk) = FaultyDisk::mount(Filesystem::Ext4, 32) else {
        return;
    };
    let report = prove_on(&disk, 1);
    assert!(!report.ok && !disk.path().join(NAME).exists());
    let errors = report.checks.iter().flat_map(|check| &check.errors);
    let errors: Vec<_> = errors.collect();
    assert!(format!("{errors:?}").contains("offsets 0 to"), "{errors:?}");
    assert!(prove_on(&disk, 0).ok && disk.path().join(NAME).exists());
}

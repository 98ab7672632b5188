//! Fuzzes the backup metadata parser: anything that parses must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use policy::metadata::BackupMetadata;

fuzz_target!(|data: &[u8]| {
    if let Ok(record) = serde_json::from_slice::<BackupMetadata>(data) {
        let written = serde_json::to_vec(&record).expect("metadata should serialize");
        let again: BackupMetadata = serde_json::from_slice(&written).expect("should round-trip");
        assert_eq!(record, again);
    }
    if let Ok(record) = BackupMetadata::from_json(data) {
        let text = record.to_json().expect("metadata should serialize");
        assert!(BackupMetadata::from_json(&text).is_ok());
    }
});

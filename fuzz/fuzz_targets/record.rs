//! Fuzzes the backup metadata parser: anything that parses must round-trip.
#![no_main]

use policy::metadata::Record;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(record) = serde_json::from_slice::<Record>(data) {
        let written = serde_json::to_vec(&record).expect("a record can be written");
        let again: Record = serde_json::from_slice(&written).expect("and read again");
        assert_eq!(record, again);
    }
    if let Ok(record) = Record::from_json(data) {
        let text = record.to_json().expect("a record can be written");
        assert!(Record::from_json(&text).is_ok());
    }
});

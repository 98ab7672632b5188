//! Tests that backup metadata written in every format version stays readable.

use policy::metadata::{BackupMetadata, VERSION};
use serde_json::Value;

const FIXTURES: [(&str, &str); 3] = [
    ("version-2", include_str!("../records/version-2.json")),
    ("version-1", include_str!("../records/version-1.json")),
    (
        "version-1-without-later-fields",
        include_str!("../records/version-1-without-later-fields.json"),
    ),
];

#[test]
fn every_metadata_version_has_a_fixture() {
    for version in 1..=VERSION {
        let prefix = format!("version-{version}");
        assert!(FIXTURES.iter().any(|(name, _)| name.starts_with(&prefix)));
    }
}

#[test]
fn old_metadata_round_trips() {
    for (name, text) in FIXTURES {
        let record = BackupMetadata::from_json(text.as_bytes()).unwrap();
        assert_eq!(record.snapshot.revision, 6670, "{name}");
        assert_eq!(record.members.len(), 3, "{name}");
        let is_later = name != "version-1-without-later-fields";
        assert_eq!(record.compared_at.is_some(), is_later);
        // A round trip loses nothing, and only adds fields that have a default.
        let was: Value = serde_json::from_str(text).unwrap();
        let mut is = serde_json::to_value(&record).unwrap();
        if !is_later {
            assert_eq!(
                is.as_object_mut().unwrap().remove("compared_at"),
                Some(Value::Null)
            );
        }
        assert_eq!(is, was, "{name}");
    }
}

#[test]
fn future_metadata_is_read_without_unknown_fields() {
    let (_, text) = FIXTURES[0];
    let mut record: Value = serde_json::from_str(text).unwrap();
    record["version"] = (VERSION + 1).into();
    record["colour"] = "green".into();
    record["snapshot"]["pages"] = 7.into();
    let read: BackupMetadata = serde_json::from_value(record).unwrap();
    assert_eq!(read.version, VERSION + 1);
    assert_eq!(read.snapshot.total_keys, 4994);
}

#[test]
fn metadata_with_a_flipped_bit_is_rejected() {
    let (_, text) = FIXTURES[0];
    let record = BackupMetadata::from_json(text.as_bytes()).unwrap();
    assert_eq!(record.to_json().unwrap(), text.as_bytes());
    for at in 0..text.len() {
        for bit in 0..8 {
            let mut flipped = text.as_bytes().to_vec();
            flipped[at] ^= 1 << bit;
            let read = BackupMetadata::from_json(&flipped);
            assert!(read.is_err(), "byte {at} bit {bit}");
        }
    }
}

//! Builds MVCC records and databases in etcd's format.

use crate::bolt_file::{BoltNode, BoltTree, values};
use std::collections::BTreeMap;

/// Encodes a revision as the key of a record.
pub fn revision(main: i64, sub: i64) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
}

/// The main revision in the key of a record.
pub fn main_revision(raw: &[u8]) -> i64 {
    i64::from_be_bytes(raw[..8].try_into().unwrap())
}

/// Encodes a revision as the key of a tombstone.
pub fn tombstone(main: i64, sub: i64) -> Vec<u8> {
    [revision(main, sub), b"t".to_vec()].concat()
}

fn varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Encodes the value of a record, omitting zero fields as protobuf does.
pub fn key_value(
    key: &[u8],
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    value: &[u8],
    lease: i64,
) -> Vec<u8> {
    let mut out = Vec::new();
    for (field, number, bytes) in [
        (1, 0, Some(key)),
        (2, create_revision, None),
        (3, mod_revision, None),
        (4, version, None),
        (5, 0, Some(value)),
        (6, lease, None),
    ] {
        match bytes {
            Some([]) => {}
            Some(bytes) => {
                varint(&mut out, field << 3 | 2);
                varint(&mut out, bytes.len() as u64);
                out.extend(bytes);
            }
            None if number == 0 => {}
            None => {
                varint(&mut out, field << 3);
                varint(&mut out, number as u64);
            }
        }
    }
    out
}

/// A small model of etcd's MVCC store, with one change per revision.
#[derive(Debug, Clone)]
pub struct MvccModel {
    /// The newest revision; an empty store is at 1.
    pub revision: i64,
    /// Bucket `key`.
    pub records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The revision up to which history is compacted.
    compacted: Option<i64>,
    alive: BTreeMap<Vec<u8>, (i64, i64)>,
}

impl Default for MvccModel {
    fn default() -> Self {
        MvccModel {
            revision: 1,
            records: BTreeMap::new(),
            compacted: None,
            alive: BTreeMap::new(),
        }
    }
}

impl MvccModel {
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.put_with_lease(key, value, 0);
    }

    /// Puts a value and attaches the key to a lease.
    pub fn put_with_lease(&mut self, key: &[u8], value: &[u8], lease: i64) {
        self.revision += 1;
        let (create, version) = self.alive.get(key).copied().unwrap_or((self.revision, 0));
        self.alive.insert(key.to_vec(), (create, version + 1));
        let record = key_value(key, create, self.revision, version + 1, value, lease);
        self.records.insert(revision(self.revision, 0), record);
    }

    pub fn delete(&mut self, key: &[u8]) {
        if self.alive.remove(key).is_some() {
            self.revision += 1;
            self.records
                .insert(tombstone(self.revision, 0), key_value(key, 0, 0, 0, b"", 0));
        }
    }

    /// Removes all records up to the revision, except the newest put of each live key.
    pub fn compact(&mut self, compact_revision: i64) {
        let key_of = |record: &[u8]| record[2..2 + usize::from(record[1])].to_vec();
        let mut newest = BTreeMap::new();
        for (raw, record) in &self.records {
            if main_revision(raw) <= compact_revision {
                newest.insert(key_of(record), raw.clone());
            }
        }
        self.records.retain(|raw, record| {
            let is_newest = newest.get(&key_of(record)) == Some(raw);
            main_revision(raw) > compact_revision || is_newest && raw.len() == 17
        });
        self.compacted = Some(compact_revision);
    }

    pub fn live_keys(&self) -> u64 {
        self.alive.len() as u64
    }

    /// Returns a complete database with these records.
    pub fn database(&self) -> BoltTree {
        let consistent_index = (self.revision as u64 + 3).to_be_bytes();
        let mut tree = BoltTree::new();
        for name in [
            "alarm",
            "authRoles",
            "authUsers",
            "lease",
            "members",
            "members_removed",
        ] {
            tree.insert(name.into(), values::<Vec<u8>, Vec<u8>>([]));
        }
        tree.insert(
            "auth".into(),
            values([("authRevision", 1u64.to_be_bytes())]),
        );
        tree.insert("cluster".into(), values([("clusterVersion", "3.5.0")]));
        tree.insert("key".into(), values(self.records.clone()));
        tree.insert(
            "meta".into(),
            values([("consistent_index", consistent_index)]),
        );
        if let Some(compacted) = self.compacted {
            for name in ["scheduledCompactRev", "finishedCompactRev"] {
                set(&mut tree, "meta", name, revision(compacted, 0));
            }
        }
        tree
    }
}

/// Adds or replaces one value of a bucket.
pub fn set(tree: &mut BoltTree, bucket: &str, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
    match tree
        .entry(bucket.into())
        .or_insert_with(|| BoltNode::Bucket(BoltTree::new()))
    {
        BoltNode::Bucket(bucket) => bucket.insert(key.into(), BoltNode::Value(value.into())),
        BoltNode::Value(_) => panic!("{bucket} is a value"),
    };
}

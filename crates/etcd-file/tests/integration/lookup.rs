//! Tests that individual keys can be looked up without reading the entire database.

use etcd_file::ReadAt;
use etcd_file::keyspace::{newest_values, values_at};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use test_support::bolt_file::{BoltFileOptions, write};
use test_support::etcd_content::MvccModel;

/// A file that counts the bytes read from it.
struct Counting {
    file: Vec<u8>,
    read_bytes: Cell<u64>,
}

impl ReadAt for Counting {
    fn size_bytes(&self) -> io::Result<u64> {
        self.file.size_bytes()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_bytes
            .set(self.read_bytes.get() + buf.len() as u64);
        self.file.read_exact_at(buf, offset)
    }
}

#[test]
fn lookup_by_revision_reads_few_pages() {
    let mut store = MvccModel::default();
    for number in 0..2000u32 {
        store.put(format!("key{}", number % 1000).as_bytes(), &[7; 1000]);
    }
    // Revision 2002.
    store.put(b"wanted", b"value");
    store.delete(b"key1");
    let file = Counting {
        file: write(&store.database(), &BoltFileOptions::default()),
        read_bytes: Cell::new(0),
    };
    let key = |name: &str| name.as_bytes().to_vec();
    let at = |name: &str, revision| {
        let keys = BTreeMap::from([(key(name), revision)]);
        values_at(&file, &keys, 2000).unwrap().remove(&key(name))
    };
    assert_eq!(at("wanted", 2002), Some(key("value")));
    assert!(
        file.read_bytes.get() < 200_000,
        "{} bytes of {}",
        file.read_bytes.get(),
        file.file.len()
    );
    assert_eq!(at("key5", 1007), Some(vec![7; 1000]));
    // Another key, a deletion, and a revision that does not exist.
    assert_eq!(at("wanted", 2001), None);
    assert_eq!(at("key1", 2003), None);
    assert_eq!(at("wanted", 9999), None);

    let wanted = BTreeSet::from(["wanted", "key1", "key2", "other"].map(key));
    let newest = newest_values(&file, &wanted, 2000).unwrap();
    let found: Vec<_> = newest.keys().cloned().collect();
    assert_eq!(found, ["key2", "wanted"].map(key));
    // A longer value is left out.
    let newest = newest_values(&file, &wanted, 500).unwrap();
    assert_eq!(newest.keys().cloned().collect::<Vec<_>>(), [key("wanted")]);
}

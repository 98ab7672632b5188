//! Tests that the unused pages of a database are found correctly and with few reads.

use etcd_file::ReadAt;
use etcd_file::bolt::{BoltFile, unused_blocks, unused_blocks_sequential};
use std::cell::Cell;
use test_support::bolt_file::{BoltFileOptions, BoltNode, values, write};
use test_support::etcd_content::MvccModel;

/// A file that counts how often it is read.
struct Counted(Vec<u8>, Cell<usize>);

impl ReadAt for Counted {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> std::io::Result<()> {
        self.1.set(self.1.get() + 1);
        self.0.read_exact_at(buf, offset)
    }

    fn size_bytes(&self) -> std::io::Result<u64> {
        Ok(self.0.len() as u64)
    }
}

#[test]
fn unused_pages_are_found_with_few_reads() {
    let mut store = MvccModel::default();
    for number in 0..2000usize {
        // Some values are longer than a single read.
        let bytes = if number % 500 == 7 {
            1_200_000
        } else {
            number * 4
        };
        store.put(&number.to_be_bytes(), &vec![2; bytes]);
    }
    for page_size in [1024, 4096, 65536] {
        let options = BoltFileOptions {
            page_size,
            max_elements: 30,
            unused_pages: 3,
            ..BoltFileOptions::default()
        };
        let file = Counted(write(&store.database(), &options), Cell::new(0));
        let bolt = BoltFile::open(&file).unwrap();
        file.1.set(0);
        let expected = unused_blocks(&bolt, 4096).unwrap();
        let page_by_page = file.1.replace(0);
        assert_eq!(unused_blocks_sequential(&bolt, 4096).unwrap(), expected);
        assert!(
            file.1.get() * 2 < page_by_page,
            "{:?} {page_by_page}",
            file.1
        );
    }
}

#[test]
fn nested_buckets_are_in_use_and_a_free_leaf_is_not() {
    for (big_endian, inline) in [(false, false), (false, true), (true, false)] {
        let large = || values((0..40u8).map(|key| ([key], vec![key; 900])));
        let inner = [("a", BoltNode::Value(vec![1])), ("b", large())];
        let inner = BoltNode::Bucket(inner.map(|(key, node)| (key.into(), node)).into());
        let tree = [("inner", inner), ("small", values([("k", "v")]))];
        let options = BoltFileOptions {
            big_endian,
            inline,
            max_elements: 6,
            unused_pages: 1,
            ..BoltFileOptions::default()
        };
        let mut file = write(&tree.map(|(key, node)| (key.into(), node)).into(), &options);
        // The last page is free, and looks like the first leaf.
        let last = file.len() - 4096;
        file.copy_within(2 * 4096..3 * 4096, last);
        let id = last as u64 / 4096;
        let id = if big_endian {
            id.to_be_bytes()
        } else {
            id.to_le_bytes()
        };
        file[last..last + 8].copy_from_slice(&id);
        let unused = unused_blocks_sequential(&BoltFile::open(&file).unwrap(), 4096).unwrap();
        let unused: Vec<_> = unused.iter().map(|one| (one.start, one.end)).collect();
        assert_eq!(unused, [(last as u64, file.len() as u64)]);
    }
}

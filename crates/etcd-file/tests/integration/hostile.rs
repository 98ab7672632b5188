//! Tests that malformed databases are reported with bounded work and never cause a panic.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::ptr_arg
)]

use etcd_file::ScratchStorage;
use etcd_file::bolt::BoltFile;
use etcd_file::check::{CheckReport, DatabaseFileKind, check};
use etcd_file::finding::Severity;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use test_support::bolt_file::{
    BoltFileOptions, BoltNode, BoltTree, fix_checksum, meta, values, write,
};
use test_support::etcd_content::{MvccModel, set};

fn scratch() -> std::io::Result<Box<dyn ScratchStorage>> {
    Ok(Box::new(Vec::<u8>::new()))
}

fn check_bytes(file: &Vec<u8>) -> CheckReport {
    let mut done = 0;
    let checked = check(file, DatabaseFileKind::Database, &scratch, &mut |bytes| {
        done += bytes;
        ControlFlow::Continue(())
    })
    .unwrap();
    assert!(
        done <= file.len() as u64,
        "more work than the file is large"
    );
    checked
}

fn structure_errors(file: &Vec<u8>) -> String {
    let checked = check_bytes(file);
    let told: Vec<_> = checked
        .structure
        .with_severity(Severity::Error)
        .map(ToString::to_string)
        .collect();
    assert_eq!(told.is_empty(), checked.summary.is_some());
    told.join("\n")
}

const PAGE: usize = 1024;

/// A database with three levels of pages, inline buckets and overflow.
fn sample() -> Vec<u8> {
    let mut store = MvccModel::default();
    for number in 0..60u32 {
        let key = format!("key-{:02}", number % 20);
        store.put(key.as_bytes(), &vec![b'v'; 30 + number as usize]);
    }
    store.put(b"big", &[b'b'; 5000]);
    let options = BoltFileOptions {
        page_size: PAGE,
        max_elements: 4,
        ..BoltFileOptions::default()
    };
    write(&store.database(), &options)
}

/// The pages of a sample that have this flag and more than one element.
fn pages_with(file: &[u8], flag: u8) -> Vec<usize> {
    (2..file.len() / PAGE)
        .filter(|page| {
            let at = page * PAGE;
            let id = u64::from_le_bytes(file[at..at + 8].try_into().unwrap());
            id == *page as u64 && file[at + 8] == flag && file[at + 10] > 1
        })
        .collect()
}

fn put(file: &mut [u8], at: usize, bytes: &[u8]) {
    file[at..at + bytes.len()].copy_from_slice(bytes);
}

#[test]
fn sample_is_intact() {
    let file = sample();
    assert_eq!(structure_errors(&file), "");
    assert!(pages_with(&file, 1).len() > 3 && pages_with(&file, 2).len() > 10);
}

#[test]
fn truncation_is_reported() {
    let file = sample();
    for len in (0..file.len()).step_by(61) {
        let told = structure_errors(&file[..len].to_vec());
        assert_ne!(told, "", "cut at {len}");
    }
    assert_eq!(structure_errors(&Vec::new()), "the file is empty");
    let cut = structure_errors(&file[..file.len() - 1].to_vec());
    assert!(cut.contains("the file is truncated"), "{cut}");
}

#[test]
fn invalid_meta_fields_are_reported() {
    let whole = sample();
    // magic, version, page size, root, free list, high-water mark; with and without a right checksum.
    for (offset, width) in [(16, 4), (20, 4), (24, 4), (32, 8), (48, 8), (56, 8)] {
        for value in [0u64, 1, 3, 1 << 20, u64::MAX - 1, u64::MAX] {
            for right_checksum in [false, true] {
                let mut file = whole.clone();
                for page_at in [0, PAGE] {
                    put(&mut file, page_at + offset, &value.to_le_bytes()[..width]);
                    if right_checksum {
                        fix_checksum(&mut file, page_at);
                    }
                }
                let told = structure_errors(&file);
                let unchanged = file == whole;
                // The sample has no free list to begin with. Page 3 exists, so a root of 3 is valid
                // in structure and wrong only in content.
                if !unchanged && (offset, value) != (32, 3) {
                    assert_ne!(told, "", "offset {offset}, value {value}, {right_checksum}");
                }
            }
        }
    }
}

#[test]
fn one_corrupt_meta_is_an_error_only_in_a_snapshot() {
    for page in [0, 1] {
        let mut file = sample();
        file[page * PAGE + 30] ^= 1;
        let checked = check_bytes(&file);
        assert_eq!(checked.structure.errors(), 0);
        let warning = checked
            .structure
            .with_severity(Severity::Warning)
            .next()
            .unwrap();
        let told = warning.to_string();
        assert!(told.starts_with(&format!("page {page}, ")), "{told}");
        assert!(told.contains("checksum"), "{told}");
        assert!(checked.summary.is_some());
        let strict = check(&file, DatabaseFileKind::Snapshot, &scratch, &mut |_| {
            ControlFlow::Continue(())
        });
        assert_eq!(strict.unwrap().structure.errors(), 1);
    }
}

#[test]
fn invalid_page_fields_are_reported_with_their_page() {
    let whole = sample();
    for flag in [1u8, 2] {
        for page in pages_with(&whole, flag) {
            let at = page * PAGE;
            // id, flags, count, overflow of the page; then flags or pos, pos or ksize, ksize, vsize of
            // its second element.
            for (offset, width) in [
                (0, 8),
                (8, 2),
                (10, 2),
                (12, 4),
                (32, 4),
                (36, 4),
                (40, 4),
                (44, 4),
            ] {
                for value in [u64::MAX, 1 << 30, 0xfff0] {
                    let mut file = whole.clone();
                    put(&mut file, at + offset, &value.to_le_bytes()[..width]);
                    let told = structure_errors(&file);
                    // 2^30 truncates to 0 in two bytes. An empty leaf page is valid, but a branch
                    // page without children is not.
                    let empty_leaf = flag == 2 && (offset, value) == (10, 1 << 30);
                    if !empty_leaf {
                        let named = format!("page {page}, ");
                        // An invalid child pointer is reported for the page that it points to.
                        let named = told.contains(&named) || flag == 1 && offset >= 40;
                        assert!(
                            named,
                            "page {page}, offset {offset}, value {value:#x}: {told:?}"
                        );
                    }
                }
            }
        }
    }
}

#[test]
fn cycles_and_shared_pages_are_reported() {
    let whole = sample();
    let branches = pages_with(&whole, 1);
    for page in &branches {
        for target in branches.iter().chain(&pages_with(&whole, 2)) {
            let mut file = whole.clone();
            // The child of the second element.
            put(&mut file, page * PAGE + 40, &(*target as u64).to_le_bytes());
            if file == whole {
                continue;
            }
            let told = structure_errors(&file);
            // A branch that skips a level loses keys but shares no page, so only the depth reveals
            // it.
            let uneven = check_bytes(&file)
                .structure
                .with_severity(Severity::Warning)
                .any(|finding| finding.problem.contains("at depth"));
            assert!(
                told.contains("more than once") || told.contains("is not greater") || uneven,
                "page {page} → {target}: {told:?}"
            );
        }
    }
}

#[test]
fn overflow_into_used_pages_is_reported() {
    let whole = sample();
    let leaf = pages_with(&whole, 2)[0];
    let mut file = whole.clone();
    put(&mut file, leaf * PAGE + 12, &1u32.to_le_bytes());
    let told = structure_errors(&file);
    assert!(
        told.contains("also used elsewhere") || told.contains("more than once"),
        "{told}"
    );
}

#[test]
fn unsorted_keys_are_reported_with_page_and_bucket() {
    let mut file = sample();
    // Zero the main revision in the second key of a leaf of bucket "key".
    let page = pages_with(&file, 2)
        .into_iter()
        .find(|page| {
            let at = page * PAGE + 32;
            u32::from_le_bytes(file[at + 8..at + 12].try_into().unwrap()) == 17
        })
        .unwrap();
    let element = page * PAGE + 32;
    let pos = u32::from_le_bytes(file[element + 4..element + 8].try_into().unwrap()) as usize;
    put(&mut file, element + pos, &[0; 8]);
    let told = structure_errors(&file);
    let named = format!(
        "page {page}, offset {}, bucket \"key\": element 1: ",
        element + pos
    );
    assert!(told.contains(&named), "{told}");
}

#[test]
fn overlapping_elements_are_rejected() {
    // A page of 4,000 elements that all claim the same value of 60,000 bytes: 240 MB of it to read.
    const SIZE: usize = 1 << 17;
    let options = BoltFileOptions {
        page_size: SIZE,
        inline: false,
        max_elements: 65_000,
        ..BoltFileOptions::default()
    };
    let records = values((0..4000u32).map(|number| (number.to_be_bytes(), [])));
    let mut file = write(&BoltTree::from([(b"key".to_vec(), records)]), &options);
    let page_at = 2 * SIZE;
    assert_eq!(file[page_at + 10..page_at + 12], 4000u16.to_le_bytes());
    for index in 0..4000 {
        put(
            &mut file,
            page_at + 16 + 16 * index + 12,
            &40_000u32.to_le_bytes(),
        );
    }
    let checked = check_bytes(&file);
    assert_eq!(checked.structure.errors(), 3999);
    assert_eq!(checked.structure.with_severity(Severity::Error).count(), 50);
}

#[test]
fn excessive_depth_is_reported() {
    let mut tree = values([("leaf", "value")]);
    for _ in 0..100 {
        tree = BoltNode::Bucket(BoltTree::from([(b"nested".to_vec(), tree)]));
    }
    let options = BoltFileOptions {
        page_size: PAGE,
        inline: false,
        ..BoltFileOptions::default()
    };
    let told = structure_errors(&write(&BoltTree::from([(b"top".to_vec(), tree)]), &options));
    assert!(told.contains("more than 64 levels deep"), "{told}");
}

#[test]
fn invalid_inline_buckets_are_reported() {
    let options = BoltFileOptions::default();
    let tree = BoltTree::from([(b"meta".to_vec(), values([("key", "value")]))]);
    let whole = write(&tree, &options);
    let page = 2 * 4096;
    // The page header, one element and the name "meta" precede the bucket's header and its page.
    let inline = page + 16 + 16 + 4 + 16;
    for (at, bytes, told) in [
        (inline, &[9u8][..], "inline bucket page has ID 9"),
        (inline + 8, &[1], "type branch"),
        (inline + 10, &[200], "200 elements"),
        (inline + 12, &[1], "and overflow 1,"),
        (
            inline + 16,
            &[1],
            "bucket is nested inside an inline bucket",
        ),
        (inline + 24, &[0], "key is empty"),
        (inline + 28, &[255], "past the end of the page"),
        (inline - 16, &[3], "header of a non-inline bucket is"),
        (page + 28, &[10], "bucket header is 10 bytes"),
        (page + 28, &[20], "inline bucket is 4 bytes"),
    ] {
        let mut file = whole.clone();
        put(&mut file, at, bytes);
        let found = structure_errors(&file);
        assert!(found.contains(told), "expected {told:?} in {found:?}");
    }
}

#[test]
fn invalid_free_lists_are_reported() {
    let list = |ids: Vec<u64>, unused_pages| {
        let options = BoltFileOptions {
            freelist: Some(ids),
            unused_pages,
            ..BoltFileOptions::default()
        };
        write(&MvccModel::default().database(), &options)
    };
    // Pages 0 and 1 are meta pages, 2 is the free list, 3 is the tree, and the rest are unused.
    assert_eq!(structure_errors(&list(vec![4, 5], 2)), "");
    for (ids, unused, told) in [
        (vec![5, 4], 2, "free list is not sorted"),
        (vec![4, 4], 1, "appears twice in the free list"),
        (vec![4], 2, "page 5, offset 20480: page is unreachable"),
        (vec![3, 4], 1, "in use but is also listed as free"),
        (vec![2, 4], 1, "free list page is itself listed as free"),
        (vec![4, 99], 1, "below the high-water mark"),
    ] {
        let found = structure_errors(&list(ids, unused));
        assert!(found.contains(told), "expected {told:?} in {found:?}");
    }
    let whole = list(vec![4, 5], 2);
    for (at, bytes, told) in [
        (2 * 4096 + 10, &[0xff, 0x7f][..], "only has room for"),
        (2 * 4096 + 10, &[0xff, 0xff], "only has room for"),
        (2 * 4096 + 8, &[2], "expected a free list page"),
        (2 * 4096 + 12, &[200], "past the high-water mark"),
    ] {
        let mut file = whole.clone();
        if bytes == [0xff, 0xff] {
            put(&mut file, 2 * 4096 + 16, &u64::MAX.to_le_bytes());
        }
        put(&mut file, at, bytes);
        let found = structure_errors(&file);
        assert!(found.contains(told), "expected {told:?} in {found:?}");
    }
    // A free list of 65,535 or more IDs stores its count before them.
    let many: Vec<u64> = (0x21..0x21 + 0x10000).collect();
    let file = {
        let mut ids = vec![many.len() as u64];
        ids.extend(&many);
        // Page 2 to 0x81 hold the list with the number in front; then the tree, then unused pages.
        let pages = (16 + 8 * ids.len()).div_ceil(4096) as u64;
        let first_free = 2 + pages + 1;
        ids.truncate(1);
        ids.extend((0..many.len() as u64).map(|n| first_free + n));
        let options = BoltFileOptions {
            freelist: Some(ids),
            unused_pages: many.len() as u64,
            ..BoltFileOptions::default()
        };
        let mut file = write(&MvccModel::default().database(), &options);
        put(&mut file, 2 * 4096 + 10, &[0xff, 0xff]);
        file
    };
    assert_eq!(structure_errors(&file), "");
}

#[test]
fn excessive_page_count_is_rejected() {
    struct Sparse(Vec<u8>);
    impl etcd_file::ReadAt for Sparse {
        fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> std::io::Result<()> {
            buf.fill(0);
            for (index, byte) in buf.iter_mut().enumerate() {
                *byte = self.0.get(offset as usize + index).copied().unwrap_or(0);
            }
            Ok(())
        }
        fn size_bytes(&self) -> std::io::Result<u64> {
            Ok(1 << 60)
        }
    }
    let options = BoltFileOptions::default();
    let file = Sparse(meta(&options, 0, 10, 3, u64::MAX, 1 << 40));
    let checked = check(&file, DatabaseFileKind::Database, &scratch, &mut |_| {
        ControlFlow::Continue(())
    });
    let told = checked
        .unwrap()
        .structure
        .with_severity(Severity::Error)
        .next()
        .unwrap()
        .to_string();
    assert!(
        told.contains("too large to check") && told.contains("limit 67108864"),
        "{told}"
    );
}

#[test]
fn both_byte_orders_and_all_page_sizes_are_read() {
    let mut store = MvccModel::default();
    for number in 0..500u32 {
        store.put(&number.to_be_bytes(), &vec![1; number as usize * 7 % 3000]);
    }
    let mut hashes = Vec::new();
    for page_size in [1024, 4096, 16384, 65536, 1 << 20] {
        for big_endian in [false, true] {
            let options = BoltFileOptions {
                page_size,
                big_endian,
                ..BoltFileOptions::default()
            };
            let checked = check_bytes(&write(&store.database(), &options));
            assert_eq!(checked.structure.errors() + checked.content.errors(), 0);
            hashes.push(checked.summary.unwrap().status_hash);
        }
    }
    hashes.dedup();
    assert_eq!(hashes.len(), 1, "{hashes:?}");
}

fn trees() -> impl Strategy<Value = (BTreeMap<Vec<u8>, Vec<u8>>, usize, bool)> {
    let key = proptest::collection::vec(any::<u8>(), 1..40);
    // One strategy for each byte would take most of the test's time.
    let value = (0..3000usize).prop_perturb(|length, mut random| {
        let mut bytes = vec![0; length];
        random.fill_bytes(&mut bytes);
        bytes
    });
    (
        proptest::collection::btree_map(key, value, 0..80),
        2..40usize,
        any::<bool>(),
    )
}

fn file_of(entries: &BTreeMap<Vec<u8>, Vec<u8>>, max_elements: usize, inline: bool) -> Vec<u8> {
    let mut tree = MvccModel::default().database();
    tree.insert(b"other".to_vec(), values(entries.clone()));
    set(&mut tree, "zz", "last", "bucket");
    let options = BoltFileOptions {
        page_size: PAGE,
        max_elements,
        inline,
        ..BoltFileOptions::default()
    };
    write(&tree, &options)
}

proptest! {
    #[test]
    fn cursor_iterates_and_seeks_in_order(
        (entries, max_elements, inline) in trees(),
        from in proptest::collection::vec(any::<u8>(), 0..4),
    ) {
        let file = file_of(&entries, max_elements, inline);
        prop_assert_eq!(structure_errors(&file), "");
        let bolt = BoltFile::open(&file).unwrap();
        prop_assert!(bolt.cursor(b"nothing").unwrap().is_none());
        let mut cursor = bolt.cursor(b"other").unwrap().unwrap();
        let mut found = Vec::new();
        while let Some(item) = cursor.next().unwrap() {
            found.push((item.key.to_vec(), item.value.in_memory().unwrap().to_vec()));
        }
        let wanted: Vec<_> = entries.clone().into_iter().collect();
        prop_assert_eq!(&found, &wanted);
        cursor.seek(&from).unwrap();
        let next = cursor.next().unwrap().map(|item| item.key.to_vec());
        let wanted = entries.range(from..).next().map(|(key, _)| key.clone());
        prop_assert_eq!(next, wanted);
    }

    #[test]
    fn random_corruption_causes_no_panic_or_endless_loop(
        (entries, max_elements, inline) in trees(),
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..20),
    ) {
        let mut file = file_of(&entries, max_elements, inline);
        for (at, byte) in damage {
            let at = at.index(file.len());
            file[at] = byte;
        }
        check_bytes(&file);
        let Ok(bolt) = BoltFile::open(&file) else { return Ok(()) };
        let mut elements = 0;
        if let Ok(Some(mut cursor)) = bolt.cursor(b"other") {
            while let Ok(Some(_)) = cursor.next() {
                elements += 1;
                prop_assert!(elements < file.len() * 64, "endless");
            }
        }
    }
}

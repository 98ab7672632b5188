//! Tests copies of a file that changes between any two reads.
//!
//! Each state of the file is written from scratch, so it reuses the page numbers of the one before.
//! That is the worst case for the link check.

use etcd_file::bolt::BoltFile;
use etcd_file::check::{CheckReport, DatabaseFileKind, check};
use etcd_file::live_copy::{CaptureError, LiveCopyError, PreparedCopy};
use etcd_file::{ReadAt, ScratchStorage};
use std::cell::Cell;
use std::io;
use std::ops::ControlFlow;
use test_support::bolt_file::{BoltFileOptions, BoltNode, BoltTree, values, write};
use test_support::etcd_content::{MvccModel, revision, set};

/// Each state with the number of the first read that sees it.
struct ChangingFile<'s> {
    states: &'s [(usize, &'s Vec<u8>)],
    reads: &'s Cell<usize>,
}

impl ChangingFile<'_> {
    fn next_state(&self) -> &Vec<u8> {
        let read = self.reads.replace(self.reads.get() + 1);
        self.states
            .iter()
            .rfind(|(first, _)| *first <= read)
            .unwrap()
            .1
    }
}

impl ReadAt for ChangingFile<'_> {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.next_state().read_exact_at(buf, offset)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.next_state().size_bytes()
    }
}

fn checked(file: &dyn ReadAt) -> CheckReport {
    let scratch = || -> io::Result<Box<dyn ScratchStorage>> { Ok(Box::new(Vec::<u8>::new())) };
    check(file, DatabaseFileKind::Snapshot, &scratch, &mut |_| {
        ControlFlow::Continue(())
    })
    .unwrap()
}

/// Returns a copy that has passed the three checks, and the number of reads.
fn copy(states: &[(usize, &Vec<u8>)]) -> Result<(Vec<u8>, usize), LiveCopyError> {
    let reads = &Cell::new(0);
    let live = PreparedCopy::new(ChangingFile { states, reads }, Vec::new(), &mut |_| {
        ControlFlow::Continue(())
    })?
    .capture()?;
    let mut copy = Vec::new();
    let unproven = live.copy(|bytes| {
        copy.extend_from_slice(bytes);
        Ok::<_, LiveCopyError>(())
    })?;
    live.confirm()?;
    let cached = live.as_cache_of(&copy, &unproven);
    unproven.ensure_unused(&checked(&cached).used_pages)?;
    let mut unaligned = vec![0; copy.len() - 10];
    cached.read_exact_at(&mut unaligned, 7).unwrap();
    assert!(unaligned == copy[7..copy.len() - 3]);
    drop(cached);
    Ok((copy, reads.get()))
}

fn database(records: u8, value: &[u8]) -> BoltTree {
    let mut model = MvccModel::default();
    (0..records).for_each(|key| model.put(&[key], value));
    model.database()
}

fn options(txid: u64) -> BoltFileOptions {
    BoltFileOptions {
        max_elements: 6,
        inline: false,
        txid,
        ..BoltFileOptions::default()
    }
}

/// Changes the file before each read in turn. Every accepted copy must be one of the two states.
fn rejections(before: &Vec<u8>, after: &Vec<u8>) -> Vec<LiveCopyError> {
    let (_, reads) = copy(&[(0, before)]).unwrap();
    let reject = |read| match copy(&[(0, before), (read, after)]) {
        Ok((copy, _)) => {
            assert!(
                copy == *before || copy == *after,
                "changed before read {read}"
            );
            None
        }
        Err(error) => Some(error),
    };
    (0..reads).filter_map(reject).collect()
}

#[test]
fn an_unchanged_file_is_copied_exactly() {
    for (page_size, big_endian, inline) in [
        (4096, false, true),
        (4096, true, false),
        (65536, false, true),
    ] {
        for (records, value_bytes) in [(0, 0), (1, 1), (50, 10), (20, 70_000)] {
            let options = BoltFileOptions {
                page_size,
                big_endian,
                inline,
                ..options(10)
            };
            let file = write(&database(records, &vec![7; value_bytes]), &options);
            assert!(copy(&[(0, &file)]).unwrap().0 == file, "{options:?}");
        }
    }
}

#[test]
fn appending_never_fails_a_copy() {
    let [before, after] = [(14, 10), (17, 11)]
        .map(|(records, txid)| write(&database(records, b"old"), &options(txid)));
    let rejections = rejections(&before, &after);
    assert!(rejections.is_empty(), "{rejections:?}");
}

#[test]
fn checksums_detect_a_writer_that_rewrites_old_keys_without_markers() {
    let [before, after] = [(b"old", 10), (b"new", 12)]
        .map(|(value, txid)| write(&database(14, value), &options(txid)));
    let rejections = rejections(&before, &after);
    assert!(!rejections.is_empty());
    assert!(
        rejections
            .iter()
            .all(|error| matches!(error, LiveCopyError::PageChanged)),
        "{rejections:?}"
    );
}

#[test]
fn markers_detect_a_compaction() {
    let mut tree = database(14, b"old");
    let before = write(&tree, &options(10));
    for marker in ["scheduledCompactRev", "finishedCompactRev"] {
        set(&mut tree, "meta", marker, revision(5, 0));
        let rejections = rejections(&before, &write(&tree, &options(12)));
        assert!(!rejections.is_empty());
        assert!(
            rejections
                .iter()
                .all(|error| matches!(error, LiveCopyError::Compacted)),
            "{rejections:?}"
        );
    }
}

#[test]
fn links_detect_a_deletion_without_markers() {
    let mut tree = database(14, b"old");
    let before = write(&tree, &options(10));
    if let Some(BoltNode::Bucket(records)) = tree.get_mut(&b"key"[..]) {
        records.pop_first();
    }
    let rejections = rejections(&before, &write(&tree, &options(12)));
    assert!(
        rejections
            .iter()
            .any(|error| matches!(error, LiveCopyError::Relinked))
    );
}

#[test]
fn a_torn_meta_page_is_read_again() {
    let file = write(&database(14, b"old"), &options(10));
    let mut torn = file.clone();
    torn[64] ^= 1;
    let copied = copy(&[(0, &torn), (20, &file)]).unwrap().0;
    assert_eq!(BoltFile::open(&copied).unwrap().meta().txid, 10);
    assert!(matches!(
        copy(&[(0, &torn)]),
        Err(LiveCopyError::Capture(CaptureError::Busy))
    ));
}

#[test]
fn unexpected_layouts_are_rejected() {
    let plain = database(14, b"old");
    let mut nested = plain.clone();
    nested.insert(
        "outer".into(),
        BoltNode::Bucket([("inner".into(), values([("a", "b")]))].into()),
    );
    let with_free_list = BoltFileOptions {
        freelist: Some(Vec::new()),
        ..options(10)
    };
    for file in [
        write(&nested, &options(10)),
        write(&plain, &with_free_list),
        vec![7; 1 << 16],
    ] {
        assert!(matches!(
            copy(&[(0, &file)]),
            Err(LiveCopyError::Capture(CaptureError::Unsupported(_)))
        ));
    }
    let mut large = plain;
    set(&mut large, "lease", "large", vec![0; 9 << 20]);
    assert!(matches!(
        copy(&[(0, &write(&large, &options(10)))]),
        Err(LiveCopyError::Capture(CaptureError::TooLarge))
    ));
}

#[test]
fn corrupt_pages_cause_no_panic() {
    let file = write(&database(14, b"old"), &options(10));
    for at in (0..file.len()).filter(|at| at % 4096 < 48) {
        let mut corrupt = file.clone();
        corrupt[at] ^= 0x83;
        if let Ok((copy, _)) = copy(&[(0, &corrupt)]) {
            assert!(copy[8192..] == corrupt[8192..]);
        }
    }
}

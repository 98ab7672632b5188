//! Tests that the check detects missing records, as in a database file that was copied from a
//! running member.

use etcd_file::check::{CheckReport, DatabaseFileKind, check};
use etcd_file::finding::{Findings, Severity};
use etcd_file::{ReadAt, ScratchStorage};
use std::ops::ControlFlow;
use test_support::bolt_file::{BoltFileOptions, BoltTree, write};
use test_support::etcd_content::{MvccModel, key_value, revision, set, tombstone};

fn scratch() -> std::io::Result<Box<dyn ScratchStorage>> {
    Ok(Box::new(Vec::<u8>::new()))
}

fn checked(file: &dyn ReadAt) -> CheckReport {
    check(file, DatabaseFileKind::Database, &scratch, &mut |_| {
        ControlFlow::Continue(())
    })
    .unwrap()
}

fn errors(findings: &Findings) -> Vec<String> {
    let errors = findings.with_severity(Severity::Error);
    errors.map(ToString::to_string).collect()
}

/// Returns the errors about missing records, and asserts that there are no others.
fn missing(tree: &BoltTree) -> String {
    let checked = checked(&write(tree, &BoltFileOptions::default()));
    assert_eq!(errors(&checked.structure), [""; 0]);
    assert_eq!(errors(&checked.content), [""; 0]);
    errors(&checked.missing).join("\n")
}

/// Revisions 2 to 21: five keys with four values each.
fn store() -> MvccModel {
    let mut store = MvccModel::default();
    for number in 0..20u8 {
        store.put(&[b'a' + number % 5], &[number]);
    }
    store
}

#[test]
fn missing_record_is_reported_with_its_location() {
    assert_eq!(missing(&store().database()), "");
    let mut store = MvccModel::default();
    for number in 0..20u8 {
        store.put(&[number], b"value");
    }
    let whole = store.records.clone();
    for (removed, told) in [
        (9..10, "records are missing between revisions 8/0 and 10/0"),
        (9..15, "records are missing between revisions 8/0 and 15/0"),
        (2..3, "records are missing before revision 3/0"),
        (2..21, "records are missing before revision 21/0"),
    ] {
        store.records = whole.clone();
        for main in removed {
            store.records.remove(&revision(main, 0)).unwrap();
        }
        let found = missing(&store.database());
        assert!(found.starts_with("page "), "{found}");
        assert!(found.contains(told), "{told}: {found}");
        assert!(found.contains("history was never compacted"), "{found}");
    }
}

#[test]
fn a_compaction_removes_records_and_nothing_is_missing() {
    for compacted in 1..=21 {
        let mut store = store();
        store.delete(b"b");
        store.put(b"b", b"again");
        store.compact(compacted);
        assert_eq!(missing(&store.database()), "", "{compacted}");
        // A compaction that has not finished yet.
        let mut tree = store.database();
        set(&mut tree, "meta", "finishedCompactRev", revision(1, 0));
        assert_eq!(missing(&tree), "", "{compacted}");
        store.put(b"b", b"later");
        assert_eq!(missing(&store.database()), "", "{compacted}");
    }
}

#[test]
fn a_record_that_is_missing_above_the_compacted_revision_is_an_error() {
    for (removed, is_error) in [(11, false), (12, false), (13, true), (20, true)] {
        let mut store = MvccModel::default();
        for number in 0..20u8 {
            store.put(&[number], b"value");
        }
        store.compact(12);
        store.records.remove(&revision(removed, 0)).unwrap();
        let found = missing(&store.database());
        assert_eq!(found.contains("are missing between"), is_error, "{found}");
        let names_it = found.contains("compacted only up to revision 12.");
        assert_eq!(names_it, is_error, "{found}");
    }
}

#[test]
fn a_missing_change_of_a_transaction_is_an_error() {
    let put = |main, sub| {
        let key = [b'a' + sub as u8];
        (revision(main, sub), key_value(&key, main, main, 1, b"v", 0))
    };
    for (subs, told) in [
        (&[0, 1, 2][..], ""),
        (&[0, 2], "between revisions 2/0 and 2/2"),
        (&[1, 2], "before revision 2/1"),
    ] {
        let mut tree = MvccModel::default().database();
        for sub in subs {
            let (key, value) = put(2, *sub);
            set(&mut tree, "key", key, value);
        }
        let found = missing(&tree);
        assert!(
            found.contains(told) && found.is_empty() == told.is_empty(),
            "{found}"
        );
    }
}

#[test]
fn update_without_an_earlier_record_is_an_error() {
    let changed = |change: &dyn Fn(&mut MvccModel)| {
        let mut store = MvccModel::default();
        store.put(b"a", b"1");
        store.put(b"b", b"1");
        store.put(b"c", b"1");
        store.compact(4);
        change(&mut store);
        assert_eq!(missing(&store.database()), "");
        store.records.remove(&revision(3, 0)).unwrap();
        missing(&store.database())
    };
    let told = "revision 5 updates a key that has no earlier record";
    let found = changed(&|store| store.put(b"b", b"2"));
    assert!(found.contains(told), "{found}");
    let found = changed(&|store| store.delete(b"b"));
    assert!(found.contains(told), "{found}");
    // Nothing shows that there was a key.
    assert_eq!(changed(&|store| store.put(b"a", b"2")), "");
}

#[test]
fn the_gap_before_the_marker_of_a_revision_bump_is_no_error() {
    let mut tree = store().database();
    set(&mut tree, "key", revision(1_000_021, 0), "");
    assert_eq!(missing(&tree), "");
    set(
        &mut tree,
        "meta",
        "scheduledCompactRev",
        revision(1_000_021, 0),
    );
    assert_eq!(missing(&tree), "");
    let value = key_value(b"new", 1_000_022, 1_000_022, 1, b"v", 0);
    set(&mut tree, "key", revision(1_000_022, 0), value);
    assert_eq!(missing(&tree), "");
    let deletion = key_value(b"new", 0, 0, 0, b"", 0);
    set(&mut tree, "key", tombstone(1_000_024, 0), deletion);
    let found = missing(&tree);
    assert!(
        found.contains("between revisions 1000022/0 and 1000024/0"),
        "{found}"
    );
}

#[test]
fn first_key_must_match_the_parent_page() {
    const PAGE: usize = 1024;
    let options = BoltFileOptions {
        page_size: PAGE,
        max_elements: 4,
        ..BoltFileOptions::default()
    };
    let mut file = write(&store().database(), &options);
    // The first leaf page of bucket "key": its first revision becomes greater, and is still the least one on the page.
    let mut first = revision(2, 0);
    let at = file
        .windows(first.len())
        .position(|bytes| bytes == first)
        .unwrap();
    first[16] = 1;
    file[at..at + first.len()].copy_from_slice(&first);
    let found = errors(&checked(&file).structure).join("\n");
    let told = "element 0: key is greater than the corresponding key in the parent page";
    assert!(found.contains(told), "{found}");
}

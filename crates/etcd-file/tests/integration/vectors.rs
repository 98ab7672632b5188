//! Tests that hashes and findings match the published test vectors of etcd and bbolt, and that
//! inconsistent content is reported.

use etcd_file::bolt::BoltFile;
use etcd_file::check::{CheckReport, DatabaseFileKind, check};
use etcd_file::finding::Severity;
use etcd_file::mvcc::hash_kv;
use etcd_file::{ReadAt, ScratchStorage};
use std::ops::ControlFlow;
use test_support::bolt_file::{BoltFileOptions, BoltNode, BoltTree, values, write};
use test_support::etcd_content::{MvccModel, key_value, main_revision, revision, set, tombstone};

fn scratch() -> std::io::Result<Box<dyn ScratchStorage>> {
    Ok(Box::new(Vec::<u8>::new()))
}

fn checked(file: &dyn ReadAt) -> CheckReport {
    check(file, DatabaseFileKind::Database, &scratch, &mut |_| {
        ControlFlow::Continue(())
    })
    .unwrap()
}

fn errors(checked: &CheckReport) -> Vec<String> {
    checked
        .structure
        .with_severity(Severity::Error)
        .chain(checked.content.with_severity(Severity::Error))
        .map(ToString::to_string)
        .collect()
}

#[test]
fn status_hash_matches_etcdutl() {
    for (version, hash) in [
        ("3.6.0", 0x6213_2b4d),
        ("3.7.0", 0xe7a6_e44b),
        ("3.8.0", 0x4b84_b1be),
    ] {
        let mut store = MvccModel::default();
        for key in 0..10 {
            store.put(key.to_string().as_bytes(), &[0; 100]);
        }
        let mut tree = store.database();
        set(&mut tree, "cluster", "clusterVersion", version);
        set(
            &mut tree,
            "members",
            "8e9e05c52164694d",
            r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default","clientURLs":["http://localhost:2379"]}"#,
        );
        set(
            &mut tree,
            "meta",
            "confState",
            r#"{"voters":[10276657743932975437],"auto_leave":false}"#,
        );
        set(&mut tree, "meta", "consistent_index", 14u64.to_be_bytes());
        set(&mut tree, "meta", "storageVersion", version);
        set(&mut tree, "meta", "term", 2u64.to_be_bytes());
        let file = write(&tree, &BoltFileOptions::default());
        let checked = checked(&file);
        assert_eq!(errors(&checked), [""; 0]);
        let summary = checked.summary.unwrap();
        assert_eq!(summary.status_hash, hash, "{version}");
        assert_eq!(summary.revision, 11);
        assert_eq!(summary.live_keys, 10);
        assert_eq!(summary.members, 1);
        assert_eq!(summary.storage_version.as_deref(), Some(version));
    }
}

/// etcd's own sequence of keys for its tables of HashKV.
fn pick_key(number: i64) -> &'static str {
    match number {
        n if n % 142 == 30 => "zenek",
        n if n % 71 == 30 => "xavery",
        n => [
            "alice",
            "bob",
            "celine",
            "dominik",
            "eve",
            "frederica",
            "gorge",
        ][(n % 7) as usize],
    }
}

const HASHES_BY_REVISION: [(u32, i64, i64); 19] = [
    (4_082_599_214, -1, 35),
    (2_279_933_401, 35, 106),
    (3_284_231_217, 106, 177),
    (126_286_495, 177, 248),
    (900_108_730, 248, 319),
    (2_475_485_232, 319, 390),
    (1_226_296_507, 390, 461),
    (2_503_661_030, 461, 532),
    (4_155_130_747, 532, 603),
    (106_915_399, 603, 674),
    (406_914_006, 674, 745),
    (1_882_211_381, 745, 816),
    (806_177_088, 816, 887),
    (664_311_366, 887, 958),
    (1_496_914_449, 958, 1029),
    (2_434_525_091, 1029, 1100),
    (3_988_652_253, 1100, 1171),
    (1_122_462_288, 1171, 1242),
    (724_436_716, 1242, 1883),
];

const HASHES_AT_LAST_REVISION: [(u32, i64, i64); 19] = [
    (1_913_897_190, -1, 73),
    (224_860_069, 73, 145),
    (1_565_167_519, 145, 217),
    (1_566_261_620, 217, 289),
    (2_037_173_024, 289, 361),
    (691_659_396, 361, 433),
    (2_713_730_748, 433, 505),
    (3_919_322_507, 505, 577),
    (769_967_540, 577, 649),
    (2_909_194_793, 649, 721),
    (1_576_921_157, 721, 793),
    (4_067_701_532, 793, 865),
    (2_226_384_237, 865, 937),
    (2_923_408_134, 937, 1009),
    (2_680_329_256, 1009, 1081),
    (1_546_717_673, 1081, 1153),
    (2_713_657_846, 1153, 1225),
    (1_046_575_299, 1225, 1297),
    (2_017_735_779, 1297, 2508),
];

/// The hash that a member has when it reaches this revision.
fn hash_kv_of(store: &MvccModel, revision: i64, compact_revision: i64) -> u32 {
    let mut store = store.clone();
    store
        .records
        .retain(|raw, _| main_revision(raw) <= revision);
    let file = write(&store.database(), &BoltFileOptions::default());
    let summary = checked(&file).summary.unwrap();
    assert_eq!(summary.current_revision, revision);
    let bolt = BoltFile::open(&file).unwrap();
    hash_kv(&bolt, &summary, compact_revision, &mut |_| {
        ControlFlow::Continue(())
    })
    .unwrap()
}

#[test]
fn hash_kv_equals_all_published_values_before_and_after_compaction() {
    for table in [HASHES_BY_REVISION, HASHES_AT_LAST_REVISION] {
        for compacts in [false, true] {
            let mut store = MvccModel::default();
            let mut start = 0;
            for (index, (hash, compact_revision, revision)) in table.into_iter().enumerate() {
                let count = if index + 1 == table.len() { 1210 } else { 71 };
                for number in start..=start + count {
                    store.put(pick_key(number).as_bytes(), number.to_string().as_bytes());
                }
                start += count;
                assert_eq!(
                    hash_kv_of(&store, revision, compact_revision),
                    hash,
                    "revision {revision}, compacted {compacts}"
                );
                if compacts {
                    store.compact(revision);
                }
            }
        }
    }
}

#[test]
fn free_list_errors_match_bbolt() {
    // The shape of etcd's corrupted_backup.db: free list [3, 3] on page 3, page 4 lost.
    let buckets: BoltTree = [
        "alarm",
        "auth",
        "authRoles",
        "authUsers",
        "cluster",
        "key",
        "lease",
        "members",
        "members_removed",
        "meta",
    ]
    .into_iter()
    .map(|name| (name.into(), values([("k", "v")])))
    .collect();
    let options = BoltFileOptions {
        freelist: Some(vec![3, 3]),
        unused_pages: 1,
        ..BoltFileOptions::default()
    };
    let file = write(&buckets, &options);
    let checked = checked(&file);
    let structure: Vec<_> = checked
        .structure
        .with_severity(Severity::Error)
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        structure,
        [
            "page 3, offset 12288: page appears twice in the free list",
            "page 3, offset 12288: page is in use but is also listed as free",
            "page 4, offset 16384: page is unreachable but is not listed as free",
        ]
    );
}

#[test]
fn revision_bump_marker_is_valid_and_counts_as_a_key() {
    let mut store = MvccModel::default();
    store.put(b"a", b"1");
    store.delete(b"a");
    store.put(b"a", b"2");
    let mut tree = store.database();
    set(&mut tree, "key", revision(1_000_004, 0), "");
    set(
        &mut tree,
        "meta",
        "scheduledCompactRev",
        revision(1_000_004, 0),
    );
    let checked = checked(&write(&tree, &BoltFileOptions::default()));
    assert_eq!(errors(&checked), [""; 0]);
    let summary = checked.summary.unwrap();
    assert_eq!(summary.live_keys, 2);
    assert_eq!(summary.current_revision, 1_000_004);
    assert_eq!(summary.compact_revision, 1_000_004);
}

#[test]
fn inconsistent_records_are_reported() {
    type Record = (Vec<u8>, Vec<u8>);
    let put = |main, create, version| -> Record {
        (
            revision(main, 0),
            key_value(b"k", create, main, version, b"v", 0),
        )
    };
    let deletion = |main| -> Record { (tombstone(main, 0), key_value(b"k", 0, 0, 0, b"", 0)) };
    let other_mod = |main| -> Record { (revision(main, 0), key_value(b"k", 2, 99, 1, b"v", 0)) };
    for (records, told) in [
        (
            vec![put(2, 2, 1), put(3, 2, 2), deletion(4), put(5, 5, 1)],
            None,
        ),
        (vec![deletion(3), put(4, 4, 1)], None),
        (vec![put(5, 2, 4), put(6, 2, 5)], None),
        (vec![put(2, 2, 1), put(3, 2, 3)], Some("version is 3")),
        (
            vec![put(4, 2, 2), put(5, 3, 3)],
            Some("create_revision is 3"),
        ),
        (
            vec![put(2, 2, 1), deletion(3), put(4, 2, 2)],
            Some("the key was deleted at revision 3"),
        ),
        (
            vec![put(2, 2, 1), deletion(3), deletion(4)],
            Some("deletes a key"),
        ),
        (vec![other_mod(2)], Some("mod_revision is 99, expected 2")),
        (
            vec![put(3, 4, 1)],
            Some("create_revision is 4, expected 1 to 3"),
        ),
        (vec![put(3, 3, 0)], Some("version is 0")),
        (
            vec![put(3, 3, 2)],
            Some("version 2 is inconsistent with create_revision"),
        ),
        (
            vec![(b"short".to_vec(), vec![])],
            Some("revision is 5 bytes"),
        ),
        (
            vec![(revision(2, 0), vec![0xff])],
            Some("missing field number"),
        ),
    ] {
        let mut tree = MvccModel::default().database();
        for (key, value) in records {
            set(&mut tree, "key", key, value);
        }
        let checked = checked(&write(&tree, &BoltFileOptions::default()));
        let found = errors(&checked);
        match told {
            None => assert_eq!(found, [""; 0]),
            Some(told) => assert!(
                found.iter().any(|error| error.contains(told)),
                "{told}: {found:?}"
            ),
        }
    }
}

#[test]
fn a_key_attached_to_a_lease_that_does_not_exist_is_a_warning() {
    let mut store = MvccModel::default();
    store.put_with_lease(b"a", b"1", 0x1234);
    store.put_with_lease(b"b", b"1", 0x77);
    let mut tree = store.database();
    set(&mut tree, "lease", 0x77u64.to_be_bytes(), "\x08\x77");
    let checked = checked(&write(&tree, &BoltFileOptions::default()));
    assert_eq!(errors(&checked), [""; 0]);
    let warnings: Vec<_> = checked
        .content
        .with_severity(Severity::Warning)
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        warnings,
        [
            "bucket \"lease\": some keys will never expire because their lease does not exist (affected keys: 1, example lease ID: 1234)"
        ]
    );
}

#[test]
fn missing_or_invalid_required_data_is_reported() {
    let checked_tree = |change: &dyn Fn(&mut BoltTree)| {
        let mut tree = MvccModel::default().database();
        change(&mut tree);
        errors(&checked(&write(&tree, &BoltFileOptions::default()))).join("; ")
    };
    let remove = |name: &'static str| move |tree: &mut BoltTree| drop(tree.remove(name.as_bytes()));
    assert!(checked_tree(&remove("key")).contains("bucket \"key\" is missing"));
    assert!(checked_tree(&remove("meta")).contains("bucket \"meta\" is missing"));
    assert_eq!(checked_tree(&remove("cluster")), "");
    assert!(
        checked_tree(&|tree| {
            set(
                tree,
                "key",
                revision(2, 0),
                key_value(b"k", 2, 2, 1, b"v", 0),
            );
            set(tree, "meta", "consistent_index", 0u64.to_be_bytes());
        })
        .contains("consistent_index is missing or 0")
    );
    assert!(
        checked_tree(&|tree| set(tree, "members", "ab", r#"{"id":172}"#))
            .contains("member ab: stored ID ac does not match the key")
    );
    assert!(checked_tree(&|tree| set(tree, "members", "ab", "{")).contains("invalid JSON"));
    assert!(
        checked_tree(&|tree| {
            tree.insert(b"loose".to_vec(), BoltNode::Value(b"value".to_vec()));
        })
        .contains("expected a bucket, found a value")
    );
}

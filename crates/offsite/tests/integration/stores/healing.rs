//! Tests that objects that a store loses, corrupts or archives are detected, reported and resent.

use super::broken::FailingStoreWrapper;
use super::{BACKUPS, Node, open_with};
use disk::progress::{NoopMonitor, ProgressMonitor};
use jiff::{SignedDuration, Timestamp};
use offsite::catalog::backups::list_backups;
use offsite::catalog::filter::OffsiteFilter;
use offsite::catalog::restorability::{Restorability, check_restorability};
use offsite::download::backup::{fetch, load_manifest};
use offsite::download::error::FetchError;
use offsite::download::verify::verify;
use offsite::encryption::AgeIdentities;
use offsite::format::ObjectLossKind;
use offsite::format::{OffsiteObjectKey, OffsiteObjectKind, SidecarObjectKind, UploadLineageId};
use offsite::prune::prune;
use offsite::store::{ObjectLockMode, Store, StoreSettings, StoreUrl};
use offsite::upload::backup::UploadOutcome;
use repository::directory::format_backup_name;
use ring::digest::{SHA256, digest};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use tempfile::TempDir;
use test_support::http_server::{HttpServer, http_response};
use test_support::object_stores::TestS3Server;
use text::display::hex;

fn directory(node: &Node) -> Box<dyn Store + Send> {
    let _ = std::fs::create_dir(node.path("store"));
    let url = format!("file://{}", node.path("store").display());
    let url: StoreUrl = url.parse().unwrap();
    url.open(&StoreSettings::default()).unwrap()
}

fn packs(node: &Node, store: &dyn Store) -> Vec<PathBuf> {
    let all = store.list("lifeboat1").unwrap().into_iter();
    let packs = all.filter(|object| object.name.contains("/data/"));
    packs
        .map(|pack| node.path("store").join(pack.name))
        .collect()
}

fn damage(pack: &PathBuf) {
    let mut bytes = std::fs::read(pack).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(pack, bytes).unwrap();
}

/// Returns the conditions that `list` shows for the backups, newest first.
fn shown(store: &dyn Store) -> Vec<Restorability> {
    let copies = list_backups(store, &OffsiteFilter::default()).unwrap();
    check_restorability(store, &copies).unwrap()
}

#[test]
fn next_upload_does_not_reuse_a_corrupt_pack() {
    let node = Node::new();
    let store = directory(&node);
    node.copy(BACKUPS[0], &*store).unwrap();
    damage(&packs(&node, &*store)[0]);
    let copied = node.copy(BACKUPS[1], &*store).unwrap();
    let lost = &copied.health.lost;
    assert_eq!(lost.len(), 1);
    assert_eq!(
        (&*lost[0].backup, lost[0].loss),
        (BACKUPS[0], ObjectLossKind::Damaged)
    );
    assert!(copied.health.read_at.is_none(), "nothing was whole");
    let newest = &list_backups(&*store, &OffsiteFilter::default()).unwrap()[0];
    let identities = AgeIdentities::read(&node.path("private")).unwrap();
    verify(&*store, newest, Some(&identities), None, &NoopMonitor).unwrap();
    let conditions = shown(&*store);
    assert!(matches!(conditions[0], Restorability::Whole { .. }));
    assert_eq!(conditions[1], Restorability::Lost(ObjectLossKind::Damaged));
}

#[test]
fn a_loss_that_only_a_read_shows_is_known_until_a_read_is_good() {
    let node = Node::new();
    let store = directory(&node);
    let start = Timestamp::now();
    node.copy_at(start, BACKUPS[0], &*store).unwrap();
    let pack = packs(&node, &*store).remove(0);
    let whole = std::fs::read(&pack).unwrap();
    damage(&pack);
    let lost = |hours: i64| {
        let now = start + SignedDuration::from_hours(hours);
        let copied = node.copy_at(now, BACKUPS[1], &*store).unwrap();
        copied.health.lost.len()
    };
    assert_eq!(lost(1), 1);
    // Without the marker, a listing shows only correct names and sizes.
    let mark = SidecarObjectKind::Corrupt.name(pack.to_str().unwrap());
    std::fs::remove_file(mark).unwrap();
    assert_eq!(lost(2), 1);
    std::fs::write(&pack, whole).unwrap();
    assert_eq!(lost(26), 0);
}

#[test]
fn false_corruption_marker_is_ignored_if_the_node_can_read() {
    let node = Node::new();
    let store = directory(&node);
    node.copy(BACKUPS[0], &*store).unwrap();
    node.copy(BACKUPS[0], &*store).unwrap();
    let all = store.list("lifeboat1").unwrap().into_iter();
    for pack in all.filter(|object| object.name.contains("/data/")) {
        let mark = SidecarObjectKind::Corrupt.name(&pack.name);
        store.put(&mark, "false".into()).unwrap();
    }
    for _ in 0..2 {
        let copied = node.copy(BACKUPS[0], &*store).unwrap();
        assert!(copied.existed && copied.health.lost.is_empty());
    }
    // Listings reflect the correction after the next upload.
    node.copy(BACKUPS[1], &*store).unwrap();
    let is_whole = |one: &Restorability| matches!(one, Restorability::Whole { .. });
    assert!(shown(&*store).iter().all(is_whole));
}

#[test]
fn corruption_is_found_in_backups_from_before_a_node_rebuild() {
    let node = Node::new();
    let store = directory(&node);
    let start = Timestamp::now();
    node.copy_at(start, BACKUPS[0], &*store).unwrap();
    let old = packs(&node, &*store).remove(0);
    std::fs::remove_dir_all(node.path("states")).unwrap();
    std::fs::create_dir(node.path("states")).unwrap();
    node.copy_at(start, BACKUPS[1], &*store).unwrap();
    damage(&old);
    let is_whole = |one: &Restorability| matches!(one, Restorability::Whole { .. });
    assert!(shown(&*store).iter().all(is_whole), "nobody has looked");
    let tomorrow = start + SignedDuration::from_hours(25);
    node.copy_at(tomorrow, BACKUPS[1], &*store).unwrap();
    let shown = shown(&*store);
    assert!(
        is_whole(&shown[0]) && shown[1] == Restorability::Lost(ObjectLossKind::Damaged),
        "{shown:?}"
    );
}

#[test]
fn rebuilt_cluster_with_the_same_id_gets_a_new_lineage() {
    let node = Node::new();
    let store = directory(&node);
    let lineage = |copied: UploadOutcome| {
        let key = OffsiteObjectKey::parse_relative(&copied.copy.manifest).unwrap();
        (key.lineage.cluster, key.lineage.id)
    };
    let now = Timestamp::now();
    let mut later = node.backup(BACKUPS[1]);
    let first = lineage(node.copy(BACKUPS[0], &*store).unwrap());
    let next = lineage(node.copy_of(now, &later, &*store).unwrap());
    assert_eq!(first, next);
    // As after `rm -rf` of the backups and of etcd, and `kubeadm init`.
    let other = Node::new();
    let store = directory(&other);
    let first = lineage(other.copy(BACKUPS[0], &*store).unwrap());
    later.record.snapshot.revision = 1;
    later.record.incarnation = Some(BACKUPS[1].into());
    let again = lineage(other.copy_of(now, &later, &*store).unwrap());
    assert!(again.0 == first.0 && again.1 != first.1);
}

#[test]
fn uploads_stay_incremental_without_earlier_local_backups() {
    let node = Node::new();
    let store = directory(&node);
    let lineages = BACKUPS.map(|name| {
        let mut backup = node.backup(name);
        // The node has no earlier backup to compare with.
        backup.record.sequence = 1;
        backup.record.incarnation = Some(name.into());
        let copied = node.copy_of(Timestamp::now(), &backup, &*store).unwrap();
        OffsiteObjectKey::parse_relative(&copied.copy.manifest)
            .unwrap()
            .lineage
    });
    assert_eq!(lineages[0], lineages[1]);
}

#[test]
fn manifest_marker_triggers_an_upload_and_hides_no_backup() {
    let node = Node::new();
    let store = directory(&node);
    let first = node.copy(BACKUPS[0], &*store).unwrap();
    let note = SidecarObjectKind::Corrupt.name(&format!("lifeboat1/{}", first.copy.manifest));
    store.put(&note, "a bad cable".into()).unwrap();
    let unable_to_read = FailingStoreWrapper::new(directory(&node), |what, _| what == "read");
    let later = Timestamp::now() + SignedDuration::from_mins(1);
    assert!(
        !node
            .copy_at(later, BACKUPS[0], &unable_to_read)
            .unwrap()
            .existed
    );
    let is_whole = |condition: &Restorability| matches!(condition, Restorability::Whole { .. });
    assert_eq!(shown(&*store).iter().filter(|one| is_whole(one)).count(), 2);
}

#[test]
fn false_manifest_marker_is_ignored_if_the_node_can_read() {
    let node = Node::new();
    let store = directory(&node);
    let first = node.copy(BACKUPS[0], &*store).unwrap();
    // This uses up the node's reads for the day.
    node.copy(BACKUPS[0], &*store).unwrap();
    let note = SidecarObjectKind::Corrupt.name(&format!("lifeboat1/{}", first.copy.manifest));
    store.put(&note, "a bad cable".into()).unwrap();
    let later = Timestamp::now() + SignedDuration::from_mins(1);
    assert!(node.copy_at(later, BACKUPS[0], &*store).unwrap().existed);
}

/// Adds the manifests of a rebuilt cluster that has been running for two days.
fn add_successor(store: &dyn Store, mut key: OffsiteObjectKey) {
    let now = Timestamp::now();
    (key.lineage.id, key.expires) = (UploadLineageId(1), now + SignedDuration::from_hours(99));
    for hours in [48, 0] {
        let backup = format_backup_name(now - SignedDuration::from_hours(hours));
        key.kind = OffsiteObjectKind::Manifest {
            backup,
            revision: 1,
        };
        store.put(&key.to_string(), "x".into()).unwrap();
    }
}

#[test]
fn prune_skips_a_node_whose_needed_packs_are_unknown() {
    let node = Node::new();
    let store = directory(&node);
    let long_ago = Timestamp::now() - SignedDuration::from_hours(500 * 24);
    node.copy_at(long_ago, BACKUPS[0], &*store).unwrap();
    node.copy(BACKUPS[1], &*store).unwrap();
    let newest = list_backups(&*store, &OffsiteFilter::default())
        .unwrap()
        .remove(0)
        .key;
    let needs = SidecarObjectKind::References.name(&newest.to_string());
    add_successor(&*store, newest);
    let failing = FailingStoreWrapper::new(directory(&node), move |_, name| name == needs);
    let pruned = prune(&failing, &OffsiteFilter::default(), false, false).unwrap();
    assert_eq!((pruned.removed, pruned.refused), (0, 2));
    assert_eq!(
        prune(&*store, &OffsiteFilter::default(), false, false)
            .unwrap()
            .removed,
        2
    );
}

#[test]
fn object_unreadable_for_a_day_is_treated_as_lost() {
    let node = Node::new();
    let start = Timestamp::now();
    node.copy_at(start, BACKUPS[0], &*directory(&node)).unwrap();
    let first = packs(&node, &*directory(&node)).remove(0);
    let first = first.file_name().unwrap().to_str().unwrap().to_string();
    let day = SignedDuration::from_hours(24);
    let copied = node.copy_at(start + day, BACKUPS[1], &*directory(&node));
    assert_eq!(copied.unwrap().health.read_at, Some(start + day));

    let store = FailingStoreWrapper::new(directory(&node), move |what, name| {
        what == "read" && name.ends_with(&first)
    });
    let all = list_backups(&store, &OffsiteFilter::default()).unwrap();
    let identities = AgeIdentities::read(&node.path("private")).unwrap();
    let to = node.path("states");
    let error = fetch(
        &store,
        &all[1],
        Some(&identities),
        None,
        &to,
        None,
        &NoopMonitor,
    )
    .unwrap_err();
    assert!(
        error.is_lost(),
        "`latest` goes on with an older copy: {error}"
    );

    let copied = node.copy_at(start + day * 2, BACKUPS[1], &store).unwrap();
    assert_eq!(copied.health.read_at, Some(start + day * 2));
    assert_eq!(copied.health.lost, [], "it may come back");
    let copied = node.copy_at(start + day * 3, BACKUPS[1], &store).unwrap();
    assert_eq!(copied.health.lost[0].backup, BACKUPS[0]);
    let newest = &list_backups(&store, &OffsiteFilter::default()).unwrap()[0];
    verify(&store, newest, Some(&identities), None, &NoopMonitor).unwrap();
}

#[test]
fn packs_are_read_concurrently_and_the_first_corrupt_one_is_named() {
    let node = Node::new();
    // Too much for one pack, and zstd cannot make it smaller.
    let mut large = vec![0; 5 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut large);
    let backup = node.path("backups").join(BACKUPS[0]);
    std::fs::write(backup.join("large"), &large).unwrap();
    let mut record = node.backup(BACKUPS[0]).record;
    let sha256 = hex(digest(&SHA256, &large).as_ref());
    record.sha256.insert("large".into(), sha256);
    std::fs::write(backup.join("backup.json"), record.to_json().unwrap()).unwrap();
    node.copy(BACKUPS[0], &*directory(&node)).unwrap();
    assert_eq!(node.assert_all_come_back(&*directory(&node), "whole"), 1);

    packs(&node, &*directory(&node)).iter().for_each(damage);
    let newest = list_backups(&*directory(&node), &OffsiteFilter::default()).unwrap();
    let identities = AgeIdentities::read(&node.path("private")).unwrap();
    let listed = load_manifest(&*directory(&node), &newest[0].key, Some(&identities), None);
    let listed = listed.unwrap().head.packs;
    let [first, second] = [0, 1].map(|index| listed[index].key.clone());

    let (sender, asked) = mpsc::channel();
    let asked = Mutex::new(asked);
    let store = FailingStoreWrapper::new(directory(&node), |what, name| {
        if what == "read" && name.ends_with(&second) {
            sender.send(()).unwrap();
        } else if what == "read" && name.ends_with(&first) {
            let waited = asked.lock().unwrap().recv_timeout(Duration::from_secs(30));
            waited.expect("the second pack is read while the first one is on its way");
        }
        false
    });
    let to = node.path("states");
    let error = fetch(
        &store,
        &newest[0],
        Some(&identities),
        None,
        &to,
        None,
        &NoopMonitor,
    )
    .unwrap_err();
    assert!(error.to_string().contains(&first), "{error}");
}

#[test]
fn canceled_download_leaves_nothing_behind() {
    struct Stopped;
    impl ProgressMonitor for Stopped {
        fn step(&self, _: &'static str, _: u64) {}
        fn advance(&self, _: u64) -> ControlFlow<()> {
            ControlFlow::Break(())
        }
    }
    let node = Node::new();
    let store = directory(&node);
    node.copy(BACKUPS[0], &*store).unwrap();
    let copy = &list_backups(&*store, &OffsiteFilter::default()).unwrap()[0];
    let identities = AgeIdentities::read(&node.path("private")).unwrap();
    let to = TempDir::new().unwrap();
    let stopped = fetch(
        &*store,
        copy,
        Some(&identities),
        None,
        to.path(),
        None,
        &Stopped,
    );
    assert!(matches!(stopped, Err(FetchError::Interrupted)));
    assert_eq!(std::fs::read_dir(to.path()).unwrap().count(), 0);
}

#[test]
fn lost_offsite_backup_is_uploaded_again() {
    let node = Node::new();
    let store = directory(&node);
    let class = |copied: UploadOutcome| copied.copy.manifest.split_once('/').unwrap().0.to_string();
    let first = class(node.copy(BACKUPS[0], &*store).unwrap());
    std::fs::remove_file(&packs(&node, &*store)[0]).unwrap();
    assert_eq!(
        shown(&*store),
        [Restorability::Lost(ObjectLossKind::Missing)]
    );
    // Names have whole seconds.
    std::thread::sleep(std::time::Duration::from_millis(1100));
    let copied = node.copy(BACKUPS[0], &*store).unwrap();
    assert!(!copied.existed);
    assert_eq!(copied.health.lost, [], "the backup has a copy");
    assert_eq!(class(copied), first, "it stays as long as the lost one");
    assert!(matches!(shown(&*store)[0], Restorability::Whole { .. }));
    assert!(node.copy(BACKUPS[0], &*store).unwrap().existed);
}

#[test]
fn write_only_node_learns_of_corruption_found_by_verify() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let to = server.address.clone();
    let line = HttpServer::start(move |request| {
        let body = request.body();
        let is_read = request.what.starts_with("GET") && !request.what.contains("list-type=2");
        if is_read {
            http_response(
                403,
                "<Error><Code>AccessDenied</Code><Message>no</Message></Error>",
            )
        } else {
            request.forward(&to, &body)
        }
    });
    let direct = open_with(
        "s3://backups/a",
        &server.client_env(),
        StoreSettings::default(),
    );
    let mut settings = server.client_env();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let of_node = open_with("s3://backups/a", &settings, StoreSettings::default());
    node.copy(BACKUPS[0], &*of_node).unwrap();
    let all = direct.list("lifeboat1").unwrap();
    let pack = all.iter().find(|object| object.name.contains("/data/"));
    let pack = pack.unwrap();
    let size = pack.bytes as usize;
    direct.overwrite(&pack.name, vec![0; size].into()).unwrap();
    // Names and sizes are right.
    let copied = node.copy(BACKUPS[0], &*of_node).unwrap();
    assert!(
        copied.existed && copied.health.read_at.is_none(),
        "{copied:?}"
    );
    let copy = &list_backups(&*direct, &OffsiteFilter::default()).unwrap()[0];
    let identities = AgeIdentities::read(&node.path("private")).unwrap();
    let error = verify(&*direct, copy, Some(&identities), None, &NoopMonitor).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("The node will resend the affected data"),
        "{error}"
    );
    node.copy(BACKUPS[1], &*of_node).unwrap();
    let copy = &list_backups(&*direct, &OffsiteFilter::default()).unwrap()[0];
    verify(&*direct, copy, Some(&identities), None, &NoopMonitor).unwrap();
}

#[test]
fn what_a_rule_has_moved_to_an_archive_is_sent_again() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let to = server.address.clone();
    let is_archive = Arc::new(AtomicBool::new(false));
    let refuses = is_archive.clone();
    let line = HttpServer::start(move |request| {
        let body = request.body();
        let is_list = request.what.contains("list-type=2");
        let is_read = request.what.starts_with("GET") && !is_list;
        if is_read && request.what.contains("/data/") && refuses.load(Ordering::Relaxed) {
            let error = "<Error><Code>InvalidObjectState</Code><Message>no</Message></Error>";
            return http_response(403, error);
        }
        let answer = request.forward(&to, &body);
        if !is_list {
            return answer;
        }
        let list = String::from_utf8(answer).unwrap();
        // Keep the length unchanged to match `Content-Length`.
        let (usual, archived) = (">STANDARD</StorageClass>", ">GLACIER</StorageClass>\n");
        list.replace(usual, archived).into()
    });
    let mut settings = server.client_env();
    let locked = || StoreSettings {
        lock: ObjectLockMode::Governance,
        ..StoreSettings::default()
    };
    let (now, direct) = (
        Timestamp::now(),
        open_with("s3://backups/a", &settings, locked()),
    );
    let first = node.copy_at(now, BACKUPS[0], &*direct).unwrap();
    settings.push(("AWS_ENDPOINT_URL", format!("http://{}", line.address)));
    let store = open_with("s3://backups/a", &settings, locked());
    // An administrator can give this name to a storage class that is not an archive.
    assert!(matches!(shown(&*store)[..], [Restorability::Whole { .. }]));
    is_archive.store(true, Ordering::Relaxed);
    assert_eq!(
        shown(&*store),
        [Restorability::Lost(ObjectLossKind::Archived)]
    );
    let copied = node.copy_at(now, BACKUPS[1], &*store).unwrap();
    assert_eq!(copied.health.lost[0].loss, ObjectLossKind::Archived);
    // Each replacement would also be archived, and locked for a year.
    assert!(copied.expires < first.expires);
    assert!(copied.sent_objects > 2, "not only what has changed");
}

#[test]
fn verify_clears_a_false_manifest_marker() {
    let node = Node::new();
    let store = directory(&node);
    let copied = node.copy(BACKUPS[0], &*store).unwrap();
    let note = format!("lifeboat1/{}.damaged", copied.copy.manifest);
    store.put(&note, "a proxy has answered".into()).unwrap();
    assert_eq!(
        shown(&*store),
        [Restorability::Lost(ObjectLossKind::Damaged)]
    );
    let identities = AgeIdentities::read(&node.path("private")).unwrap();
    let copy = &list_backups(&*store, &OffsiteFilter::default()).unwrap()[0];
    verify(&*store, copy, Some(&identities), None, &NoopMonitor).unwrap();
    assert!(matches!(shown(&*store)[..], [Restorability::Whole { .. }]));
}

#[test]
fn prune_keeps_the_previous_backup_if_the_last_manifest_is_empty() {
    let node = Node::new();
    let store = directory(&node);
    let now = Timestamp::now();
    let long_ago = now - SignedDuration::from_hours(500 * 24);
    let [_, last] = BACKUPS.map(|name| node.copy_at(long_ago, name, &*store).unwrap());
    let key = OffsiteObjectKey::parse_relative(&last.copy.manifest).unwrap();
    // As after a `cp` that was interrupted.
    store.remove(&key.to_string()).unwrap();
    store.put(&key.to_string(), "".into()).unwrap();
    add_successor(&*store, key);
    prune(&*store, &OffsiteFilter::default(), false, false).unwrap();
    let left = list_backups(&*store, &OffsiteFilter::default()).unwrap();
    assert!(left.iter().any(|copy| copy.backup == BACKUPS[0]));
}

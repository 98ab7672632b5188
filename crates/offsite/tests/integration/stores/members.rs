//! Tests how `latest` is resolved when several servers share a destination. Standalone etcd servers
//! with default addresses all have the same ID.

use super::{BACKUPS, Node, open_with};
use offsite::catalog::backups::list_backups;
use offsite::catalog::cluster_backups::group_by_cluster_backup;
use offsite::catalog::filter::OffsiteFilter;
use offsite::catalog::restorability::check_restorability;
use offsite::download::error::FetchError;
use offsite::encryption::AgeIdentities;
use offsite::select::latest::{LatestOffsiteBackup, resolve_latest};
use offsite::store::StoreSettings;
use policy::metadata::BackupMetadata;

#[test]
fn latest_is_ambiguous_between_servers_with_the_same_id() {
    let (one, other) = (Node::new(), Node::new());
    std::fs::copy(one.path("public"), other.path("public")).unwrap();
    other.change(|record| record.node = "app-2".into());
    std::fs::create_dir(one.path("store")).unwrap();
    let url = format!("file://{}", one.path("store").display());
    let store = open_with(&url, &[], StoreSettings::default());
    for name in BACKUPS {
        one.copy(name, &*store).unwrap();
    }
    other.copy(BACKUPS[0], &*store).unwrap();
    let mut all = list_backups(&*store, &OffsiteFilter::default()).unwrap();
    check_restorability(&*store, &mut all).unwrap();
    assert_eq!(group_by_cluster_backup(all.clone()).len(), 3);
    let all: Vec<_> = all.iter().collect();
    let identities = AgeIdentities::read(&one.path("private")).unwrap();
    let found = resolve_latest(&*store, &all, Some(&identities), None);
    let error = found.err().expect("a question for the person");
    assert!(
        matches!(error, FetchError::MultipleServers { .. }),
        "{error}"
    );
}

#[test]
fn latest_skips_the_first_backup_of_a_member_without_quorum() {
    let (well, cut_off) = (Node::new(), Node::new());
    std::fs::copy(well.path("public"), cut_off.path("public")).unwrap();
    well.change(|record| record.snapshot.revision = 900);
    cut_off.change(|record| {
        (record.node, record.member.id) = ("cut-off".into(), "c".into());
        (record.snapshot.revision, record.linearized) = (500, false);
        record.incarnation = Some("2026-01-01_000000".into());
    });
    let found = well.latest_after(&[(&well, BACKUPS[0]), (&cut_off, BACKUPS[1])]);
    assert_eq!((found.best.revision, found.possible.len()), (900, 0));
}

#[test]
fn a_compaction_that_removes_the_last_deletion_is_not_taken_for_a_loss() {
    let node = Node::new();
    node.change(|record| {
        record.incarnation = Some("2026-01-01_000000".into());
        record.snapshot.revision = 101;
    });
    node.latest_after(&[(&node, BACKUPS[0])]);
    node.change(|record| (record.snapshot.revision, record.snapshot.compact_revision) = (99, 101));
    let found = node.latest_after(&[(&node, BACKUPS[1])]);
    assert_eq!((found.best.revision, found.possible.len()), (99, 0));
}

impl Node {
    /// Uploads the backups to one destination and resolves `latest`.
    fn latest_after(&self, backups: &[(&Node, &str)]) -> LatestOffsiteBackup {
        std::fs::create_dir_all(self.path("store")).unwrap();
        let url = format!("file://{}", self.path("store").display());
        let store = open_with(&url, &[], StoreSettings::default());
        for (node, name) in backups {
            node.copy(name, &*store).unwrap();
        }
        let all = list_backups(&*store, &OffsiteFilter::default()).unwrap();
        let all: Vec<_> = all.iter().collect();
        let identities = AgeIdentities::read(&self.path("private")).unwrap();
        resolve_latest(&*store, &all, Some(&identities), None)
            .unwrap()
            .unwrap()
    }

    fn change(&self, change: impl Fn(&mut BackupMetadata)) {
        for name in BACKUPS {
            let path = self.path("backups").join(name).join("backup.json");
            let mut record = BackupMetadata::from_json(&std::fs::read(&path).unwrap()).unwrap();
            change(&mut record);
            std::fs::write(path, record.to_json().unwrap()).unwrap();
        }
    }
}

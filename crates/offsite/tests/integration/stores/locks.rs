//! Tests that Object Lock prevents the deletion of off-site backups before they expire.

use super::{BACKUPS, Node, open_with};
use offsite::catalog::filter::OffsiteFilter;
use offsite::prune::prune;
use offsite::store::{ObjectLockMode, StoreSettings};
use test_support::object_stores::TestS3Server;

#[test]
fn administrator_cannot_delete_a_locked_backup() {
    let node = Node::new();
    let Some(server) = TestS3Server::start(node.dir.path()) else {
        return;
    };
    let store = |lock| {
        let settings = StoreSettings {
            lock,
            ..StoreSettings::default()
        };
        open_with("s3://backups", &server.client_env(), settings)
    };
    // A locked backup must not depend on unlocked objects.
    let unlocked = node
        .copy(BACKUPS[0], &*store(ObjectLockMode::None))
        .unwrap();
    let store = store(ObjectLockMode::Compliance);
    let locked = node.copy(BACKUPS[1], &*store).unwrap();
    // Otherwise no backup of this month would be locked for longer than a day.
    assert!(locked.expires >= unlocked.expires);
    let pruned = prune(&*store, &OffsiteFilter::default(), true, false).unwrap();
    assert_eq!((pruned.removed, pruned.kept), (0, 4));
    // The locked objects are a pack, the manifest and its `.needs` object.
    assert_eq!(server.try_delete_all_versions(), 3);
    assert_eq!(node.assert_all_come_back(&*store, "locked"), 1);
}

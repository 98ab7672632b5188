//! Tests that the change log does not wait for a long backup.

use crate::support::node::{
    BackupServerProcess, backup_once, fill_with_noise, names, partial_bytes, wait_until,
};
use repository::change_log::ChangeLog;
use std::time::Duration;
use test_support::etcd_binaries::require_default;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::TestEtcd;

#[test]
fn the_log_catches_up_from_a_snapshot_while_a_backup_is_running() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 40);
    let repository = server.dir().join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    // Verifying the server's first backup takes well over a minute.
    let agent = BackupServerProcess::start(&server, &repository, &["--max-bandwidth=1MiB/s"]);
    let log = ChangeLog::inside(&repository);
    wait_until("the backup and the watch", || {
        partial_bytes(&repository)
            .filter(|bytes| *bytes > 2 << 20)
            .and(log.confirmed_revisions().pop())
    });

    // After a pause, the server distrusts its watch, and these are too many changes to replay.
    agent.signal("-STOP");
    let client = server.client();
    client.transact_many(vec![
        vec![TxnOperation::Put(b"key".into(), Vec::new(), 0)];
        1100
    ]);
    std::thread::sleep(Duration::from_secs(4));
    agent.signal("-CONT");
    let revision = client.member_id_and_revision().1;
    wait_until("the changes", || {
        log.list_segments()
            .unwrap()
            .pop()
            .filter(|last| last.name.to.main() == revision)
    });
    assert_eq!(log.coverage().unwrap().unwrap().gaps, 0);
    assert_eq!(
        ["backup", "partial"].map(|kind| names(&repository, kind).len()),
        [1, 1]
    );
}

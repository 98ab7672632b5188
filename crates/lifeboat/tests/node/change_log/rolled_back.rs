//! Tests that the change log stays with its own backups after etcd was rolled back by other means.

use crate::support::node::restore::{log_backup, start_restored};
use crate::support::node::{backup_once, names, text};
use std::process::Command;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

#[test]
fn a_backup_in_the_middle_of_a_segment_is_still_continued() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut server = TestEtcd::start(&binaries);
    let (repository, saved) = (server.dir().join("backups"), server.dir().join("saved"));
    let back_up =
        |server: &TestEtcd| assert!(backup_once(server, &repository, &[]).status.success());
    let end_segment = |server: &TestEtcd| {
        back_up(server);
        log_backup(&repository);
        std::fs::remove_dir_all(repository.join(&names(&repository, "backup")[0])).unwrap();
    };
    server.client().put(b"key", b"shared");
    end_segment(&server);
    server.stop();
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(server.data_dir())
            .arg(&saved)
            .status()
            .unwrap()
            .success()
    );
    server.restart(&binaries);

    // Only the saved data still has the last record of the first segment.
    let client = server.client();
    client.compact(client.put(b"key", b"compacted"));
    client.put(b"key", b"backed up");
    back_up(&server);
    let revision = client.put(b"key", b"logged").to_string();
    end_segment(&server);

    server.crash();
    std::fs::remove_dir_all(server.data_dir()).unwrap();
    std::fs::rename(saved, server.data_dir()).unwrap();
    server.restart(&binaries);
    back_up(&server);
    let from = [
        "--backup-dir",
        text(&repository),
        "--at-revision",
        &revision,
    ];
    let (restored, _) = start_restored(&binaries, "latest", &from);
    assert_eq!(
        restored.etcdctl_ok(&["get", "key", "--print-value-only"]),
        "logged\n"
    );
}

//! Tests that every node keeps taking backups during a rolling etcd upgrade.

use crate::support::node::{
    BackupServerProcess, assert_all_whole, lifeboat, names, text, told, wait_until,
};
use serde_json::Value;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require};
use test_support::etcd_client::BlockingEtcdClient;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};

fn newest_record(repository: &Path) -> Option<Value> {
    let newest = names(repository, "backup").into_iter().next()?;
    let json = std::fs::read(repository.join(newest).join("backup.json")).ok()?;
    serde_json::from_slice(&json).ok()
}

#[test]
fn backups_stay_intact_during_upgrade_from_3_5_to_3_6() {
    let (Some(old), Some(new)) = (
        require(EtcdMinorVersion(3, 5)),
        require(EtcdMinorVersion(3, 6)),
    ) else {
        return;
    };
    let mut servers = TestEtcd::start_cluster(&old, &TestEtcdOptions::default(), 3);
    let dir = TempDir::new().unwrap();
    let repositories: Vec<_> = (0..3)
        .map(|node| dir.path().join(node.to_string()))
        .collect();
    let mut agents: Vec<_> = servers
        .iter()
        .zip(&repositories)
        .map(|(server, repository)| {
            let logs = repository.with_extension("logs");
            std::fs::create_dir(&logs).unwrap();
            let flags = ["--schedule", "@every 1s", "--type", "None"];
            BackupServerProcess::start_logging_in(server, repository, &logs, &flags)
        })
        .collect();
    // Write continuously, through whichever member is up.
    let acknowledged = AtomicI64::new(0);
    let endpoints: Vec<_> = servers
        .iter()
        .map(|server| server.endpoint.clone())
        .collect();
    std::thread::scope(|scope| {
        // Dropping this stops the writer, even if the test panics.
        let running = std::sync::Arc::new(());
        let test = std::sync::Arc::downgrade(&running);
        let (endpoints, acknowledged) = (&endpoints, &acknowledged);
        scope.spawn(move || {
            let clients: Vec<_> = endpoints
                .iter()
                .map(|at| BlockingEtcdClient::connect(at))
                .collect();
            for number in 0usize.. {
                if test.strong_count() == 0 {
                    return;
                }
                let key = format!("/registry/pods/{}", number % 500);
                let client = &clients[number % clients.len()];
                if let Some(revision) = client.try_put(key.as_bytes(), &[7; 300]) {
                    acknowledged.store(revision, Ordering::Relaxed);
                }
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        });
        for (server, repository) in servers.iter_mut().zip(&repositories) {
            let version = |version: &str| {
                wait_until(&format!("a backup of {version}"), || {
                    let record = newest_record(repository)?;
                    let found = record["member"]["etcd_version"].as_str()?.to_string();
                    found.starts_with(version).then_some(record)
                })
            };
            version("3.5.");
            server.stop();
            server.restart(&new);
            version("3.6.");
        }
        // Once all members are upgraded, the cluster version and the storage version follow.
        for repository in &repositories {
            wait_until("the new storage version", || {
                let record = newest_record(repository)?;
                (record["snapshot"]["storage_version"] == "3.6.0").then_some(())
            });
        }
    });
    let written = acknowledged.load(Ordering::Relaxed);
    for ((agent, repository), server) in agents.iter_mut().zip(&repositories).zip(&servers) {
        wait_until("a backup with all that was written", || {
            let record = newest_record(repository)?;
            (record["snapshot"]["revision"].as_i64()? >= written).then_some(())
        });
        assert_eq!(agent.terminate(), Some(0));
        assert_all_whole(repository);
        assert_eq!(names(repository, "foreign"), [""; 0]);
        // A successful scrub also mentions corruption.
        let log = agent.log().replace("no corruption found", "");
        assert!(!log.contains("corrupt"), "{log}");
        let newest = names(repository, "backup").remove(0);
        let output = lifeboat(&[
            "verify",
            text(&repository.join(newest)),
            "--against",
            &server.endpoint,
        ]);
        assert!(output.status.success(), "{}", told(&output));
    }
}

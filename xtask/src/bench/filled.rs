//! Starts etcd servers that are filled with test data.

use anyhow::Result;
use std::path::Path;
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};

/// Saves a snapshot of a newly filled server.
pub(super) fn make_snapshot(
    binaries: &EtcdInstallation,
    size_mib: u64,
    keys: u64,
    out: &Path,
) -> Result<()> {
    let server = filled_server(binaries, size_mib, keys, None);
    let saved = server.snapshot("snapshot.db", &[]);
    std::fs::copy(&saved, out)?;
    Ok(())
}

/// Starts a server and fills it to the given size, with overwrites and deletions. It only syncs its
/// writes if `disk` is set.
pub(super) fn filled_server(
    binaries: &EtcdInstallation,
    size_mib: u64,
    keys: u64,
    disk: Option<&Path>,
) -> TestEtcd {
    const CHANGES_AT_ONCE: u64 = 64;
    let mut flags = vec![
        format!("--quota-backend-bytes={}", (size_mib + 4096) << 20),
        "--snapshot-count=1000000".into(),
    ];
    if disk.is_none() {
        flags.push("--unsafe-no-fsync".into());
    }
    let options = TestEtcdOptions {
        flags,
        disk: disk.map(Path::to_path_buf),
        ..TestEtcdOptions::default()
    };
    let server = TestEtcd::start_with(binaries, &options);
    let client = server.client();
    // Each key is written about three times.
    let changes = keys * 3;
    let value_bytes = ((size_mib << 20) / changes).saturating_sub(130).max(16) as usize;
    println!(
        "filling etcd {} with {changes} changes of {value_bytes} bytes",
        binaries.version
    );
    let change = |number: u64| {
        let key = format!(
            "/registry/pods/namespace-{:04}/pod-{:08}",
            number % 97,
            number % keys
        );
        if number % 50 == 49 {
            return TxnOperation::DeleteRange(key.into_bytes(), Vec::new());
        }
        // A drill fails unless the values are objects.
        let start = r#"{"kind":"Pod","apiVersion":"v1","padding":""#;
        let padding =
            format!("{number:08}").repeat(value_bytes.saturating_sub(start.len()) / 8 + 1);
        TxnOperation::Put(
            key.into_bytes(),
            format!("{start}{padding}\"}}").into_bytes(),
            0,
        )
    };
    client.transact_many((0..changes / CHANGES_AT_ONCE).map(|batch| {
        (0..CHANGES_AT_ONCE)
            .map(|index| change(batch * CHANGES_AT_ONCE + index))
            .collect()
    }));
    server
}

pub(super) fn pod_key(number: u64) -> String {
    format!(
        "/registry/pods/namespace-{:04}/pod-{number:08}",
        number % 97
    )
}

/// Starts a server on `disk` and writes each key once, so that a compaction leaves it full.
pub(super) fn server_with_objects(
    binaries: &EtcdInstallation,
    (keys, value_bytes): (u64, usize),
    disk: &Path,
) -> TestEtcd {
    let flags = [
        "--quota-backend-bytes=34359738368",
        "--max-txn-ops=1000",
        // Otherwise etcd keeps all the large transactions in memory and in its WAL.
        "--snapshot-count=1000",
        "--snapshot-catchup-entries=100",
    ];
    let options = TestEtcdOptions {
        flags: flags.map(String::from).into(),
        disk: Some(disk.into()),
        ..TestEtcdOptions::default()
    };
    let server = TestEtcd::start_with(binaries, &options);
    println!(
        "filling etcd {} with {keys} keys of {value_bytes} bytes",
        binaries.version
    );
    let (client, count) = (
        server.client(),
        ((1 << 20) / value_bytes).clamp(1, 1000) as u64,
    );
    let put = |number: u64| {
        TxnOperation::Put(
            pod_key(number).into_bytes(),
            number.to_le_bytes().repeat(value_bytes / 8),
            0,
        )
    };
    let mut batches = (0..keys)
        .step_by(count as usize)
        .map(|first| (first..keys.min(first + count)).map(put).collect())
        .peekable();
    // etcd times out if too many large transactions wait.
    while batches.peek().is_some() {
        client.transact_many(batches.by_ref().take(4));
    }
    server
}

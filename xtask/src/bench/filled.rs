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

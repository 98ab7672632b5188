//! Fills etcd up to its quota.

use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};

pub(crate) const MIB: usize = 1 << 20;
pub(crate) const QUOTA_MIB: usize = 24;
pub(crate) const VALUE: usize = 256 << 10;
/// Few enough keys that their live values use a small part of the quota.
pub(crate) const KEYS: usize = 4;

pub(crate) fn quota(mib: usize) -> TestEtcdOptions {
    TestEtcdOptions {
        flags: vec![format!("--quota-backend-bytes={}", mib * MIB)],
        ..TestEtcdOptions::default()
    }
}

/// Writes until etcd refuses it. With few keys, it is full of old versions.
pub(crate) fn fill_up(server: &TestEtcd, keys: usize) {
    let client = server.client();
    let mut number = 0;
    while client.put_unless_full(&key(number % keys), &vec![number as u8; VALUE]) {
        number += 1;
        // The quota counts only committed data, so a fast machine would otherwise write far more.
        if number.is_multiple_of(16) {
            client.force_commit();
        }
        assert!(number < 10_000, "it has no quota");
    }
}

/// Starts an etcd whose live objects alone exceed its quota, and which has raised the alarm.
pub(crate) fn start_full_of_objects(binaries: &EtcdInstallation) -> TestEtcd {
    // The quota also counts free pages, whose number depends on when etcd commits. Writing before
    // the quota applies is the only way to store a known amount of data.
    let mut server = TestEtcd::start(binaries);
    let client = server.client();
    for number in 0..QUOTA_MIB * MIB / VALUE {
        client.put(&key(number), &vec![number as u8; VALUE]);
    }
    client.defragment();
    drop(client);
    server.stop();
    server.add_flags(quota(QUOTA_MIB).flags);
    server.restart(binaries);
    assert!(!server.client().put_unless_full(b"/test", b""));
    server
}

pub(crate) fn key(number: usize) -> Vec<u8> {
    format!("/registry/configmaps/shop/{number}").into_bytes()
}

/// Three members, the first one with a smaller quota, and its name.
pub(crate) fn with_one_smaller_quota(binaries: &EtcdInstallation) -> (String, Vec<TestEtcd>) {
    let sizes = [QUOTA_MIB, 4 * QUOTA_MIB, 4 * QUOTA_MIB];
    let mut members: Vec<_> = sizes
        .iter()
        .map(|mib| PreparedMember::with(binaries, &quota(*mib)))
        .collect();
    let cluster: Vec<_> = members
        .iter()
        .map(|member| format!("{}={}", member.name(), member.peer_url()))
        .collect();
    for member in &mut members {
        member.flag(&format!("--initial-cluster={}", cluster.join(",")));
    }
    let small = members[0].name().to_string();
    (small, PreparedMember::start(members))
}

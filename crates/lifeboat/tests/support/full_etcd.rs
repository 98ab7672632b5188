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
    fill_from(server, 0, keys);
}

/// Returns the number of writes.
pub(crate) fn fill_from(server: &TestEtcd, first: usize, keys: usize) -> usize {
    let client = server.client();
    let mut number = first;
    while client.put_unless_full(&key(number % keys), &vec![number as u8; VALUE]) {
        number += 1;
        // The quota counts only committed data, so a fast machine would otherwise write far more.
        if number.is_multiple_of(16) {
            client.force_commit();
        }
        assert!(number < 10_000, "it has no quota");
    }
    number
}

/// Fills etcd until the live objects alone exceed the quota.
pub(crate) fn fill_with_objects(server: &TestEtcd) {
    let written = fill_from(server, 0, usize::MAX);
    // Defragmenting releases free pages, which makes space for more objects.
    server.client().defragment();
    server.etcdctl_ok(&["alarm", "disarm"]);
    fill_from(server, written, usize::MAX);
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

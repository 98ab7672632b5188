//! Reads node Leases, which each kubelet renews every 10 s.

use crate::stored_fields::protobuf_message;
use etcd_file::wire::{first_field, first_number};

/// Key prefixes of node Leases: the default, and OpenShift's.
pub const NODE_LEASE_PREFIXES: [&str; 2] = [
    "/registry/leases/kube-node-lease/",
    "/kubernetes.io/leases/kube-node-lease/",
];

/// Returns a Lease's `renewTime` in Unix seconds (kubernetes/kubernetes: `generated.proto` of
/// `k8s.io/api/coordination/v1`).
#[must_use]
pub fn renewed_at_s(value: &[u8]) -> Option<i64> {
    let spec = first_field(protobuf_message(value)?, 2)?;
    Some(first_number(first_field(spec, 4)?, 1)?.cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_renew_time() {
        let field = |number: u8, content: &[u8]| {
            [&[number << 3 | 2, content.len() as u8], content].concat()
        };
        let time = [1 << 3, 0x85, 0x01];
        let spec = [field(1, b"node1"), vec![2 << 3, 40], field(4, &time)].concat();
        let lease = [field(1, b""), field(2, &spec)].concat();
        let stored = [&b"k8s\0"[..], &field(1, b""), &field(2, &lease)].concat();
        assert_eq!(renewed_at_s(&stored), Some(133));
        for other in [&b"{}"[..], b"k8s\0", &stored[..stored.len() - 2]] {
            assert_eq!(renewed_at_s(other), None);
        }
    }
}

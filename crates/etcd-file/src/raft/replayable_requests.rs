//! Selects the requests that can be replayed in a cluster with different members, and builds a
//! marker that shows when etcd has applied them (etcd-io/etcd:
//! `api/etcdserverpb/raft_internal.proto`).

use super::protobuf;
use super::wal_reader::WalEntry;
use crate::mvcc::startup_checks::NO_SPACE;
use crate::protobuf_wire;

const V2: u64 = 2;
const RANGE: u64 = 3;
const ALARM: u64 = 10;
const AUTHENTICATE: u64 = 1012;
/// Fields from this number up set member attributes, versions and downgrades.
const FIRST_MEMBERSHIP_FIELD: u64 = 1300;

/// Returns whether an entry can change keys, leases, alarms, users or roles.
#[must_use]
pub fn changes_data(entry: &WalEntry<'_>) -> bool {
    for (field, _) in protobuf_wire::all_fields(entry.data).flatten() {
        // A plain request of the v2 API has its method in the same field.
        if matches!(field, V2 | RANGE | AUTHENTICATE | FIRST_MEMBERSHIP_FIELD..) {
            return false;
        }
    }
    entry.is_request() && !entry.data.is_empty()
}

/// Encodes a request that raises a member's `NOSPACE` alarm. etcd applies it in any state, and it
/// leaves a trace in the database without creating a revision.
#[must_use]
pub fn no_space_alarm_request(member_id: u64) -> Vec<u8> {
    const ACTIVATE: u64 = 1;
    let alarm = protobuf::numbers(&[ACTIVATE, member_id, NO_SPACE]);
    // The request's ID. Without one, etcd expects a header.
    let mut request = protobuf::numbers(&[1]);
    protobuf::bytes(&mut request, ALARM, &alarm);
    request
}

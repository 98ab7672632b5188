//! Encodes raft membership messages.

use super::protobuf;
use crate::membership::MemberIdentity;

/// Encodes a `ConfChange` that adds a voter. etcd bootstraps a cluster with one per member.
pub(super) fn encode_add_member(member: &MemberIdentity) -> Vec<u8> {
    let mut change = Vec::new();
    protobuf::number(&mut change, 1, 0);
    protobuf::number(&mut change, 2, 0);
    protobuf::number(&mut change, 3, member.id);
    protobuf::bytes(&mut change, 4, &member.json());
    change
}

/// Encodes a `ConfState` with these voters and no change in progress.
pub(super) fn encode_conf_state(ids: &[u64]) -> Vec<u8> {
    let mut state = Vec::new();
    for id in ids {
        protobuf::number(&mut state, 1, *id);
    }
    protobuf::number(&mut state, 5, 0);
    state
}

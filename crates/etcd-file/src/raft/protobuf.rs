//! Encodes raft's protobuf messages, including zero values, as etcd does up to 3.6. Every version
//! accepts them.

use crate::membership::NewClusterMember;
use crate::protobuf_wire::write_varint;

/// Appends a varint field.
pub(super) fn number(message: &mut Vec<u8>, field: u64, value: u64) {
    write_varint(message, field << 3);
    write_varint(message, value);
}

/// Encodes a message that starts with these varint fields, numbered from 1.
pub(super) fn numbers(values: &[u64]) -> Vec<u8> {
    let mut message = Vec::new();
    for (field, value) in (1..).zip(values) {
        number(&mut message, field, *value);
    }
    message
}

/// Appends a length-delimited field.
pub(super) fn bytes(message: &mut Vec<u8>, field: u64, value: &[u8]) {
    write_varint(message, field << 3 | 2);
    write_varint(message, value.len() as u64);
    message.extend_from_slice(value);
}

/// Encodes a `ConfChange` that adds a voter. etcd bootstraps a cluster with one per member.
pub(super) fn encode_add_member(member: &NewClusterMember) -> Vec<u8> {
    let mut change = numbers(&[0, 0, member.id]);
    bytes(&mut change, 4, &member.json());
    change
}

/// Encodes a `ConfState` with these voters and no change in progress.
pub(super) fn encode_conf_state(ids: &[u64]) -> Vec<u8> {
    let mut state = Vec::new();
    for id in ids {
        number(&mut state, 1, *id);
    }
    number(&mut state, 5, 0);
    state
}

//! Encodes protobuf fields, including zero values, as etcd does up to 3.6. Every version accepts
//! them.

use crate::protobuf_wire::write_varint;

/// Appends a varint field.
pub(super) fn number(message: &mut Vec<u8>, field: u64, value: u64) {
    write_varint(message, field << 3);
    write_varint(message, value);
}

/// Appends a length-delimited field.
pub(super) fn bytes(message: &mut Vec<u8>, field: u64, value: &[u8]) {
    write_varint(message, field << 3 | 2);
    write_varint(message, value.len() as u64);
    message.extend_from_slice(value);
}

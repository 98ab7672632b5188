//! Parses small protobuf messages as strictly as any version of etcd: 3.4 to 3.6 reject a known
//! field with the wrong wire type, and 3.7 rejects numbers that the others accept. etcd-lifeboat's
//! own formats use the same varints.

pub(crate) const MAX_FIELD_NUMBER: u64 = (1 << 29) - 1;

/// The expected type of a known field.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WireFieldType {
    /// An integer, bool or enum.
    Number,
    /// Bytes or a string.
    Bytes,
    /// A message with these fields, which are numbered from 1.
    Message(&'static [WireFieldType]),
}

/// A field's value, by wire type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WireValue<'b> {
    /// A varint.
    Number(u64),
    /// Bytes, a string or a nested message.
    Bytes(&'b [u8]),
    /// A 32-bit or 64-bit value, such as a float.
    Fixed(u64),
}

/// Why a protobuf message cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidProtobuf(pub(crate) &'static str);

/// Parses a message whose `fields` are numbered from 1. Calls `on_field` for each known top-level
/// field and skips unknown ones.
pub(crate) fn read<'b>(
    bytes: &'b [u8],
    fields: &[WireFieldType],
    on_field: &mut dyn FnMut(u64, WireValue<'b>),
) -> Result<(), InvalidProtobuf> {
    for field in all_fields(bytes) {
        let (number, content) = field?;
        let known = usize::try_from(number - 1)
            .ok()
            .and_then(|at| fields.get(at));
        let content = match (known, content) {
            (None, _) => continue,
            (Some(_), WireValue::Fixed(_)) => return Err(InvalidProtobuf("unsupported wire type")),
            (Some(WireFieldType::Number), number @ WireValue::Number(_)) => number,
            (Some(WireFieldType::Bytes), bytes @ WireValue::Bytes(_)) => bytes,
            (Some(WireFieldType::Message(fields)), WireValue::Bytes(inner)) => {
                read(inner, fields, &mut |_, _| {})?;
                WireValue::Bytes(inner)
            }
            (Some(_), _) => return Err(InvalidProtobuf("wrong wire type for field")),
        };
        on_field(number, content);
    }
    Ok(())
}

/// Returns the number and value of each field. Ends after the first invalid field.
pub fn all_fields(
    mut bytes: &[u8],
) -> impl Iterator<Item = Result<(u64, WireValue<'_>), InvalidProtobuf>> {
    std::iter::from_fn(move || {
        let field = (!bytes.is_empty()).then(|| next_field(std::mem::take(&mut bytes)))?;
        Some(field.map(|(number, content, rest)| {
            bytes = rest;
            (number, content)
        }))
    })
}

pub(crate) fn has_field(bytes: &[u8], wanted: u64) -> Result<bool, InvalidProtobuf> {
    for field in all_fields(bytes) {
        if field?.0 == wanted {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the first length-delimited field with this number. Stops at the first invalid field.
#[must_use]
pub fn first_field(bytes: &[u8], field: u64) -> Option<&[u8]> {
    fields(bytes, field).next()
}

/// Returns the first varint field with this number.
#[must_use]
pub fn first_number(bytes: &[u8], wanted: u64) -> Option<u64> {
    all_fields(bytes).find_map(|field| match field {
        Ok((number, WireValue::Number(content))) if number == wanted => Some(content),
        _ => None,
    })
}

/// Returns all length-delimited fields with this number.
pub fn fields(bytes: &[u8], wanted: u64) -> impl Iterator<Item = &[u8]> {
    all_fields(bytes).filter_map(move |field| match field {
        Ok((number, WireValue::Bytes(content))) if number == wanted => Some(content),
        _ => None,
    })
}

/// Parses one field, and returns its number, its value and the remaining bytes.
pub fn next_field(bytes: &[u8]) -> Result<(u64, WireValue<'_>, &[u8]), InvalidProtobuf> {
    const NUMBER: u64 = 0;
    const FIXED64: u64 = 1;
    const BYTES: u64 = 2;
    const FIXED32: u64 = 5;
    let (tag, rest) = varint(bytes).ok_or(InvalidProtobuf("missing field number"))?;
    let (number, wire_type) = (tag >> 3, tag & 7);
    if !(1..=MAX_FIELD_NUMBER).contains(&number) {
        return Err(InvalidProtobuf("invalid field number"));
    }
    match wire_type {
        NUMBER => {
            let (value, rest) = varint(rest).ok_or(InvalidProtobuf("truncated varint"))?;
            Ok((number, WireValue::Number(value), rest))
        }
        BYTES => {
            let (len, rest) = varint(rest).ok_or(InvalidProtobuf("truncated field length"))?;
            let (value, rest) = split_at(rest, len)?;
            Ok((number, WireValue::Bytes(value), rest))
        }
        FIXED64 | FIXED32 => {
            let (value, rest) = split_at(rest, if wire_type == FIXED64 { 8 } else { 4 })?;
            let value = value.iter().rev();
            let value = value.fold(0, |value, byte| value << 8 | u64::from(*byte));
            Ok((number, WireValue::Fixed(value), rest))
        }
        _ => Err(InvalidProtobuf("unsupported wire type")),
    }
}

fn split_at(bytes: &[u8], len: u64) -> Result<(&[u8], &[u8]), InvalidProtobuf> {
    let len = usize::try_from(len).ok();
    let split = len.and_then(|len| bytes.split_at_checked(len));
    split.ok_or(InvalidProtobuf("field extends past the end of the message"))
}

/// Encodes a message of varint fields, omitting zeros.
pub(crate) fn write_varint_fields(numbers: &[u64]) -> Vec<u8> {
    let mut message = Vec::new();
    for (field, number) in (1..).zip(numbers).filter(|(_, number)| **number != 0) {
        write_varint(&mut message, field << 3);
        write_varint(&mut message, *number);
    }
    message
}

/// Parses a message of varint fields.
pub(crate) fn read_varint_fields<const N: usize>(
    bytes: &[u8],
) -> Result<[u64; N], InvalidProtobuf> {
    let mut numbers = [0; N];
    read(bytes, &[WireFieldType::Number; N], &mut |field, content| {
        let slot = usize::try_from(field - 1)
            .ok()
            .and_then(|at| numbers.get_mut(at));
        if let (Some(slot), WireValue::Number(number)) = (slot, content) {
            *slot = number;
        }
    })?;
    Ok(numbers)
}

/// Writes a varint: seven bits per byte, least significant first.
pub fn write_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads a varint, and returns it with the bytes after it.
pub fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    const MAX_BYTES: usize = 10;
    let mut number = 0u64;
    for (index, byte) in bytes.iter().take(MAX_BYTES).enumerate() {
        let bits = u64::from(byte & 0x7f);
        // The tenth byte has room for one bit.
        if index == MAX_BYTES - 1 && bits > 1 {
            return None;
        }
        number |= bits << (7 * index);
        if byte & 0x80 == 0 {
            return Some((number, bytes.get(index + 1..)?));
        }
    }
    None
}

/// Splits off bytes that are prefixed with a varint length, and returns them and the rest.
#[must_use]
pub fn length_prefixed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = varint(bytes)?;
    rest.split_at_checked(usize::try_from(len).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varint_round_trips_and_rejects_invalid_input() {
        for number in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX] {
            let mut bytes = Vec::new();
            write_varint(&mut bytes, number);
            let cut = &bytes[..bytes.len() - 1];
            assert_eq!(varint(cut), None);
            bytes.push(7);
            assert_eq!(varint(&bytes), Some((number, &[7][..])));
        }
        let too_large = [[0xff; 9].as_slice(), &[2]].concat();
        assert_eq!(varint(&too_large), None);
        assert_eq!(varint(&[0x80; 20]), None);
        assert_eq!(length_prefixed(&[3, 1, 2]), None);
        assert_eq!(
            length_prefixed(&[2, 1, 2, 3]),
            Some((&[1, 2][..], &[3][..]))
        );
    }

    const FIELDS: &[WireFieldType] = &[
        WireFieldType::Bytes,
        WireFieldType::Number,
        WireFieldType::Message(&[WireFieldType::Number]),
    ];

    fn read_numbers(bytes: &[u8]) -> Result<Vec<u64>, InvalidProtobuf> {
        let mut numbers = Vec::new();
        read(bytes, FIELDS, &mut |number, _| numbers.push(number))?;
        Ok(numbers)
    }

    #[test]
    fn skips_unknown_fields() {
        let bytes = b"\x0a\x01a\x10\x81\x00\x1a\x02\x08\x01\x20\x07\x29\0\0\0\0\0\0\0\0\x35\0\0\0\0\x0a\x00";
        assert_eq!(read_numbers(bytes), Ok(vec![1, 2, 3, 1]));
        assert_eq!(read_numbers(b""), Ok(vec![]));
    }

    #[test]
    fn rejects_what_any_etcd_version_rejects() {
        for (bytes, problem) in [
            (&b"\x80"[..], "missing field number"),
            (b"\x00\x00", "invalid field number"),
            (b"\x80\x80\x80\x80\x10\x01", "invalid field number"),
            (b"\x10", "truncated varint"),
            (
                b"\x10\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02",
                "truncated varint",
            ),
            (b"\x0a", "truncated field length"),
            (b"\x0a\x05abc", "extends past the end"),
            (b"\x08\x01", "wrong wire type"),
            (b"\x12\x00", "wrong wire type"),
            (b"\x11\0\0\0\0\0\0\0\0", "unsupported wire type"),
            (b"\x23\x24", "unsupported wire type"),
            (b"\x24", "unsupported wire type"),
            (b"\x1a\x01\x08", "truncated varint"),
            (b"\x29\0\0", "extends past the end"),
        ] {
            let error = read_numbers(bytes).unwrap_err();
            assert!(error.0.contains(problem), "{bytes:x?}: {error}");
        }
    }
}

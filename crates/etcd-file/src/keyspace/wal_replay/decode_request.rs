//! Decodes the WAL requests that affect keys (etcd-io/etcd:
//! `api/etcdserverpb/{raft_internal,rpc}.proto`).

use crate::protobuf_wire::WireFieldType::{Bytes, Number};
use crate::protobuf_wire::{self, InvalidProtobuf, WireFieldType, WireValue, read_varint_fields};

/// The nesting limit for transactions, deeper than any real client goes.
const MAX_DEPTH: usize = 32;

/// The parts of a request that affect keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request<'b> {
    Put(Put<'b>),
    Delete(Range<'b>),
    Transaction(Transaction<'b>),
    GrantLease {
        id: i64,
        ttl_s: i64,
    },
    RevokeLease(i64),
    RaiseAlarm {
        member: u64,
        alarm: u64,
    },
    ClearAlarm {
        member: u64,
        alarm: u64,
    },
    EnableAuth,
    /// A request that changes no keys.
    Other,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Put<'b> {
    pub(super) key: &'b [u8],
    pub(super) value: &'b [u8],
    pub(super) lease: i64,
    pub(super) keeps_value: bool,
    pub(super) keeps_lease: bool,
}

/// The keys in `key..end`. An empty `end` means only `key`, and a zero byte means no upper bound.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Range<'b> {
    pub(super) key: &'b [u8],
    pub(super) end: &'b [u8],
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Transaction<'b> {
    pub(super) compares: Vec<Compare<'b>>,
    pub(super) success: Vec<Operation<'b>>,
    pub(super) failure: Vec<Operation<'b>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Operation<'b> {
    Put(Put<'b>),
    Delete(Range<'b>),
    Transaction(Transaction<'b>),
    Nothing,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Compare<'b> {
    pub(super) result: u64,
    pub(super) target: u64,
    pub(super) range: Range<'b>,
    /// The target for which the client supplied an operand.
    pub(super) operand_kind: u64,
    pub(super) number: i64,
    pub(super) value: &'b [u8],
}

impl Compare<'_> {
    pub(super) const EQUAL: u64 = 0;
    pub(super) const GREATER: u64 = 1;
    pub(super) const LESS: u64 = 2;
    pub(super) const NOT_EQUAL: u64 = 3;
    pub(super) const VERSION: u64 = 0;
    pub(super) const CREATED: u64 = 1;
    pub(super) const MODIFIED: u64 = 2;
    pub(super) const VALUE: u64 = 3;
    pub(super) const LEASE: u64 = 4;
}

/// The client request fields of `InternalRaftRequest`: an ID followed by messages.
const REQUEST: &[WireFieldType] = &{
    let mut fields = [Bytes; 11];
    fields[0] = Number;
    fields
};
const ENABLE_AUTH: u64 = 1000;
/// The v2 API's `Request`, which 3.4 and 3.5 members also use to publish their names.
const V2_REQUEST: &[WireFieldType] = &[Number, Bytes, Bytes, Bytes, Number];

pub(super) fn parse_request(data: &[u8]) -> Result<Request<'_>, InvalidProtobuf> {
    let mut fields = Vec::new();
    let read = protobuf_wire::read(data, REQUEST, &mut |field, content| {
        if let WireValue::Bytes(bytes) = content {
            fields.push((field, bytes));
        }
    });
    if let Err(problem) = read {
        return match protobuf_wire::read(data, V2_REQUEST, &mut |_, _| {}) {
            Ok(()) => Ok(Request::Other),
            Err(_) => Err(problem),
        };
    }
    // etcd checks the fields in this order and uses the first that is set.
    for (number, parse) in PARSERS {
        if let Some((_, bytes)) = fields.iter().rev().find(|(field, _)| *field == number) {
            return parse(bytes);
        }
    }
    if protobuf_wire::has_field(data, ENABLE_AUTH)? {
        Ok(Request::EnableAuth)
    } else {
        Ok(Request::Other)
    }
}

type Parser = for<'b> fn(&'b [u8]) -> Result<Request<'b>, InvalidProtobuf>;

const PARSERS: [(u64, Parser); 7] = [
    (4, |bytes| put(bytes).map(Request::Put)),
    (5, |bytes| range(bytes).map(Request::Delete)),
    (6, |bytes| transaction(bytes, 0).map(Request::Transaction)),
    // A compaction.
    (7, |_| Ok(Request::Other)),
    (8, |bytes| {
        // The time to live comes first.
        let [ttl_s, id] = read_varint_fields(bytes)?.map(u64::cast_signed);
        Ok(Request::GrantLease { id, ttl_s })
    }),
    (9, |bytes| {
        let [id] = read_varint_fields(bytes)?;
        Ok(Request::RevokeLease(id.cast_signed()))
    }),
    (10, |bytes| {
        let [action, member, alarm] = read_varint_fields(bytes)?;
        Ok(match action {
            1 => Request::RaiseAlarm { member, alarm },
            2 => Request::ClearAlarm { member, alarm },
            _ => Request::Other,
        })
    }),
];

fn put(bytes: &[u8]) -> Result<Put<'_>, InvalidProtobuf> {
    const FIELDS: &[WireFieldType] = &[Bytes, Bytes, Number, Number, Number, Number];
    let mut put = Put::default();
    protobuf_wire::read(
        bytes,
        FIELDS,
        &mut |field, content| match (field, content) {
            (1, WireValue::Bytes(key)) => put.key = key,
            (2, WireValue::Bytes(value)) => put.value = value,
            (3, WireValue::Number(lease)) => put.lease = lease.cast_signed(),
            (5, WireValue::Number(keeps)) => put.keeps_value = keeps != 0,
            (6, WireValue::Number(keeps)) => put.keeps_lease = keeps != 0,
            _ => {}
        },
    )?;
    Ok(put)
}

fn range(bytes: &[u8]) -> Result<Range<'_>, InvalidProtobuf> {
    let mut range = Range::default();
    protobuf_wire::read(
        bytes,
        &[Bytes, Bytes, Number],
        &mut |field, content| match (field, content) {
            (1, WireValue::Bytes(key)) => range.key = key,
            (2, WireValue::Bytes(end)) => range.end = end,
            _ => {}
        },
    )?;
    Ok(range)
}

fn transaction(bytes: &[u8], depth: usize) -> Result<Transaction<'_>, InvalidProtobuf> {
    if depth > MAX_DEPTH {
        return Err(InvalidProtobuf("transactions are nested too deeply"));
    }
    let mut parts = Vec::new();
    protobuf_wire::read(bytes, &[Bytes; 3], &mut |field, content| {
        if let WireValue::Bytes(part) = content {
            parts.push((field, part));
        }
    })?;
    let mut transaction = Transaction::default();
    for (field, part) in parts {
        match field {
            1 => transaction.compares.push(compare(part)?),
            2 => transaction.success.push(operation(part, depth)?),
            3 => transaction.failure.push(operation(part, depth)?),
            _ => {}
        }
    }
    Ok(transaction)
}

fn operation(bytes: &[u8], depth: usize) -> Result<Operation<'_>, InvalidProtobuf> {
    let mut last = None;
    protobuf_wire::read(bytes, &[Bytes; 4], &mut |field, content| {
        if let (1..=4, WireValue::Bytes(part)) = (field, content) {
            last = Some((field, part));
        }
    })?;
    match last {
        // A starting member skips reads, except in nested transactions.
        Some((1, part)) if depth > 0 && range_request_revision(part)? != 0 => Err(InvalidProtobuf(
            "a nested transaction reads an earlier revision",
        )),
        Some((2, part)) => put(part).map(Operation::Put),
        Some((3, part)) => range(part).map(Operation::Delete),
        Some((4, part)) => transaction(part, depth + 1).map(Operation::Transaction),
        _ => Ok(Operation::Nothing),
    }
}

fn range_request_revision(bytes: &[u8]) -> Result<u64, InvalidProtobuf> {
    const FIELDS: &[WireFieldType] = &[Bytes, Bytes, Number, Number];
    let mut revision = 0;
    protobuf_wire::read(bytes, FIELDS, &mut |field, content| {
        if let (4, WireValue::Number(number)) = (field, content) {
            revision = number;
        }
    })?;
    Ok(revision)
}

fn compare(bytes: &[u8]) -> Result<Compare<'_>, InvalidProtobuf> {
    const RANGE_END: usize = 64;
    static FIELDS: [WireFieldType; RANGE_END] = {
        let mut fields = [Bytes; RANGE_END];
        // The result, the target, and all values but one are numbers.
        fields[0] = Number;
        fields[1] = Number;
        fields[3] = Number;
        fields[4] = Number;
        fields[5] = Number;
        fields[7] = Number;
        fields
    };
    let mut compare = Compare::default();
    protobuf_wire::read(
        bytes,
        &FIELDS,
        &mut |field, content| match (field, content) {
            (1, WireValue::Number(result)) => compare.result = result,
            (2, WireValue::Number(target)) => compare.target = target,
            (3, WireValue::Bytes(key)) => compare.range.key = key,
            (4..=6 | 8, WireValue::Number(number)) => {
                compare.operand_kind = match field {
                    4 => Compare::VERSION,
                    5 => Compare::CREATED,
                    6 => Compare::MODIFIED,
                    _ => Compare::LEASE,
                };
                compare.number = number.cast_signed();
                compare.value = &[];
            }
            (7, WireValue::Bytes(value)) => {
                compare.operand_kind = Compare::VALUE;
                compare.value = value;
                compare.number = 0;
            }
            (64, WireValue::Bytes(end)) => compare.range.end = end,
            _ => {}
        },
    )?;
    Ok(compare)
}

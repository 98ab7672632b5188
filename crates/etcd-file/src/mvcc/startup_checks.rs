//! Checks the values, other than records, that etcd must decode in order to start.
//!
//! For each rule, some version from 3.4 to 3.7 was observed to crash or lose data. A problem is an
//! error if a version that may read this file does, and a warning if etcd starts and loses nothing,
//! or only some versions fail.

use crate::finding::{Finding, printable};
use crate::protobuf_wire::WireFieldType::{Bytes, Message, Number};
use crate::protobuf_wire::{self, WireFieldType, WireValue};
use serde_json::Value as Json;

/// `User` in `api/authpb/auth.proto`: name, password, roles, options.
const USER: &[WireFieldType] = &[Bytes, Bytes, Bytes, Message(&[Number])];
/// `Role`: name, permissions (type, key, range end).
const ROLE: &[WireFieldType] = &[Bytes, Message(&[Number, Bytes, Bytes])];
/// etcd's own limit. A larger TTL overflows, and etcd deletes the lease's keys at startup.
pub(crate) const MAX_TTL_S: i64 = 9_000_000_000;

/// `AlarmType.NOSPACE` and `AlarmType.CORRUPT` in `api/etcdserverpb/rpc.proto`.
pub(crate) const NO_SPACE: u64 = 1;
pub(crate) const CORRUPT: u64 = 2;

fn error(problem: impl std::fmt::Display) -> Result<(), Finding> {
    Err(Finding::error(problem))
}

fn undecodable(subject: &str, problem: impl std::fmt::Display) -> Finding {
    Finding::error(format!("etcd cannot decode {subject}: {problem}"))
}

/// Checks a lease's ID, TTL and RemainingTTL (etcd-io/etcd: `server/lease/leasepb/lease.proto`).
pub(super) fn check_lease(key: &[u8], value: &[u8]) -> Result<(), Finding> {
    let Ok(id) = <[u8; 8]>::try_from(key).map(i64::from_be_bytes) else {
        return error(format!("lease ID is {} bytes, expected 8", key.len()));
    };
    let numbers = protobuf_wire::read_varint_fields(value)
        .map_err(|problem| undecodable("this lease", problem))?;
    let [stored_id, ttl_s, remaining_s] = numbers.map(u64::cast_signed);
    if stored_id != id || id == 0 {
        return error(format!(
            "lease {id:x}: stored ID {stored_id:x} is zero or does not match the key"
        ));
    }
    if ttl_s > MAX_TTL_S || remaining_s > MAX_TTL_S {
        let longest = ttl_s.max(remaining_s);
        return error(format!(
            "lease {id:x}: TTL is {longest}s, expected at most {MAX_TTL_S}s; etcd would \
             delete the attached keys on startup"
        ));
    }
    Ok(())
}

/// Parses a key of the `alarm` bucket into a member ID and an alarm type (`AlarmMember` in
/// `api/etcdserverpb/rpc.proto`).
pub(crate) fn parse_alarm(key: &[u8]) -> Result<(u64, u64), Finding> {
    let [member, alarm] = protobuf_wire::read_varint_fields(key)
        .map_err(|problem| undecodable("this alarm", problem))?;
    Ok((member, alarm))
}

/// Checks an entry of the `auth` bucket.
pub(super) fn check_auth(key: &[u8], value: &[u8]) -> Result<(), Finding> {
    match key {
        b"authRevision" => match <[u8; 8]>::try_from(value).map(u64::from_be_bytes) {
            Ok(revision) if revision <= i64::MAX.cast_unsigned() => Ok(()),
            Ok(revision) => error(format!(
                "authRevision is {revision}, which is not a valid revision"
            )),
            Err(_) => error(format!("authRevision is {} bytes, expected 8", value.len())),
        },
        // For any value other than 1, etcd silently starts with authentication disabled.
        b"authEnabled" if !matches!(value, [0 | 1]) => {
            error("authEnabled is neither 0 nor 1: etcd would start with authentication disabled")
        }
        _ => Ok(()),
    }
}

/// Checks an entry of the `authUsers` bucket.
pub(super) fn check_user(key: &[u8], value: &[u8]) -> Result<(), Finding> {
    let mut name: &[u8] = &[];
    let mut is_text = true;
    protobuf_wire::read(value, USER, &mut |field, content| match (field, content) {
        (1, WireValue::Bytes(bytes)) => name = bytes,
        (3, WireValue::Bytes(bytes)) => is_text &= std::str::from_utf8(bytes).is_ok(),
        _ => {}
    })
    .map_err(|problem| undecodable("this user", problem))?;
    check_name(key, name, "user")?;
    if !is_text {
        return Err(Finding::warning(
            "a user has a role whose name is not valid UTF-8: etcd 3.7 would fail to start",
        ));
    }
    Ok(())
}

/// Checks an entry of the `authRoles` bucket.
pub(super) fn check_role(key: &[u8], value: &[u8]) -> Result<(), Finding> {
    let mut name: &[u8] = &[];
    protobuf_wire::read(value, ROLE, &mut |field, content| {
        if let (1, WireValue::Bytes(bytes)) = (field, content) {
            name = bytes;
        }
    })
    .map_err(|problem| undecodable("this role", problem))?;
    check_name(key, name, "role")
}

fn check_name(key: &[u8], name: &[u8], subject: &str) -> Result<(), Finding> {
    if key == name {
        return Ok(());
    }
    let (key, name) = (printable(key), printable(name));
    error(format!(
        "{subject} \"{key}\": stored name \"{name}\" does not match the key"
    ))
}

/// Checks that a key of the `members` or `members_removed` bucket is a hexadecimal ID.
pub(super) fn check_member_id(key: &[u8]) -> Result<(), Finding> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if (1..=16).contains(&key.len()) && key.iter().all(is_digit) && !key.starts_with(b"0") {
        return Ok(());
    }
    let key = printable(key);
    error(format!("\"{key}\" is not a hexadecimal member ID"))
}

/// Checks an entry of the `cluster` bucket.
pub(super) fn check_cluster(key: &[u8], value: &[u8]) -> Result<(), Finding> {
    match key {
        b"clusterVersion" if !is_version(value, true) => {
            let value = printable(value);
            error(format!(
                "cluster version is \"{value}\", expected a version such as 3.6.0"
            ))
        }
        b"downgrade" => check_downgrade(value),
        _ => Ok(()),
    }
}

/// Checks the downgrade state (etcd-io/etcd: `server/etcdserver/version/downgrade.go`). Go matches
/// field names case-insensitively and uses the last duplicate.
fn check_downgrade(value: &[u8]) -> Result<(), Finding> {
    let fields = match serde_json::from_slice(value) {
        Ok(Json::Null) => return Ok(()),
        Ok(Json::Object(fields)) => fields,
        _ => return error("downgrade state: invalid JSON"),
    };
    let (mut target, mut enabled) = (String::new(), false);
    for (name, value) in fields {
        match (name.to_lowercase().as_str(), value) {
            ("target-version", Json::String(version)) => target = version,
            ("enabled", Json::Bool(flag)) => enabled = flag,
            ("target-version" | "enabled", Json::Null) => {}
            ("target-version" | "enabled", _) => {
                return error(format!("downgrade state: {name} has the wrong type"));
            }
            _ => {}
        }
    }
    if enabled && !is_version(target.as_bytes(), false) {
        return error(format!(
            "a downgrade is in progress, but its target \"{}\" is not a valid version",
            printable(target.as_bytes())
        ));
    }
    Ok(())
}

/// Checks the storage version in bucket `meta`. etcd treats an invalid one as missing.
pub(super) fn check_storage_version(value: &[u8]) -> Result<(), Finding> {
    if !is_version(value, false) {
        let value = printable(value);
        return Err(Finding::warning(format!(
            "storage version is \"{value}\", expected a version such as 3.6.0; etcd treats \
             it as missing"
        )));
    }
    let mut numbers = value.split(|byte| *byte == b'.');
    let (major, minor) = (numbers.next(), numbers.next());
    let old = matches!(minor, Some(b"0" | b"1" | b"2" | b"3" | b"4"));
    if major != Some(b"3") || old {
        let value = printable(value);
        return error(format!(
            "storage version is {value}, expected 3.5.0 or a later 3.x version"
        ));
    }
    Ok(())
}

/// Returns whether `text` is `X.Y.Z` without leading zeros. With `require_v3`, `X` must be 3.
fn is_version(text: &[u8], require_v3: bool) -> bool {
    const MAX_DIGITS: usize = 9;
    let is_number = |part: &[u8]| {
        (1..=MAX_DIGITS).contains(&part.len())
            && part.iter().all(u8::is_ascii_digit)
            && (part == b"0" || !part.starts_with(b"0"))
    };
    let parts: Vec<_> = text.split(|byte| *byte == b'.').collect();
    parts.len() == 3
        && parts.iter().all(|part| is_number(part))
        && !(require_v3 && parts.first() != Some(&&b"3"[..]))
}

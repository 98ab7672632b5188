//! Decodes types that have a custom JSON form (kubernetes/apimachinery: `pkg/apis/meta/v1`,
//! `pkg/api/resource`, `pkg/util/intstr`, `pkg/runtime`).

use super::error::ObjectDecodeError;
use etcd_file::protobuf_wire::{WireValue, all_fields, first_field};
use jiff::Timestamp;
use serde_json::Value;

/// Returns `None` if `name` is not one of the special types.
pub(super) fn decode_special(
    name: &str,
    message: &[u8],
) -> Option<Result<Value, ObjectDecodeError>> {
    Some(match name {
        "Time" => time(message, 1_000_000_000, "%Y-%m-%dT%H:%M:%SZ"),
        "MicroTime" => time(message, 1000, "%Y-%m-%dT%H:%M:%S%.6fZ"),
        "Duration" => Ok(duration(number(message, 1)).into()),
        "Quantity" => Ok(match text(message, 1) {
            amount if amount.is_empty() => "0".into(),
            amount => amount.into(),
        }),
        "IntOrString" => Ok(match number(message, 1) {
            0 => number(message, 2).into(),
            _ => text(message, 3).into(),
        }),
        "Json" => match first_field(message, 1) {
            None | Some([]) => Ok(Value::Null),
            Some(raw) => serde_json::from_slice(raw).map_err(|error| {
                ObjectDecodeError::Corrupt(format!("invalid embedded JSON: {error}"))
            }),
        },
        _ => return None,
    })
}

pub(super) fn text(message: &[u8], field: u64) -> String {
    String::from_utf8_lossy(first_field(message, field).unwrap_or_default()).into_owned()
}

fn number(message: &[u8], target: u64) -> i64 {
    let numbers = all_fields(message).filter_map(|field| match field {
        Ok((field, WireValue::Number(number))) if field == target => Some(number),
        _ => None,
    });
    numbers.last().unwrap_or_default().cast_signed()
}

/// Formats a message of seconds and nanoseconds. An unset time has neither field.
fn time(message: &[u8], precision: i64, format: &str) -> Result<Value, ObjectDecodeError> {
    if message.is_empty() {
        return Ok(Value::Null);
    }
    let (seconds, nanoseconds) = (number(message, 1), number(message, 2));
    let nanoseconds = i32::try_from(nanoseconds - nanoseconds % precision).unwrap_or_default();
    let time = Timestamp::new(seconds, nanoseconds);
    let time = time.map_err(|_| {
        ObjectDecodeError::Corrupt(format!("Unix timestamp {seconds} is out of range"))
    })?;
    Ok(time.strftime(format).to_string().into())
}

/// Formats a duration as Go does: `1h0m0s`, `1.5s`, `20ms`.
fn duration(nanoseconds: i64) -> String {
    let sign = if nanoseconds < 0 { "-" } else { "" };
    let total = nanoseconds.unsigned_abs();
    let decimal = |amount: u64, unit: u64, name: &str| {
        let width = unit.ilog10() as usize;
        let text = format!("{}.{:0width$}", amount / unit, amount % unit);
        let text = text.trim_end_matches('0').trim_end_matches('.');
        format!("{text}{name}")
    };
    let text = match total {
        0 => "0s".into(),
        1..1000 => format!("{total}ns"),
        1000..1_000_000 => decimal(total, 1000, "µs"),
        1_000_000..1_000_000_000 => decimal(total, 1_000_000, "ms"),
        _ => {
            let minutes = total / 60_000_000_000;
            let seconds = decimal(total % 60_000_000_000, 1_000_000_000, "s");
            match (minutes / 60, minutes % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    };
    format!("{sign}{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_like_go() {
        for (nanoseconds, expected) in [
            (0, "0s"),
            (15, "15ns"),
            (1_500, "1.5µs"),
            (20_000_000, "20ms"),
            (1_500_000_000, "1.5s"),
            (600_000_000_000, "10m0s"),
            (3_600_000_000_000, "1h0m0s"),
            (-90_000_000_000, "-1m30s"),
            (i64::MIN, "-2562047h47m16.854775808s"),
        ] {
            assert_eq!(duration(nanoseconds), expected);
        }
    }

    #[test]
    fn times_have_the_precision_of_their_type() {
        let time = |name, message: &[u8]| decode_special(name, message).unwrap();
        // 1763781300.123456789
        let message = b"\x08\xb4\xd5\x84\xc9\x06\x10\x95\x9a\xef\x3a";
        assert_eq!(time("Time", message).unwrap(), "2025-11-22T03:15:00Z");
        assert_eq!(
            time("MicroTime", message).unwrap(),
            "2025-11-22T03:15:00.123456Z"
        );
        assert_eq!(time("Time", b"").unwrap(), Value::Null);
        let huge = b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\x7f";
        assert!(
            time("Time", huge)
                .unwrap_err()
                .to_string()
                .contains("is out of range")
        );
    }
}

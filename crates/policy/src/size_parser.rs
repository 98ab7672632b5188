//! Parses sizes entered by the user. As in Kubernetes quantities, `Gi` is binary and `G` is decimal.

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid size: {problem}")]
pub struct ParseSizeError {
    text: String,
    problem: &'static str,
}

const SYNTAX: &str = "use a number with a unit, such as 500MiB, 1.5GiB or 10GB";

/// Parses `10GiB`, `10Gi` or `1.5 GB` as bytes, rounding up. An integer without a unit is a multiple
/// of `default_unit_bytes`, or an error if that is `None`.
pub fn parse_size(text: &str, default_unit_bytes: Option<u64>) -> Result<u64, ParseSizeError> {
    if let (Ok(number), Some(unit)) = (text.trim().parse::<u64>(), default_unit_bytes) {
        // Scripts use a huge number to mean that there is no limit.
        return Ok(number.saturating_mul(unit));
    }
    parse_with_unit(text.trim()).map_err(|problem| ParseSizeError {
        text: text.into(),
        problem,
    })
}

fn parse_with_unit(text: &str) -> Result<u64, &'static str> {
    let unit_at = text.find(|char: char| !char.is_ascii_digit() && char != '.');
    let (number, unit) = text.split_at(unit_at.ok_or(SYNTAX)?);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = [whole, fraction].concat().parse().map_err(|_| SYNTAX)?;
    let scale = fraction
        .bytes()
        .try_fold(1u128, |scale, _| scale.checked_mul(10));
    let scaled = digits.checked_mul(unit_bytes(unit.trim_start())?);
    let bytes = scaled
        .zip(scale)
        .map(|(scaled, scale)| scaled.div_ceil(scale));
    let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or("the number is too large")
}

fn unit_bytes(unit: &str) -> Result<u128, &'static str> {
    match unit {
        "m" => return Err("m means thousandths in Kubernetes; use MiB or MB"),
        "Kb" | "Mb" | "Gb" | "Tb" | "Pb" => return Err("b could mean bits; use B for bytes"),
        "B" | "b" => return Ok(1),
        _ => {}
    }
    let unit = unit.to_ascii_lowercase();
    let mut prefixes = (1..).zip(['k', 'm', 'g', 't', 'p']);
    match prefixes.find_map(|(power, prefix)| Some((power, unit.strip_prefix(prefix)?))) {
        Some((power, "i" | "ib")) => Ok(1024u128.pow(power)),
        Some((power, "" | "b")) => Ok(1000u128.pow(power)),
        _ => Err(SYNTAX),
    }
}

//! Defines the flags and value parsers that several commands share.

pub(crate) mod etcd_connection;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubectl_connection;
pub(crate) mod node;
#[cfg(feature = "offsite")]
pub(crate) mod offsite;
pub(crate) mod point_in_time;
pub(crate) mod retention;
pub(crate) mod revision_bump;
#[cfg(feature = "kubernetes")]
pub(crate) mod secure_metrics;

pub(crate) use policy::duration_parser::parse_duration;
use policy::size_parser::{MIB, parse_size};

/// Parses a size that must not be zero. A number without a unit is a multiple of `UNIT_BYTES`.
pub(crate) fn parse_size_limit<const UNIT_BYTES: u64>(text: &str) -> anyhow::Result<u64> {
    let bytes = parse_size(text, Some(UNIT_BYTES))?;
    anyhow::ensure!(bytes > 0, "the size must be greater than 0");
    Ok(bytes)
}

/// Parses a size per second, and returns bytes per second.
pub(crate) fn parse_bandwidth(text: &str) -> anyhow::Result<u64> {
    let bytes = parse_size(text.strip_suffix("/s").unwrap_or(text), Some(MIB))?;
    anyhow::ensure!(bytes >= MIB, "the limit must be at least 1 MiB/s");
    Ok(bytes)
}

//! Computes the checksums that identify objects and clusters.

use ring::digest::{SHA256, digest};
use text::display::hex;

pub(crate) fn sha256_hex(object: &[u8]) -> String {
    hex(digest(&SHA256, object).as_ref())
}

/// Returns a truncated SHA-256 in hex. It detects corruption, but not forgery.
#[must_use]
pub fn short_sha256(object: &[u8]) -> String {
    truncate_sha256(&sha256_hex(object))
}

/// Truncates a SHA-256 in hex like [`short_sha256`].
#[must_use]
pub fn truncate_sha256(sha256: &str) -> String {
    sha256.chars().take(16).collect()
}

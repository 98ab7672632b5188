//! Selects and formats raw keys, for etcd without Kubernetes. Keys and values may contain
//! arbitrary bytes.

use crate::cli::output;
use anyhow::bail;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use queries::raw_keys::KeyRange;
use std::ffi::OsStr;

#[derive(Debug, Clone, Copy, clap::Args)]
#[command(next_help_heading = "Raw keys")]
pub(crate) struct RawArgs {
    /// Treat the argument as an etcd key instead of a Kubernetes object
    #[arg(long)]
    pub(crate) raw: bool,
    /// With --raw, select all keys that start with the argument
    #[arg(long, requires = "raw")]
    pub(crate) prefix: bool,
}

pub(crate) fn key_range(args: &[impl AsRef<OsStr>], is_prefix: bool) -> anyhow::Result<KeyRange> {
    let [key] = args else {
        bail!("--raw takes exactly one key; add --prefix to select all keys that start with it");
    };
    let start = key.as_ref().as_encoded_bytes().to_vec();
    Ok(KeyRange { start, is_prefix })
}

pub(super) fn describe_key_range(keys: &KeyRange) -> String {
    if keys.is_prefix {
        format!("with the prefix {}", escape_bytes(&keys.start))
    } else {
        format!("named {}", escape_bytes(&keys.start))
    }
}

/// Escapes bytes as a single line that is safe to print to a terminal.
pub(crate) fn escape_bytes(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => output::one_line(text),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Encodes bytes as in the JSON output of `etcdctl`.
pub(crate) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

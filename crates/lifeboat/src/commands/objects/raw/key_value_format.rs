//! Formats keys and values, which may contain arbitrary bytes.

use crate::cli::output;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// Escapes bytes as a single line that is safe to print to a terminal.
pub(super) fn escape_bytes(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => output::one_line(text),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Encodes bytes as in the JSON output of `etcdctl`.
pub(super) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Prints a JSON array item by item, because it may not fit in memory.
#[derive(Default)]
pub(super) struct JsonArray {
    has_items: bool,
}

impl JsonArray {
    pub(super) fn print(&mut self, item: &Value) {
        let separator = if self.has_items { ',' } else { '[' };
        output::print(&format!("{separator}\n  {item}"));
        self.has_items = true;
    }

    pub(super) fn finish(self) {
        output::print(if self.has_items { "\n]\n" } else { "[]\n" });
    }
}

//! Keys and values can have any bytes.

use crate::cli::output;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// One line that is safe for a terminal.
pub(super) fn shown(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => output::one_line(text),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// As in the JSON of `etcdctl`.
pub(super) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Prints a JSON array item by item, because it can be larger than the memory.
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

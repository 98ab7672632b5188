//! Escapes untrusted text, such as names from files or from a cluster, for display in a terminal.

use serde::Serialize;

/// Escapes control characters and bidirectional overrides, except line feeds.
#[must_use]
pub fn printable(text: &str) -> String {
    let is_plain =
        |char: char| char == '\n' || !(char.is_control() || is_bidi_or_line_separator(char));
    let mut plain = String::with_capacity(text.len());
    for char in text.chars() {
        if is_plain(char) {
            plain.push(char);
        } else {
            plain.extend(char.escape_unicode());
        }
    }
    plain
}

/// Serializes a value as indented JSON that is safe to print.
pub fn json(value: &impl Serialize) -> serde_json::Result<String> {
    Ok(escape_json_controls(&serde_json::to_string_pretty(value)?) + "\n")
}

pub fn json_line(value: &impl Serialize) -> serde_json::Result<String> {
    Ok(escape_json_controls(&serde_json::to_string(value)?))
}

/// Escapes the characters that JSON allows but a terminal would interpret.
fn escape_json_controls(json: &str) -> String {
    let mut plain = String::with_capacity(json.len());
    for char in json.chars() {
        if matches!(char, '\u{7f}'..='\u{9f}') || is_bidi_or_line_separator(char) {
            plain += &format!("\\u{:04x}", u32::from(char));
        } else {
            plain.push(char);
        }
    }
    plain
}

/// Returns whether a character changes the text direction or ends a line in some terminals.
fn is_bidi_or_line_separator(char: char) -> bool {
    matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Like [`printable`], but also escapes line feeds, so that the result is one line.
#[must_use]
pub fn one_line(text: &str) -> String {
    printable(text).replace('\n', "\\n")
}

/// Formats a count with its noun, such as `1 key` or `2 keys`. The plural must be regular.
pub fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    match count.to_string().as_str() {
        "1" => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Formats bytes with a suitable binary unit, such as MiB.
#[must_use]
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let (mut amount, mut name) = (bytes as f64, "B");
    for unit in UNITS {
        if amount >= 1024.0 {
            (amount, name) = (amount / 1024.0, unit);
        }
    }
    format!("{amount:.2} {name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_escapes_controls_and_round_trips() {
        let value = "a\u{9b}2J\u{7f}\u{202e}\u{1b}ä\n";
        for json in [json(&value).unwrap(), json_line(&value).unwrap()] {
            assert!(
                !json
                    .trim_end()
                    .contains(|c: char| c.is_control() || is_bidi_or_line_separator(c))
            );
            assert_eq!(serde_json::from_str::<String>(&json).unwrap(), value);
        }
    }

    #[test]
    fn size_picks_shortest_unit() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.00 KiB"),
            (1_500_000, "1.43 MiB"),
            (1_500_000_000, "1.40 GiB"),
            (u64::MAX, "16.00 EiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}

//! Prints results, tables and diagnostics.

use super::color::Painter;
use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use std::fmt::Display;
use std::io::Write;
use text::escape::printable;
pub(crate) use text::escape::{json, one_line, size};

/// Format of the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table.
    Table,
    /// Machine-readable JSON.
    Json,
}

/// Prints a result. A closed pipe is not an error.
pub(crate) fn print(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// Prints a JSON array item by item, because it may not fit in memory.
#[derive(Default)]
pub(crate) struct JsonArray {
    has_items: bool,
}

impl JsonArray {
    pub(crate) fn print(&mut self, item: impl Display) {
        let separator = if self.has_items { ',' } else { '[' };
        print(&format!("{separator}\n  {item}"));
        self.has_items = true;
    }

    pub(crate) fn finish(self) {
        print(if self.has_items { "\n]\n" } else { "[]\n" });
    }
}

#[cfg(any(feature = "kubernetes", feature = "offsite"))]
pub(crate) fn require_directory(path: &std::path::Path) -> anyhow::Result<()> {
    anyhow::ensure!(
        path.is_dir(),
        "{} does not exist or is not a directory: create it, or choose another directory with --to",
        path.display()
    );
    Ok(())
}

pub(crate) fn error(text: &str) {
    note(&format!("error: {text}"));
}

/// Prints a diagnostic to standard error, escaping control characters.
pub(crate) fn note(text: &str) {
    let mut text = printable(text);
    if text.starts_with("error: ") || text.starts_with("warning: ") {
        text = Painter::stderr().status(&text);
    }
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}

/// Formats an error with its causes, skipping any that the message already includes.
pub(crate) fn with_causes(error: &anyhow::Error) -> String {
    text::display::with_causes(error.as_ref())
}

/// Shortens `text` to `max_chars` characters and an ellipsis.
pub(crate) fn truncate(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.into(),
    }
}

/// Formats an optional table cell.
pub(crate) fn or_dash(text: Option<impl AsRef<str>>) -> String {
    text.map_or_else(|| "-".into(), |text| one_line(text.as_ref()))
}

/// Formats a borderless table in kubectl's style.
pub(crate) fn table<'h>(
    header: impl IntoIterator<Item = &'h str>,
    rows: impl IntoIterator<Item = impl IntoIterator<Item = String>>,
) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled)
        .set_header(header.into_iter().collect::<Vec<_>>());
    for row in rows {
        let cells = row.into_iter().map(|cell| printable(&cell));
        table.add_row(cells.collect::<Vec<_>>());
    }
    let mut text: String = table
        .lines()
        .map(|line| format!("{}\n", line.strip_prefix(' ').unwrap_or(&line).trim_end()))
        .collect();
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_is_escaped() {
        let name = "\u{1b}[2Jx\ny\u{202e}";
        assert_eq!(one_line(name), "\\u{1b}[2Jx\\ny\\u{202e}");
        let table = table(["NAME"], [[one_line(name)]]);
        assert_eq!(table.lines().count(), 2, "{table}");
        assert!(!table.contains('\u{1b}'));
    }

    #[test]
    fn causes_are_not_repeated() {
        let cause = std::io::Error::other("no room");
        let outer = anyhow::Error::new(cause).context("writing x: no room");
        assert_eq!(
            with_causes(&outer.context("backup")),
            "backup: writing x: no room"
        );
    }
}

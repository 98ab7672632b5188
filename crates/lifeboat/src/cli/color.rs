//! Colors status words on a terminal. `NO_COLOR`, `CLICOLOR` and `CLICOLOR_FORCE` are honored.

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use os::process::enable_colors;

const GOOD: [&str; 3] = ["fresh", "ok", "verified"];
const DOUBTFUL: [&str; 7] = [
    "intact",
    "partial",
    "pending",
    "skipped",
    "unknown",
    "unverified",
    "warning",
];
const BAD: [&str; 10] = [
    "FAILED",
    "NOT OK",
    "NOT RESTORABLE",
    "corrupt",
    "diverged",
    "error",
    "not restorable",
    "rejected",
    "stale",
    "unreadable",
];

#[derive(Debug, Clone, Copy)]
pub(crate) struct Painter {
    is_enabled: bool,
}

impl Painter {
    pub(crate) fn stdout() -> Self {
        let out = std::io::stdout();
        let is_enabled = AutoStream::choice(&out) != ColorChoice::Never && enable_colors(&out);
        Painter { is_enabled }
    }

    pub(crate) fn stderr() -> Self {
        let out = std::io::stderr();
        let is_enabled = AutoStream::choice(&out) != ColorChoice::Never && enable_colors(&out);
        Painter { is_enabled }
    }

    /// Colors the status word at the start of `text`, if there is one.
    pub(crate) fn status(self, text: &str) -> String {
        let colors = [
            (&GOOD[..], AnsiColor::Green),
            (&DOUBTFUL, AnsiColor::Yellow),
            (&BAD, AnsiColor::Red),
        ];
        for (words, color) in colors.into_iter().filter(|_| self.is_enabled) {
            for word in words {
                let rest = text.strip_prefix(word);
                if let Some(rest) = rest.filter(|rest| !rest.starts_with(char::is_alphanumeric)) {
                    let style: Style = color.on_default().bold();
                    return format!("{style}{word}{style:#}{rest}");
                }
            }
        }
        text.into()
    }

    /// Colors the status words in the named columns of a table from `output::table`. The table is
    /// laid out first, because it escapes control characters and would count them as width.
    pub(crate) fn columns(self, table: &str, headings: &[&str]) -> String {
        let mut lines = table.split_inclusive('\n');
        let header = lines.next().unwrap_or_default();
        let starts: Vec<_> = headings
            .iter()
            .filter_map(|name| header.find(name))
            .collect();
        let mut painted = header.to_string();
        for line in lines {
            let mut line = line.to_string();
            let cells = line.char_indices().enumerate();
            let cells = cells.filter(|(column, _)| starts.contains(column));
            let offsets: Vec<_> = cells.map(|(_, (offset, _))| offset).collect();
            for offset in offsets.into_iter().rev() {
                let rest = line.split_off(offset);
                line += &self.status(&rest);
            }
            painted += &line;
        }
        painted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::table;

    #[test]
    fn only_status_words_in_status_columns_are_colored_and_the_layout_is_kept() {
        let rows = [["stale", "fresh"], ["nöde", "rejected: ok"], ["b", "okay"]];
        let plain = table(["NODE", "STATE"], rows.map(|row| row.map(String::from)));
        let painted = Painter { is_enabled: true }.columns(&plain, &["STATE"]);
        assert_eq!(painted.matches("\u{1b}[0m").count(), 2, "{painted:?}");
        assert!(painted.contains("32mfresh") && painted.contains("31mrejected"));
        assert_eq!(anstream::adapter::strip_str(&painted).to_string(), plain);
        assert_eq!(
            Painter { is_enabled: false }.columns(&plain, &["STATE"]),
            plain
        );
    }
}

//! Writes tables in which untrusted text stays text.

use crate::escape::one_line;

/// Returns an RFC 4180 record. A spreadsheet evaluates a cell that starts like a formula even if it
/// is quoted, and in many locales a semicolon starts a new cell, so both get an apostrophe.
pub fn csv_record(cells: &[String]) -> String {
    let defuse = |part: &str| {
        let start = part.trim_start_matches(|char: char| char.is_whitespace() || char == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
        format!("{}{part}", if is_formula { "'" } else { "" })
    };
    let cells = cells.iter().map(|cell| {
        let cell = one_line(cell)
            .split(';')
            .map(defuse)
            .collect::<Vec<_>>()
            .join(";");
        if cell.contains([',', ';', '"']) {
            format!("\"{}\"", cell.replace('"', "\"\""))
        } else {
            cell
        }
    });
    cells.collect::<Vec<_>>().join(",") + "\r\n"
}

/// Escapes inline markup, HTML and table separators.
pub fn markdown_text(text: &str) -> String {
    let line = one_line(text);
    let escape = |char| {
        "\\`*_[]<>|&~$#"
            .contains(char)
            .then_some('\\')
            .into_iter()
            .chain([char])
    };
    line.chars().flat_map(escape).collect()
}

/// Returns an empty string if there are no rows.
pub fn markdown_table(header: &[&str], rows: &[Vec<String>]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut table = format!(
        "| {} |\n|{}\n",
        header.join(" | "),
        "---|".repeat(header.len())
    );
    for row in rows {
        let cells: Vec<_> = row.iter().map(|cell| markdown_text(cell)).collect();
        table += &format!("| {} |\n", cells.join(" | "));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_and_markup_stay_text() {
        let cells = ["=1+1", " @A1", "a;-2", "x,\"y\"\n", "1.5"].map(String::from);
        assert_eq!(
            csv_record(&cells),
            "'=1+1,' @A1,\"a;'-2\",\"x,\"\"y\"\"\\n\",1.5\r\n"
        );
        assert_eq!(markdown_text("<b>|![a](b)\n"), r"\<b\>\|!\[a\](b)\\n");
    }
}

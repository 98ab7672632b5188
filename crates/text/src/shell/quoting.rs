//! Quotes arbitrary text as a single POSIX shell word.

use std::fmt::Display;

/// Quotes a value as one shell word, and leaves ordinary names, paths and URLs as they are.
///
/// Use it for an untrusted name in the text around a command, so that the name cannot pose as
/// advice. Build the command itself with [`ShellCommand`](super::ShellCommand).
#[must_use]
pub fn quote(value: impl Display) -> String {
    // No argument can contain NUL. A shell would drop it, and so name a different object.
    let value = value.to_string().replace('\0', "\u{fffd}");
    // `#` begins a comment, and zsh expands `=name`, only at the start of a word.
    if !value.is_empty() && !value.starts_with(['#', '=']) && value.chars().all(is_plain) {
        value
    } else if value.chars().all(is_visible) {
        single_quoted(&value)
    } else {
        octal_escaped(&value)
    }
}

/// Quotes a program name. In that position, a shell reads a bare `name=value` as an assignment.
pub(crate) fn quote_program(program: &str) -> String {
    let quoted = quote(program);
    if quoted == program && program.contains('=') {
        single_quoted(program)
    } else {
        quoted
    }
}

fn is_plain(char: char) -> bool {
    char.is_ascii_alphanumeric() || "-_./:=,@%+#".contains(char)
}

/// Uses an allowlist, because Unicode has many characters that are invisible or reorder text.
fn is_visible(char: char) -> bool {
    char == ' ' || char.is_ascii_graphic() || char.is_alphanumeric()
}

fn single_quoted(value: &str) -> String {
    if std::path::is_separator('\\') {
        // Paths work in both Git Bash and PowerShell, and neither sees any text outside of quotes.
        return format!("'{}'", value.replace('\'', r#"'"'"'"#));
    }
    // Backslashes are written outside the quotes too, because fish interprets them inside.
    let mut word = String::from('\'');
    for char in value.chars() {
        if matches!(char, '\'' | '\\') {
            word.extend(['\'', '\\', char, '\'']);
        } else {
            word.push(char);
        }
    }
    word.push('\'');
    word
}

/// Uses `printf`, because dash does not support `$'...'`.
fn octal_escaped(value: &str) -> String {
    let body = value.trim_end_matches('\n');
    let mut word = String::from("\"$(printf '");
    for (index, byte) in body.bytes().enumerate() {
        let is_option = index == 0 && byte == b'-';
        if is_plain(char::from(byte)) && byte != b'%' && !is_option {
            word.push(char::from(byte));
        } else {
            word.push_str(&format!("\\{byte:03o}"));
        }
    }
    word.push_str("')");
    // Command substitution removes trailing line feeds. The default IFS is space, tab, line feed.
    word.push_str(&"${IFS#??}".repeat(value.len() - body.len()));
    word.push('"');
    word
}

//! Formats a cluster incarnation for display.

use crate::timeline::incarnation::IncarnationSpan;
use jiff::Timestamp;
use std::fmt;
use text::escape::counted;

fn format_date(at: Timestamp) -> String {
    at.strftime("%-d %B %Y").to_string()
}

/// Formats a number with thousands separators.
fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

impl fmt::Display for IncarnationSpan {
    /// For example "cluster created 3 May 2026, 21,874 keys, ended 12 June 2026 14:05 UTC".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.created_at {
            Some(created_at) => write!(f, "cluster created {}", format_date(created_at))?,
            None => write!(f, "cluster first seen {}", format_date(self.since))?,
        }
        if let Some(keys) = self.keys {
            write!(f, ", {}", counted(format_thousands(keys), "key"))?;
        }
        match self.is_running {
            true => write!(f, ", running"),
            false => write!(
                f,
                ", ended {} {}",
                format_date(self.until),
                self.until.strftime("%H:%M UTC")
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_shows_creation_key_count_and_end() {
        let mut life = IncarnationSpan {
            is_running: false,
            since: "2026-06-01T00:00:00Z".parse().unwrap(),
            until: "2026-06-12T14:05:59Z".parse().unwrap(),
            created_at: Some("2026-05-03T10:00:00Z".parse().unwrap()),
            keys: Some(21_874),
            newest: None,
        };
        assert_eq!(
            life.to_string(),
            "cluster created 3 May 2026, 21,874 keys, ended 12 June 2026 14:05 UTC"
        );
        (life.created_at, life.keys, life.is_running) = (None, Some(1_000_000), true);
        assert_eq!(
            life.to_string(),
            "cluster first seen 1 June 2026, 1,000,000 keys, running"
        );
    }
}

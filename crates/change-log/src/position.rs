//! Defines positions in the sequence of etcd's changes.

use etcd_file::mvcc::Revision;
use std::fmt;
use std::str::FromStr;

/// The last change that was read. This is usually the end of a revision, but a transaction that
/// does not fit in memory is read in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition(Revision);

impl LogPosition {
    /// Returns the position after all changes of a revision.
    #[must_use]
    pub fn end_of(main: i64) -> Self {
        LogPosition(Revision {
            main,
            sub: i64::MAX,
        })
    }

    /// Returns the position just after this change.
    #[must_use]
    pub fn at(revision: Revision) -> Self {
        LogPosition(revision)
    }

    #[must_use]
    pub fn main(self) -> i64 {
        self.0.main
    }

    /// Returns the last revision that is included completely.
    #[must_use]
    pub fn last_complete_revision(self) -> i64 {
        match self.0.sub {
            i64::MAX => self.0.main,
            _ => self.0.main.saturating_sub(1),
        }
    }

    /// Returns the last included change. Its sub-revision is `i64::MAX` at the end of a revision.
    pub(crate) fn revision(self) -> Revision {
        self.0
    }

    #[must_use]
    pub fn includes(self, revision: Revision) -> bool {
        revision <= self.0
    }

    /// Returns the first revision that can follow this position.
    #[must_use]
    pub fn next(self) -> Revision {
        match self.0.sub.checked_add(1) {
            Some(sub) => Revision { sub, ..self.0 },
            None => Revision::first_of(self.0.main.saturating_add(1)),
        }
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.sub {
            i64::MAX => write!(f, "{}", self.0.main),
            sub => write!(f, "{}.{sub}", self.0.main),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a revision such as 12345 or 12345.6")]
pub struct ParsePositionError;

impl FromStr for LogPosition {
    type Err = ParsePositionError;

    fn from_str(text: &str) -> Result<Self, ParsePositionError> {
        let number = |digits: &str| {
            let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit());
            let number = digits.parse::<i64>().ok().filter(|_| is_plain);
            number.ok_or(ParsePositionError)
        };
        Ok(match text.split_once('.') {
            None => LogPosition::end_of(number(text)?),
            Some((main, sub)) => LogPosition(Revision {
                main: number(main)?,
                sub: number(sub)?,
            }),
        })
    }
}

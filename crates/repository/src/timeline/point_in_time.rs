//! Defines the point in time that a command asks for.

use change_log::IncarnationId;
use jiff::Timestamp;
use std::fmt;
use text::shell::ShellCommand;

/// How [`PointInTime::BeforeDeletion`] is written on the command line.
pub const BEFORE_DELETION: &str = "before-deletion";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PointInTime {
    /// The most recent recorded state.
    Newest,
    Time(Timestamp),
    Revision(i64),
    /// Just before the selected objects or their namespace were deleted. A query for objects
    /// turns this into `Logged`.
    BeforeDeletion,
    /// A revision of an incarnation as the change log identifies it.
    Logged {
        incarnation: IncarnationId,
        revision: i64,
    },
}

impl PointInTime {
    pub fn time(self) -> Option<Timestamp> {
        match self {
            Self::Time(time) => Some(time),
            _ => None,
        }
    }

    pub fn revision(self) -> Option<i64> {
        match self {
            Self::Revision(revision) | Self::Logged { revision, .. } => Some(revision),
            _ => None,
        }
    }

    /// Returns the command-line flag that selects this point.
    pub fn flag(self) -> ShellCommand {
        let flag = ShellCommand::fragment();
        match self {
            Self::Newest => flag.flag("--newest"),
            Self::Time(time) => flag.option("--at", time),
            Self::BeforeDeletion => flag.option("--at", BEFORE_DELETION),
            Self::Revision(revision) | Self::Logged { revision, .. } => {
                flag.option("--at-revision", revision)
            }
        }
    }
}

impl fmt::Display for PointInTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => f.write_str("the newest state"),
            Self::Time(time) => write!(f, "the state at {time:.0}"),
            Self::BeforeDeletion => f.write_str("the state before a deletion"),
            Self::Revision(revision) | Self::Logged { revision, .. } => {
                write!(f, "revision {revision}")
            }
        }
    }
}

//! What happens to the change log that a person should know.

use crate::disk::size::mib;
use jiff::Timestamp;
use std::fmt;
use std::sync::Arc;

/// Something that a person should know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeLogEvent {
    /// A segment cannot be read, and is no part of the log for a while.
    SetAside { segment: String, problem: String },
    /// A segment that was set aside can be read again.
    Readable { segment: String },
    /// A segment that was set aside still cannot be read, and was removed.
    Lost { segment: String, problem: String },
    /// Changes were removed before their time, because the log can have no more of the disk.
    Shortened {
        /// When the log begins now.
        since: Timestamp,
        max_bytes: u64,
    },
    /// Changes were written without the TTL of this many leases.
    LeasesUnknown { count: usize, problem: String },
}

impl fmt::Display for ChangeLogEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeLogEvent::SetAside { segment, problem } => write!(
                f,
                "the change log goes on without segment {segment}: {problem}. The server reads it again in an hour. Check the disk"
            ),
            ChangeLogEvent::Readable { segment } => write!(
                f,
                "segment {segment} can be read again, and is a part of the change log again"
            ),
            ChangeLogEvent::Lost { segment, problem } => write!(
                f,
                "segment {segment} is removed from the change log, because it still cannot be used: {problem}. Check the disk"
            ),
            ChangeLogEvent::Shortened { since, max_bytes } => write!(
                f,
                "the change log begins at {since} now: it can use {} of this disk, and older changes did not fit. To keep seven days, free some space or use a larger disk",
                mib(*max_bytes)
            ),
            ChangeLogEvent::LeasesUnknown { count, problem } => write!(
                f,
                "the change log lacks the TTL of {count} of the newest leases: {problem}. If no backup has such a lease, a point-in-time restore lets its keys expire after a minute. If this recurs, check the health of etcd's leader"
            ),
        }
    }
}

/// Receives the events.
#[derive(Clone)]
pub(super) struct Listener(pub(super) Arc<dyn Fn(ChangeLogEvent) + Send + Sync>);

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listener")
    }
}

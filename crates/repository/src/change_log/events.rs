//! Defines the change log events that are reported to the user.

use jiff::Timestamp;
use std::fmt;
use std::sync::Arc;
use text::escape::counted;
use text::size::mib;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeLogEvent {
    /// An unreadable segment was quarantined.
    Quarantined { segment: String, problem: String },
    /// A quarantined segment is readable again.
    Readable { segment: String },
    /// A quarantined segment was still unreadable, and was deleted.
    Lost { segment: String, problem: String },
    /// Changes were removed early to stay within the disk budget.
    Truncated {
        /// The new start of the log.
        since: Timestamp,
        max_bytes: u64,
    },
    /// Changes were written without the TTL of this many leases.
    LeasesUnknown { count: usize, problem: String },
}

impl fmt::Display for ChangeLogEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeLogEvent::Quarantined { segment, problem } => write!(
                f,
                "skipping change log segment {segment}: {problem}. Its changes may be \
                 unavailable for point-in-time recovery. The segment will be read again in 1h. \
                 Check the backup disk"
            ),
            ChangeLogEvent::Readable { segment } => write!(
                f,
                "change log segment {segment} is readable again and is back in use"
            ),
            ChangeLogEvent::Lost { segment, problem } => write!(
                f,
                "removed change log segment {segment} because it is still unusable: {problem}. \
                 Point-in-time recovery may no longer be possible for the period it covered. \
                 Check the backup disk"
            ),
            ChangeLogEvent::Truncated { since, max_bytes } => write!(
                f,
                "removed change log entries older than {since} to stay within the {} size limit. \
                 The point-in-time recovery window is now shorter. To retain seven days of \
                 changes, free up space or use a larger disk",
                mib(*max_bytes)
            ),
            ChangeLogEvent::LeasesUnknown { count, problem } => write!(
                f,
                "cannot record the TTL of {} in the change log: {problem}. After a point-in-time \
                 restore, keys attached to the affected leases may expire within a minute. If \
                 this error persists, check the health of the etcd leader",
                counted(count, "new lease")
            ),
        }
    }
}

#[derive(Clone)]
pub(super) struct Listener(pub(super) Arc<dyn Fn(ChangeLogEvent) + Send + Sync>);

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listener")
    }
}

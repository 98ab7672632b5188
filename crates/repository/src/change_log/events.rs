//! Defines the change log events that are reported to the user.

use jiff::Timestamp;
use std::fmt;
use std::sync::Arc;
use text::display::mib;
use text::escape::counted;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeLogEvent {
    /// An unreadable segment was quarantined.
    #[error(
        "skipping change log segment {segment}: {problem}. Its changes may be \
         unavailable for point-in-time recovery. The segment will be read again in 1h. \
         Check the backup disk"
    )]
    Quarantined { segment: String, problem: String },
    /// A quarantined segment is readable again.
    #[error("change log segment {segment} is readable again and is back in use")]
    Readable { segment: String },
    /// A quarantined segment was still unreadable, and was deleted.
    #[error(
        "removed change log segment {segment} because it is still unusable: {problem}. \
         Point-in-time recovery may no longer be possible for the period it covered. \
         Check the backup disk"
    )]
    Lost { segment: String, problem: String },
    /// Changes were removed early to stay within the disk budget.
    #[error(
        "removed change log entries older than {since} to stay within the {} size limit. \
         The point-in-time recovery window is now shorter. To retain seven days of \
         changes, free up space or use a larger disk",
        mib(*.max_bytes)
    )]
    Truncated {
        /// The new start of the log.
        since: Timestamp,
        max_bytes: u64,
    },
    /// Changes were written without the TTL of this many leases.
    #[error(
        "cannot record the TTL of {} in the change log: {problem}. After a point-in-time \
         restore, keys attached to the affected leases may expire within a minute. If \
         this error persists, check the health of the etcd leader",
        counted(.count, "new lease")
    )]
    LeasesUnknown { count: usize, problem: String },
}

#[derive(Clone)]
pub(super) struct Listener(pub(super) Arc<dyn Fn(ChangeLogEvent) + Send + Sync>);

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listener")
    }
}

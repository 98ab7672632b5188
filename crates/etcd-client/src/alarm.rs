//! Defines etcd's alarms.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlarmKind {
    /// NOSPACE: a member's database has reached its quota.
    NoSpace,
    /// CORRUPT: a member's data differs from that of its peers.
    Corrupt,
    /// An alarm type that etcd-lifeboat does not know.
    Other(i32),
}

/// An active alarm. It persists across restarts until it is disarmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    /// The member that raised the alarm. It may have left the cluster since.
    pub member_id: u64,
    pub kind: AlarmKind,
}

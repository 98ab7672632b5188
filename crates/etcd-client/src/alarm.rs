//! Alarms of etcd.

/// Why etcd refuses requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlarmKind {
    /// A database has reached its quota.
    NoSpace,
    /// The data of a member differs from that of the others.
    Corrupt,
    /// One that this program does not know.
    Other(i32),
}

/// An alarm. It stays until a person clears it, also over restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    /// The member that has raised it. It may have left the cluster since.
    pub member_id: u64,
    pub kind: AlarmKind,
}

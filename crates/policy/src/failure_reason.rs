//! Defines the reasons for a failed backup run, as used in metrics, conditions and statuses.

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident = $word:literal,)*) => {
        /// The reason that a backup run failed.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FailureReason {
            $($(#[$doc])* $variant,)*
        }

        impl FailureReason {
            pub const ALL: &'static [FailureReason] = &[$(FailureReason::$variant,)*];

            /// Returns the reason as a label value, such as `no-etcd`.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(FailureReason::$variant => $word,)*
                }
            }
        }
    };
}

reasons! {
    /// The node's files cannot be read, or do not say where etcd is.
    Node = "node",
    /// No file on the node mentions etcd, and nothing listens on the default endpoint.
    NoEtcd = "no-etcd",
    /// The member cannot be reached, or refused the request.
    Member = "member",
    /// Another process has locked the repository.
    Locked = "locked",
    Repository = "repository",
    Learner = "learner",
    /// The snapshot stream ended early, was changed in transit, or is too slow.
    Stream = "stream",
    /// The member's database file is unusable, and no other source is allowed.
    File = "file",
    /// The member's own database is corrupt.
    Damaged = "damaged",
    /// A restore would refuse the snapshot, for example because of a `CORRUPT` alarm.
    NotRestorable = "not-restorable",
    /// The member lags behind the cluster.
    Behind = "behind",
    InsufficientSpace = "insufficient-space",
    /// The data read back from the disk differs from what was written.
    DiskCorruption = "disk-corruption",
    DiskHangs = "disk-hangs",
    /// The disk reported an error.
    Write = "write",
    /// The snapshot could not be checked.
    Check = "check",
    Stopped = "stopped",
}

//! Defines the types and reasons of conditions and events. Users' alerts and scripts depend on
//! them, so each is defined only here.

use std::fmt;

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident,)*) => {
        /// The reason of a condition or event. A changed condition emits an event with its reason.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum StatusReason {
            $($(#[$doc])* $variant,)*
        }

        impl StatusReason {
            /// Returns the CamelCase name that Kubernetes requires.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(StatusReason::$variant => stringify!($variant),)*
                }
            }
        }
    };
}

reasons! {
    AsExpected,
    /// The spec has an invalid value.
    Invalid,
    /// The PersistentVolumeClaim of a `Backup` does not exist.
    PVCNotFound,
    /// The API server rejected an object that the operator generated from a `Backup`.
    Refused,
    /// The latest request of a `Backup` failed.
    LastBackupFailed,
    /// A third-party CRD lacks fields that the operator writes.
    ApiNotSupported,
    /// The object is not in the API group that this cluster uses, so it has no effect.
    WrongApiGroup,
    /// The automated backup feature gate is off, so `Backup/default` has no effect.
    FeatureGateOff,
    /// A node's backups are not copied to its volume.
    VolumeProblem,
    /// Backups were due, but none was taken.
    BackupsStale,
    /// No node has an etcd member that is backed up.
    NoNodesCovered,
    /// The first backup has not been taken yet, or a request is waiting or running.
    BackupPending,
    BackupCompleted,
    /// A request or a backup server's run failed.
    BackupFailed,
    /// Another request ran instead.
    BackupSkipped,
    /// A backup server is taking backups again after failures.
    BackupRecovered,
    BackupRemovedForSpace,
    OffsiteCopyFailed,
    /// Uploads are succeeding again after failures.
    OffsiteCopyRecovered,
    /// Off-site backups are unrecoverable, or a bucket lifecycle rule will delete one.
    OffsiteCopyLost,
    DrillFailed,
    /// A restore drill passed after a failure.
    DrillRecovered,
    /// Recorded changes did not match a backup.
    ChangeLogMismatch,
    /// A copy of etcd's database file did not match the member.
    FileCopyMismatch,
    DefaultBackupCreated,
    /// The operator recreated a `Backup` with its previous settings, because its CRD changed.
    BackupRecreated,
    /// `Backup/default` was deleted, and the operator will not recreate it.
    DefaultBackupOptedOut,
}

impl fmt::Display for StatusReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionType {
    /// On a `Backup`: its backups are stale.
    Degraded,
    /// On a `Backup`: its workloads cannot be set up. The name is upstream's.
    PeriodicBackupControllerDegraded,
    /// On a `Backup`: backups are not being copied to the nodes' volumes.
    VolumesDegraded,
    /// On a `Backup`: a third-party CRD lacks fields that requests need.
    ApiNotSupported,
    /// On an `EtcdBackup`: its outcome. The type equals the reason.
    Outcome(StatusReason),
}

impl ConditionType {
    /// Returns the condition's `type`, in CamelCase as Kubernetes requires.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ConditionType::Degraded => "Degraded",
            ConditionType::PeriodicBackupControllerDegraded => "PeriodicBackupControllerDegraded",
            ConditionType::VolumesDegraded => "VolumesDegraded",
            ConditionType::ApiNotSupported => "ApiNotSupported",
            ConditionType::Outcome(reason) => reason.name(),
        }
    }
}

//! Requests a backup and waits for its result, through an `EtcdBackup` ([`via_etcd_backup`]) or, if
//! that CRD is incompatible, through plain Jobs (`via_jobs`).

pub mod via_etcd_backup;
mod via_jobs;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupRequestResult {
    /// A backup was taken and verified.
    Completed {
        /// Name of the `EtcdBackup`, or of the last Job.
        name: String,
        message: String,
    },
    /// The `EtcdBackup` or a Job failed, timed out, or was skipped or deleted.
    Failed {
        /// Name of the `EtcdBackup`, or of the last Job.
        name: String,
        message: String,
    },
    /// No `EtcdBackup` or Job was created.
    NotCreated {
        /// The reason and a remedy.
        message: String,
    },
}

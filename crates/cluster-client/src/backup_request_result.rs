//! Defines the result of a backup request.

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

//! Requests a backup and waits for its result, through an `EtcdBackup` ([`etcd_backup`]) or, if
//! that CRD is incompatible, through plain Jobs (`jobs`).

pub mod etcd_backup;
mod jobs;

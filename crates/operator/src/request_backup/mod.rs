//! Requests a backup and waits for its result, through an `EtcdBackup` ([`via_etcd_backup`]) or, if
//! that CRD is incompatible, through plain Jobs (`via_jobs`).

pub mod via_etcd_backup;
mod via_jobs;

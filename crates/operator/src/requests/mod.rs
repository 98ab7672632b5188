//! Requests an on-demand backup and waits for its result.

pub mod etcd_backup;
mod jobs;

//! Finds backup server pods, runs commands in them and explains why a pod is not running.

pub mod backup_hold;
pub mod exec;
pub mod failure_diagnosis;
pub mod logbook;
pub mod remote_process;
pub mod server_lookup;

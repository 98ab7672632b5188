//! Finds backup server pods ([`server_lookup`]), runs commands in them ([`exec`], [`remote_process`]) and
//! explains why a pod is not running ([`failure_diagnosis`]).

pub mod backup_hold;
pub mod exec;
pub mod failure_diagnosis;
pub mod remote_process;
pub mod server_lookup;

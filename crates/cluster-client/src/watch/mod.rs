//! Watches that reconnect with a backoff.

pub mod backoff;
pub mod backup;
pub mod offsite_target;
pub mod single_object;
pub mod stream;

//! Provides watches that reconnect with a backoff.
//!
//! - [`stream`], [`backoff`]: the underlying watch and its retry policy.
//! - [`single_object`], [`backup`], [`offsite_target`]: watches of one named object.

pub mod backoff;
pub mod backup;
pub mod offsite_target;
pub mod single_object;
pub mod stream;

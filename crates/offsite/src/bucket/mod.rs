//! Tests what a bucket and its credentials allow, and generates rules that protect it.
//!
//! [`probe`] runs the tests, [`credential_audit`] assesses them, and [`hardening_advice`]
//! suggests fixes.

pub mod credential_audit;
pub mod hardening_advice;
pub mod probe;

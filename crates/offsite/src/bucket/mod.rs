//! Tests what a bucket and its credentials allow, and generates rules that protect it.
//!
//! [`probe`] runs the tests, [`credential_audit`] assesses them, and [`protection`] suggests fixes.

pub mod credential_audit;
pub mod probe;
pub mod protection;

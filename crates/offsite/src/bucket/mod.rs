//! Tests what a bucket and its credentials allow, and generates rules that protect it.

pub mod hardening_advice;
pub mod probe;

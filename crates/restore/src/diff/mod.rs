//! Compares the keys of two restore sources.

pub(crate) mod compare;
pub(crate) mod report;

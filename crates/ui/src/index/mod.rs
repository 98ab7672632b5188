//! Holds the names of all objects and a short record of each change, without any values.

pub(crate) mod coverage;
pub(crate) mod deletions;
pub(crate) mod entries;
pub(crate) mod history;

//! Checks a restore before it changes anything, and estimates the data that it will lose.

pub(crate) mod checks;
pub(crate) mod data_loss;
pub(crate) mod restore_diff;

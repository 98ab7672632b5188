//! Checks that run before a restore changes anything, and the estimate of the data it loses.

pub(crate) mod checks;
pub(crate) mod data_loss;
pub(crate) mod restore_diff;
pub(crate) mod volume_attachments;

//! The journaled operations of `cluster-restore`: restore, fence, join and roll back.

pub(crate) mod fence;
mod join;
mod logbook;
mod member_plan;
mod next_steps;
pub(crate) mod restore;
pub(crate) mod resume;
pub(crate) mod rollback;
mod steps;

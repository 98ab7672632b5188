//! Renders the pages. Each starts with a sentence that answers its question, and shows only what is
//! known: gaps are drawn, and an inexact time reads "by 14:04".

mod change_groups;
pub(crate) mod changes;
pub(crate) mod deleted;
pub(crate) mod object;
pub(crate) mod overview;
mod overview_tiles;
pub(crate) mod search;
mod time_axis;

//! Provides the parts that several pages share.

pub(crate) mod change_list;
pub(crate) mod context;
pub(crate) mod layout;
pub(crate) mod link;
pub(crate) mod markdown;
pub(crate) mod restore_plan;
pub(crate) mod widgets;

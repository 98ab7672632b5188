//! Defines the queries of the web UI, which keeps a session open instead of starting a command for
//! each query. [`crate::local::session`] answers them, and [`crate::remote::session`] forwards them
//! to a node.

mod field_excerpt;
mod protocol;

pub use field_excerpt::FieldExcerpt;
pub use protocol::{
    BrowseReply, BrowseRequest, ChangeDetails, ChangeId, ChangeKind, LogSpan, NodeSummary,
    NoiseClass, NoiseFilter, ObjectRef, ObjectState, RecordedChange, SyncResult,
};

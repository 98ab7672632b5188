//! Answers the requests of the web UI from a backup directory or a snapshot.

mod classify;
mod open_segments;
mod read_objects;
mod scan_changes;
mod serve;
mod state_shortcut;
mod summary;

pub use serve::LocalSession;

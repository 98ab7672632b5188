//! The change log of a repository: its files, what is written into them, and who reads them.
//!
//! - `directory`: the segments on the disk, and [`ChangeLog::history`] to read them.
//! - `writer`: new segments from a snapshot. `append`: new segments from a watch.
//! - `upkeep`: merges, thins and removes segments. `space`: how much of the disk they have, and what a backup gets of it.
//! - `damage`: segments that cannot be read. `events`: what a person should know.
//! - `wish`: a command asks the server for the newest changes.
//! - `follower`: the watch that normally feeds the log, and `backlog`: its buffer.
//! - `backup`, `snapshot`: the sources of changes that no watch has delivered.
//!
//! No backup fails because of the log.

pub mod append;
mod corruption;
mod directory;
mod disk_budget;
mod error;
mod events;
mod ingest;
pub mod maintenance;
mod sync_request;
pub mod writer;

pub use directory::{ChangeLog, Reach};
pub use error::ChangeLogError;
pub use events::ChangeLogEvent;
pub use ingest::{read_backup, taken_at, tidy};

pub use sync_request::{ANSWER_WITHIN, Newest, Wishes};
pub use writer::{Reading, Staged, Taken, Writer};

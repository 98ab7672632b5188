//! One run: from a member to a published backup, or to the reason why there is none.
//!
//! A backup is published only after it was proven: the complete snapshot, the bytes on the disk, every page,
//! every record, and all changes that the cluster had agreed on before the run began.
//!
//! - `runner`: the run, stage after stage.
//! - `room`: space for it, and `space_guard`: whether it is still there. `source`: where the snapshot comes from. `base`: the backup with
//!   which it shares pages, and `snapshot_writer`: how. `proof`: what is checked. `asked`: what the members say meanwhile,
//!   in `fullness` how full etcd is and when it will be full, and in `v2_data` what no snapshot contains. `seal`: what is written beside it. `prune`: retention
//!   after it. `logged`: what the logbook has of it.
//!
//! A run owns only its arguments, so a backup server, `cluster-backup` and a Job make backups in the same way. Long work asks its monitor
//! whether to go on: this is how SIGTERM ends it.
//!
//! Without a quorum the run goes on, and the record says so: after a disaster, the member's own data is needed most.

mod archive;
mod base_snapshot;
pub mod change_feed;
mod commit;
mod error;
mod events;
mod logbook;
mod notes;
pub mod quota;
mod read_back;
mod reclaim;
mod resource_sizes;
mod retention_events;
mod runner;
mod settings;
mod side_queries;
mod snapshot_writer;
mod source;
mod space_guard;
pub mod stop;
mod timings;
mod v2_data;
mod verify;

pub use error::RunError;
pub use events::RunEvent;
pub use runner::{Finished, Runner};
pub use settings::RunSettings;

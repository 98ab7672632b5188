//! Stores how long etcd is known to have been idle.
//!
//! A segment ends with its last change, so it cannot tell an idle etcd from a server that has
//! stopped watching. The next change of the same watch settles that, so only the last confirmation
//! of each watch is kept.

use super::error::ChangeLogError;
use super::segment_files::ChangeLog;
use change_log::IncarnationId;
use disk::durable_file;
use disk::regular_file::read_small;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::io;

const FILE: &str = "confirmed.json";
/// Without its confirmation, an idle period counts as unwatched.
const MAX_WATCHES: usize = 200;
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Records that a quorum reported `revision` at or after `at`, and that the log had reached it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmedRevision {
    pub watch_opened_at: Timestamp,
    #[serde(rename = "life")]
    pub incarnation: u64,
    pub cluster_id: u64,
    /// The backup that the log continues. It identifies an incarnation that has no segment yet.
    pub backup: String,
    pub revision: i64,
    pub at: Timestamp,
}

impl ConfirmedRevision {
    pub fn in_log(&self) -> IncarnationId {
        IncarnationId {
            number: self.incarnation,
            cluster_id: self.cluster_id,
        }
    }
}

impl ChangeLog {
    /// Returns the confirmations, oldest first. An unreadable file confirms nothing.
    pub fn confirmed_revisions(&self) -> Vec<ConfirmedRevision> {
        let json = read_small(&self.dir().join(FILE), MAX_FILE_BYTES).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Replaces the confirmation of the same watch. Only the backup server may call this.
    pub fn confirm(&self, new: ConfirmedRevision) -> Result<(), ChangeLogError> {
        let mut all = self.confirmed_revisions();
        if all.last() == Some(&new) {
            return Ok(());
        }
        // A later time is from before the clock was set back, and would vouch for the future.
        all.retain(|old| old.watch_opened_at != new.watch_opened_at && old.at < new.at);
        all.push(new);
        all.drain(..all.len().saturating_sub(MAX_WATCHES));
        let path = self.dir().join(FILE);
        let json = serde_json::to_vec(&all).map_err(io::Error::from);
        json.and_then(|json| durable_file::replace(&path, &json))
            .map_err(ChangeLogError::io("write", &path))
    }
}

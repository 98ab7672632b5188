//! What a segment says about itself.

use crate::segment_name::IncarnationId;
use crate::{Position, SegmentName};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The version of the format.
pub(crate) const VERSION: u32 = 1;

/// When the database was read, and its newest revision then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    pub revision: i64,
    pub at: Timestamp,
}

impl Mark {
    /// To the second, as in the names of segments.
    pub(crate) fn new(revision: i64, at: Timestamp) -> Self {
        let at = Timestamp::from_second(at.as_second()).unwrap_or(at);
        Mark { revision, at }
    }
}

/// The last record of a segment. Another life of the cluster has another one at this revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRecord {
    pub revision: i64,
    pub sub: i64,
    /// CRC-32C of the record as etcd stored it.
    pub crc32c: u32,
}

/// What raft says about a database. It never goes back in one life of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Progress {
    pub term: u64,
    pub index: u64,
}

/// What a segment says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub version: u32,
    /// As in the name of the segment.
    pub life: u64,
    /// As in the name of the segment: 16 hexadecimal digits.
    pub cluster_id: String,
    /// As in the name of the segment.
    pub after: String,
    /// As in the name of the segment.
    pub to: String,
    /// The moments at which the database was read, also the last one before the segment, if nothing is missing between.
    pub marks: Vec<Mark>,
    pub last: LastRecord,
    pub progress: Progress,
    /// Number of records.
    pub records: u64,
    /// Number of changed keys whose record from before the change is missing, although they existed.
    #[serde(default)]
    pub without_base: u64,
    /// Keys that begin with one of these are left out.
    #[serde(default)]
    pub left_out: Vec<String>,
    /// How long the leases of the records live, in seconds, by their IDs. Those that had ended are missing.
    #[serde(default)]
    pub leases: BTreeMap<i64, i64>,
}

impl Head {
    /// The name of the segment. `None` if it has no time.
    #[must_use]
    pub fn name(&self) -> Option<SegmentName> {
        let position = |text: &str| text.parse::<Position>().ok();
        Some(SegmentName {
            life: IncarnationId {
                number: self.life,
                cluster_id: u64::from_str_radix(&self.cluster_id, 16).ok()?,
            },
            after: position(&self.after)?,
            to: position(&self.to)?,
            since: self.marks.first()?.at,
            until: self.marks.last()?.at,
            is_thinned: !self.left_out.is_empty(),
        })
    }
}

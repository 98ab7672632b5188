//! Defines the JSON header of a segment.

use crate::segment_name::IncarnationId;
use crate::{LogPosition, SegmentName};
use etcd_file::origin::HexId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The segment format version.
pub(crate) const VERSION: u32 = 1;

/// A time at which the database was observed, and its newest revision at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TimestampedRevision {
    pub revision: i64,
    pub at: Timestamp,
}

impl TimestampedRevision {
    /// Truncates the time to the second, as in segment names.
    pub(crate) fn new(revision: i64, at: Timestamp) -> Self {
        let at = Timestamp::from_second(at.as_second()).unwrap_or(at);
        TimestampedRevision { revision, at }
    }
}

/// Identifies a segment's last record. Another incarnation has a different one at this revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LastRecordChecksum {
    pub revision: i64,
    pub sub: i64,
    /// CRC-32C of the record as etcd stored it.
    pub crc32c: u32,
}

/// A database's Raft term and index, which never decrease within an incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RaftProgress {
    pub term: u64,
    pub index: u64,
}

/// The header of a segment. `incarnation`, `cluster_id`, `after` and `to` match the segment's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentHeader {
    pub version: u32,
    #[serde(rename = "life")]
    pub incarnation: u64,
    /// 16 hex digits.
    pub cluster_id: String,
    /// The ID in the database's origin record, or 0 if it has none. Older versions omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<HexId>,
    pub after: String,
    pub to: String,
    /// The times at which the database was observed. Includes the last one before the segment,
    /// unless there is a gap.
    pub marks: Vec<TimestampedRevision>,
    pub last: LastRecordChecksum,
    pub progress: RaftProgress,
    pub records: u64,
    /// The number of changed keys that existed before but whose previous record is missing.
    #[serde(default)]
    pub without_base: u64,
    /// The key prefixes that are omitted.
    #[serde(default)]
    pub left_out: Vec<String>,
    /// The TTLs of the records' leases in seconds, by ID. Expired leases are missing.
    #[serde(default)]
    pub leases: BTreeMap<i64, i64>,
}

impl SegmentHeader {
    /// Returns the segment's name, or `None` if the header has no marks or is invalid.
    pub fn name(&self) -> Option<SegmentName> {
        let position = |text: &str| text.parse::<LogPosition>().ok();
        Some(SegmentName {
            incarnation: IncarnationId {
                number: self.incarnation,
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

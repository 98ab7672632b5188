//! Formats and parses segment file names, which encode the revisions and times that each covers.

use crate::LogPosition;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::fmt;
use std::str::FromStr;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const COMPLETE_EXTENSION: &str = "changes";
const THINNED_EXTENSION: &str = "thinned";

/// Identifies an incarnation of a cluster: the span between two resets or restores of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IncarnationId {
    /// Counts the incarnations that this log has seen, starting at 1.
    pub number: u64,
    pub cluster_id: u64,
}

/// A parsed segment file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentName {
    pub incarnation: IncarnationId,
    /// The exclusive start of the covered changes.
    pub after: LogPosition,
    /// The inclusive end of the covered changes.
    pub to: LogPosition,
    /// When everything up to `after` had been read. The same as `until` if that is unknown.
    pub since: Timestamp,
    /// When everything up to `to` had been read.
    pub until: Timestamp,
    /// Whether objects that have no long-term value are omitted.
    pub is_thinned: bool,
}

impl SegmentName {
    /// Returns a key that sorts segments in the order in which they were logged.
    pub fn sort_key(&self) -> (IncarnationId, LogPosition, LogPosition) {
        (self.incarnation, self.after, self.to)
    }

    /// Returns whether there is no gap before `next`. The two can overlap if this segment was
    /// temporarily unreadable.
    pub fn is_followed_by(&self, next: &SegmentName) -> bool {
        self.incarnation == next.incarnation && self.to >= next.after
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |at: Timestamp| at.to_zoned(TimeZone::UTC).strftime(TIME_FORMAT).to_string();
        write!(
            f,
            "{}-{:016x}-{}-{}-{}-{}.{}",
            self.incarnation.number,
            self.incarnation.cluster_id,
            self.after,
            self.to,
            time(self.since),
            time(self.until),
            if self.is_thinned {
                THINNED_EXTENSION
            } else {
                COMPLETE_EXTENSION
            }
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid segment name")]
pub struct ParseSegmentNameError;

impl FromStr for SegmentName {
    type Err = ParseSegmentNameError;

    fn from_str(text: &str) -> Result<Self, ParseSegmentNameError> {
        parse(text)
            // Accept only the canonical spelling.
            .filter(|name| name.to_string() == text && name.after < name.to)
            .ok_or(ParseSegmentNameError)
    }
}

fn parse(text: &str) -> Option<SegmentName> {
    let (parts, extension) = text.rsplit_once('.')?;
    let mut parts = parts.split('-');
    let mut next = || parts.next();
    let incarnation = IncarnationId {
        number: next()?.parse().ok()?,
        cluster_id: u64::from_str_radix(next()?, 16).ok()?,
    };
    let (after, to) = (next()?.parse().ok()?, next()?.parse().ok()?);
    let time = |text: &str| {
        let time = jiff::civil::DateTime::strptime(TIME_FORMAT, text).ok()?;
        Some(time.to_zoned(TimeZone::UTC).ok()?.timestamp())
    };
    Some(SegmentName {
        incarnation,
        after,
        to,
        since: time(next()?)?,
        until: time(next()?)?,
        is_thinned: match extension {
            COMPLETE_EXTENSION => false,
            THINNED_EXTENSION => true,
            _ => return None,
        },
    })
}

/// Returns the last revision up to which the log has every change after `revision`, or `revision`
/// itself if the next change is missing. `names` must be sorted and from one incarnation.
#[must_use]
pub fn covered_until(names: &[SegmentName], revision: i64) -> i64 {
    let after = LogPosition::end_of(revision);
    let later = names.iter().skip_while(|name| name.to <= after);
    let Some(first) = later.clone().next().filter(|name| name.after <= after) else {
        return revision;
    };
    let pairs = later.clone().zip(later.skip(1));
    let pairs = pairs.take_while(|(prev, next)| prev.is_followed_by(next));
    let last = pairs.last().map_or(first, |(_, next)| next);
    last.to.last_complete_revision().max(revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_canonical_names() {
        let whole = "1-7953e40dc976563a-12345-13456-20261122T031500Z-20261122T032000Z.changes";
        let part = "12-00000000000000ff-12345.7-12345.99-20261122T031500Z-20261122T031500Z.thinned";
        for text in [whole, part] {
            let name: SegmentName = text.parse().unwrap();
            assert_eq!(name.to_string(), text);
        }
        for other in [
            "",
            "places",
            &whole.replace("-12345-", "-13456-"),
            &whole.replace("-12345-", "-+2345-"),
            &whole.replace("-12345-", "-012345-"),
            &whole.replace("1-7953", "01-7953"),
            &whole.replace("changes", "changes.new"),
            &whole.replace("20261122T031500Z", "20261322T031500Z"),
        ] {
            assert_eq!(
                other.parse::<SegmentName>(),
                Err(ParseSegmentNameError),
                "{other}"
            );
        }
    }

    #[test]
    fn coverage_ends_at_gap_or_partial_transaction() {
        let name = |after: &str, to: &str| SegmentName {
            incarnation: IncarnationId {
                number: 1,
                cluster_id: 7,
            },
            after: after.parse().unwrap(),
            to: to.parse().unwrap(),
            since: Timestamp::UNIX_EPOCH,
            until: Timestamp::UNIX_EPOCH,
            is_thinned: false,
        };
        let names = [
            name("10", "20"),
            name("20", "30.5"),
            name("30.5", "40"),
            name("45", "50.3"),
        ];
        for (revision, to) in [
            (5, 5),
            (10, 40),
            (15, 40),
            (20, 40),
            (30, 40),
            (40, 40),
            (41, 41),
            (45, 49),
            (49, 49),
            (60, 60),
        ] {
            assert_eq!(covered_until(&names, revision), to, "{revision}");
        }
        assert_eq!(covered_until(&names[..2], 12), 29);
        assert_eq!(covered_until(&[], 12), 12);
    }
}

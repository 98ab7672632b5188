//! The names of segments: from which revisions and times each has changes.

use crate::Position;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::fmt;
use std::str::FromStr;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const WHOLE: &str = "changes";
const THINNED: &str = "thinned";

/// One life of a cluster: until it is restored or emptied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IncarnationId {
    /// Counts the lives that this log has seen, from 1.
    pub number: u64,
    /// The ID of the cluster.
    pub cluster_id: u64,
}

/// What the name of a segment says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentName {
    pub life: IncarnationId,
    /// The segment has every change after this one,
    pub after: Position,
    /// up to and with this one.
    pub to: Position,
    /// When everything up to `after` had been read. The same as `until` if that is unknown.
    pub since: Timestamp,
    /// When everything up to `to` had been read.
    pub until: Timestamp,
    /// Whether objects that are of no use later are left out.
    pub is_thinned: bool,
}

impl SegmentName {
    /// The order in which segments were read.
    #[must_use]
    pub fn order(&self) -> (IncarnationId, Position, Position) {
        (self.life, self.after, self.to)
    }

    /// Whether nothing is missing between this segment and the next one. Both can have some changes, if this one could not be read for a while.
    #[must_use]
    pub fn is_followed_by(&self, next: &SegmentName) -> bool {
        self.life == next.life && self.to >= next.after
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |at: Timestamp| at.to_zoned(TimeZone::UTC).strftime(TIME_FORMAT).to_string();
        write!(
            f,
            "{}-{:016x}-{}-{}-{}-{}.{}",
            self.life.number,
            self.life.cluster_id,
            self.after,
            self.to,
            time(self.since),
            time(self.until),
            if self.is_thinned { THINNED } else { WHOLE }
        )
    }
}

/// The text is not the name of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid segment name")]
pub struct NotASegment;

impl FromStr for SegmentName {
    type Err = NotASegment;

    fn from_str(text: &str) -> Result<Self, NotASegment> {
        parse(text)
            // So each name has one meaning, and each meaning has one name.
            .filter(|name| name.to_string() == text && name.after < name.to)
            .ok_or(NotASegment)
    }
}

fn parse(text: &str) -> Option<SegmentName> {
    let (parts, ending) = text.rsplit_once('.')?;
    let mut parts = parts.split('-');
    let mut next = || parts.next();
    let life = IncarnationId {
        number: next()?.parse().ok()?,
        cluster_id: u64::from_str_radix(next()?, 16).ok()?,
    };
    let (after, to) = (next()?.parse().ok()?, next()?.parse().ok()?);
    let time = |text: &str| {
        let time = jiff::civil::DateTime::strptime(TIME_FORMAT, text).ok()?;
        Some(time.to_zoned(TimeZone::UTC).ok()?.timestamp())
    };
    Some(SegmentName {
        life,
        after,
        to,
        since: time(next()?)?,
        until: time(next()?)?,
        is_thinned: match ending {
            WHOLE => false,
            THINNED => true,
            _ => return None,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_as_it_is_written_and_everything_else_is_not_a_segment() {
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
            assert_eq!(other.parse::<SegmentName>(), Err(NotASegment), "{other}");
        }
    }
}

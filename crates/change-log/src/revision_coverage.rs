//! Determines from segment names alone how far the log extends without a gap.

use crate::{LogPosition, SegmentName};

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
    use crate::IncarnationId;
    use jiff::Timestamp;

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

//! Follows the bundles of a chain.

use crate::format::{ChainId, ChangeBundle};
use change_log::LogPosition;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// A chain starts this long before its node's backup, so that it also continues the staggered
/// backups of the other nodes. Those have the other nodes' certificates.
pub(super) const LEAD: SignedDuration = SignedDuration::from_mins(15);

/// Each node's clock may be five minutes away from the destination's.
pub(super) const MAX_NODE_SKEW: SignedDuration = SignedDuration::from_mins(10);

/// A bundle whose upload was completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedBundle {
    pub bundle: ChangeBundle,
    pub written_at: Timestamp,
    /// False if a part is missing or has turned out to be unreadable.
    pub is_usable: bool,
}

/// Returns where a chain must start at the latest to continue a backup. It repeats the backup's
/// last change, by which a restore checks that the two match. An empty etcd is at revision 1.
pub(super) fn anchor(revision: i64) -> LogPosition {
    LogPosition::end_of(revision.saturating_sub(1).max(1))
}

/// Returns the fewest bundles that lead as far as possible from `position` without a gap.
pub(super) fn path(bundles: &[ChangeBundle], mut position: LogPosition) -> Vec<ChangeBundle> {
    let mut later: Vec<_> = bundles
        .iter()
        .filter(|bundle| bundle.to > position)
        .collect();
    later.sort_by_key(|bundle| bundle.after);
    let (mut later, mut path) = (later.into_iter().peekable(), Vec::new());
    loop {
        let adjacent = std::iter::from_fn(|| later.next_if(|bundle| bundle.after <= position));
        let best = adjacent.max_by_key(|bundle| (bundle.to, bundle.expires));
        let Some(best) = best.filter(|best| best.to > position) else {
            return path;
        };
        position = best.to;
        path.push(*best);
    }
}

/// Returns where [`path`] ends.
pub(super) fn reach(bundles: &[ChangeBundle], from: LogPosition) -> LogPosition {
    path(bundles, from).last().map_or(from, |last| last.to)
}

/// Returns one [`path`] for each stretch between gaps.
pub(super) fn stretches(bundles: &[ChangeBundle]) -> Vec<Vec<ChangeBundle>> {
    let mut sorted = bundles.to_vec();
    sorted.sort_by_key(|bundle| bundle.after);
    let mut end = None;
    let groups = sorted.chunk_by(|before, next| {
        end = end.max(Some(before.to));
        Some(next.after) <= end
    });
    groups
        .filter_map(|group| Some(path(group, group.first()?.after)))
        .collect()
}

pub(super) fn group_by_chain(
    bundles: impl IntoIterator<Item = ChangeBundle>,
) -> Vec<Vec<ChangeBundle>> {
    let mut chains = BTreeMap::<ChainId, Vec<_>>::new();
    for bundle in bundles {
        chains.entry(bundle.chain).or_default().push(bundle);
    }
    chains.into_values().collect()
}

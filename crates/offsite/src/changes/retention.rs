//! Decides which bundles `offsite prune` deletes.

use super::chain::{LEAD, MAX_NODE_SKEW, anchor, reach};
use crate::catalog::Catalog;
use crate::catalog::prune_rules::GRACE;
use crate::format::{BundleKind, ChangeBundle};
use jiff::Timestamp;
use std::collections::BTreeSet;

/// Returns the bundles of one cluster ID that are no longer needed. With `forget`, that is every
/// expired one. `bundles` has an entry for each listed part, with those of a bundle adjacent.
pub fn prunable_bundles(
    catalog: &Catalog,
    bundles: &[ChangeBundle],
    forget: bool,
    now: Timestamp,
) -> BTreeSet<ChangeBundle> {
    let ends: Vec<_> = catalog
        .nodes()
        .flat_map(|(_, node)| node.segments())
        .map(|own| &own.last)
        .collect();
    // These may be the last changes of a lost cluster.
    let follows_last_backup = |bundle: &ChangeBundle| {
        let mut ends = ends
            .iter()
            .filter(|last| last.key.lineage.id == bundle.chain.lineage);
        ends.any(|last| {
            bundle.to > anchor(last.reached) || last.created.duration_since(bundle.until) <= LEAD
        })
    };
    let complete = bundles.chunk_by(PartialEq::eq).filter_map(|parts| {
        parts
            .first()
            .filter(|own| own.parts as usize == parts.len())
    });
    let hourly: Vec<_> = complete
        .filter(|own| own.kind == BundleKind::Hourly)
        .collect();
    let is_repeated = |recent: &ChangeBundle| {
        let same_time = hourly.iter().filter(|own| {
            own.since.duration_since(recent.until) <= MAX_NODE_SKEW
                && recent.since.duration_since(own.until) <= MAX_NODE_SKEW
        });
        reach(
            &same_time.map(|own| **own).collect::<Vec<_>>(),
            recent.after,
        ) >= recent.to
    };
    let is_prunable = |bundle: &&ChangeBundle| {
        let overdue = now.duration_since(bundle.expires) - GRACE;
        // The hour in which a history ends never gets an hourly bundle.
        let is_obsolete = || {
            overdue > BundleKind::Hourly.retention() - bundle.kind.retention()
                || is_repeated(bundle)
        };
        overdue.is_positive() && (forget || is_obsolete() && !follows_last_backup(bundle))
    };
    bundles.iter().filter(is_prunable).copied().collect()
}

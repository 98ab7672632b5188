//! Resolves `latest` by the same rules as on a node, using the metadata in the manifests. Reads
//! only the manifests that can distinguish incarnations.

use crate::catalog::backups::OffsiteBackup;
use crate::catalog::cluster_backups::GROUP_WINDOW;
use crate::download::backup::load_manifest;
use crate::download::error::FetchError;
use crate::encryption::AgeIdentities;
use crate::select::incarnation_candidates::{is_other_cluster, is_superseded, to_candidates};
use crate::select::stale_members::{exclude_partitioned, exclude_stale};
use crate::store::{Store, StoreError};
use jiff::SignedDuration;
use policy::metadata::BackupMetadata;
use policy::retention::rules::BackupCandidate;
use policy::select_latest;
use policy::select_latest::is_settled;
use repository::directory::parse_backup_time;
use std::collections::{BTreeMap, BTreeSet};

/// Repeated loss of the upload state looks like many incarnations, so reads are limited.
const MAX_MANIFEST_READS: usize = 16;

/// How many earlier manifests are tried in place of an unreadable one.
const MAX_FALLBACK_MANIFESTS: usize = 5;

/// A node that uploaded within this period is active.
const ACTIVE_WINDOW: SignedDuration = SignedDuration::from_hours(25);

/// A server that uploaded within this period may be the one that was lost.
const RECENT_WINDOW: SignedDuration = SignedDuration::from_hours(32 * 24);
/// How many backups of each of two servers are compared.
const MAX_COMPARED_BACKUPS: usize = 100;

pub struct LatestOffsiteBackup {
    pub best: OffsiteBackup,
    /// If the choice is ambiguous: `best`, and the newest backups of the other plausible
    /// incarnations. Otherwise empty.
    pub possible: Vec<(OffsiteBackup, BackupMetadata)>,
    /// Whether the alternatives belong to clusters that ran concurrently.
    pub are_beside: bool,
    /// Errors for the manifests that were skipped as unreadable.
    pub left_out: Vec<FetchError>,
}

/// Resolves `latest` among the backups of one cluster and of those that it was restored from.
/// `copies` must be newest first.
pub fn resolve_latest(
    store: &dyn Store,
    copies: &[&OffsiteBackup],
    identities: Option<&AgeIdentities>,
    signer: Option<&str>,
) -> Result<Option<LatestOffsiteBackup>, FetchError> {
    let Some(newest) = copies.first() else {
        return Ok(None);
    };
    let mut found = LatestOffsiteBackup {
        best: OffsiteBackup::clone(newest),
        possible: Vec::new(),
        are_beside: false,
        left_out: Vec::new(),
    };
    let ends = incarnation_ends(copies);
    let read = |copy: &OffsiteBackup| -> Result<BackupMetadata, FetchError> {
        let head = load_manifest(store, &copy.key, identities, signer)?.head;
        BackupMetadata::from_json(head.record.as_bytes()).map_err(|source| FetchError::Metadata {
            name: copy.key.to_string(),
            source,
        })
    };
    let rivals = newest_of_other_nodes(copies);
    let beside = find_concurrent_server(newest, copies);
    // If the newest backup is unreadable, its download reports why. Silently choosing an older one
    // would be surprising.
    let nothing_to_tell = ends.len() < 2 && rivals.is_empty() && beside.is_none();
    let Some(record) = (!nothing_to_tell).then(|| read(newest).ok()).flatten() else {
        return Ok(Some(found));
    };
    // Identically configured clusters have the same ID, even if they run concurrently.
    let began = record.incarnation.clone();
    for rival in &rivals {
        // A renamed node never uploaded under both names at once.
        let is_beside = copies.iter().any(|copy| {
            copy.key.lineage.node == newest.key.lineage.node && copy.created <= rival.created
        });
        if is_beside && read(rival).is_ok_and(|other| other.member.id == record.member.id) {
            return Err(FetchError::MultipleServers {
                one: newest.key.lineage.node.clone(),
                other: rival.key.lineage.node.clone(),
            });
        }
    }
    if let Some((other, is_other_history)) = beside
        && let Ok(others) = read(other)
        && (is_other_history || is_other_cluster(&record, &others))
    {
        found.possible = vec![
            (found.best.clone(), record),
            (OffsiteBackup::clone(other), others),
        ];
        found.are_beside = true;
        return Ok(Some(found));
    }
    let active = rivals.into_iter().filter(|rival| {
        // Incarnations that ended before this one began are handled below.
        began.as_ref().is_some_and(|began| rival.created > *began)
    });
    for rival in active {
        if let Ok(other) = read(rival)
            && is_other_cluster(&record, &other)
        {
            found.possible = vec![
                (found.best.clone(), record),
                (OffsiteBackup::clone(rival), other),
            ];
            found.are_beside = true;
            return Ok(Some(found));
        }
    }
    // A backup taken without quorum reveals a stale member immediately.
    let without_behind = || {
        let since = began.as_ref().filter(|_| !record.linearized)?;
        let (ahead, others) = exclude_stale(copies, since, record.cluster.is_some())?;
        let ahead = read(ahead).ok()?;
        // Compaction can also lower the revision in the name.
        let is_restored =
            ahead.linearized && ahead.snapshot.revision >= ahead.snapshot.compact_revision;
        let has_more = ahead.snapshot.revision > record.snapshot.revision;
        (!is_other_cluster(&record, &ahead) && (is_restored || has_more)).then_some(others)
    };
    if let Some(others) = exclude_partitioned(copies).or_else(without_behind) {
        return resolve_latest(store, &others, identities, signer);
    }
    let mut known = vec![(*newest, record)];
    // The metadata can name an incarnation that began before the node's state was rolled back.
    let first = first_of_incarnation(copies);
    let began_at = first.map_or(0, |first| first.revision);
    let first = first.filter(|first| *first != *newest);
    let first = first.and_then(|first| Some((first, read(first).ok()?)));
    // A restore with a revision bump does not show in the names.
    known.extend(first.filter(|(_, first)| began.is_none() || first.incarnation == began));
    let seems_settled = is_settled(&to_candidates(&known));
    let can_be_meant = |end: &&OffsiteBackup| {
        let apart = parse_backup_time(&newest.created).zip(parse_backup_time(&end.created));
        let is_old = apart.is_some_and(|(newest, end)| newest.duration_since(end) > RECENT_WINDOW);
        end != newest && !(seems_settled && is_old)
    };
    let mut of_ends = Vec::new();
    for end in ends
        .into_iter()
        .filter(can_be_meant)
        .take(MAX_MANIFEST_READS)
    {
        let is_earlier = |copy: &&&OffsiteBackup| {
            let (own, other) = (&copy.key.lineage, &end.key.lineage);
            // The final backup of a previous cluster has its own lineage.
            let is_related = own == other
                || end.key.is_final_backup()
                    && (own.cluster, &own.node) == (other.cluster, &other.node);
            is_related && copy.created <= end.created && copy.key != end.key
        };
        let mut earlier = copies
            .iter()
            .filter(is_earlier)
            .take(MAX_FALLBACK_MANIFESTS);
        match read(end) {
            Ok(record) => of_ends.push((end, record)),
            Err(FetchError::Store(error))
                if !seems_settled && !matches!(error, StoreError::Missing { .. }) =>
            {
                return Err(error.into());
            }
            Err(error) => {
                of_ends.extend(earlier.find_map(|copy| Some((*copy, read(copy).ok()?))));
                // Do not report backups that were merely encrypted for an old key.
                if !seems_settled || end.revision > began_at {
                    found.left_out.push(error);
                }
            }
        }
    }
    let is_distinct =
        |end: &&(&OffsiteBackup, BackupMetadata)| !is_superseded(end, known.iter().chain(&of_ends));
    let distinct: Vec<_> = of_ends.iter().filter(is_distinct).cloned().collect();
    known.extend(distinct);
    let candidates = to_candidates(&known);
    let is_settled = is_settled(&candidates);
    let named = |wanted: &BackupCandidate| {
        let mut known = known.iter();
        let (copy, record) = known.find(|(copy, _)| copy.key.relative_name() == wanted.name)?;
        Some((OffsiteBackup::clone(copy), record.clone()))
    };
    let latest = select_latest::select_latest(&candidates, |backup| backup.cluster_uid.clone());
    let Some(latest) = latest else {
        return Ok(Some(found));
    };
    // Only a few manifests were read. Among them, one from before a rollback can have the highest
    // revision.
    let best = if is_settled {
        known
            .first()
            .map(|(copy, record)| (OffsiteBackup::clone(copy), record.clone()))
    } else {
        named(latest.best)
    };
    if let Some(best) = best {
        found.best = best.0.clone();
        let others = latest.others.into_iter().filter_map(named);
        found.possible = std::iter::once(best).chain(others).collect();
        if found.possible.len() < 2 {
            found.possible.clear();
        }
    }
    Ok(Some(found))
}

/// Returns the newest backup of another server that uploads concurrently under the same names as
/// `newest`, and whether the revisions show separate histories.
fn find_concurrent_server<'c>(
    newest: &OffsiteBackup,
    copies: &[&'c OffsiteBackup],
) -> Option<(&'c OffsiteBackup, bool)> {
    let of_node = copies.iter().filter(|copy| {
        copy.key.lineage.node == newest.key.lineage.node && !copy.key.is_final_backup()
    });
    let is_own = |copy: &OffsiteBackup| copy.key.lineage == newest.key.lineage;
    let of_node = of_node.filter(|copy| copy.key.lineage.cluster == newest.key.lineage.cluster);
    let first = of_node.clone().rfind(|copy| is_own(copy))?;
    let now = parse_backup_time(&newest.created)?;
    let other = of_node.clone().find(|copy| {
        let is_known = parse_backup_time(&copy.created)
            .is_some_and(|created| now.duration_since(created) <= RECENT_WINDOW);
        !is_own(copy) && is_known && copy.created > first.created
    })?;
    let has_fallen = |newer: &OffsiteBackup, older: &OffsiteBackup| {
        let apart = parse_backup_time(&newer.created).zip(parse_backup_time(&older.created));
        // Two backup runs can overtake each other.
        let is_later =
            apart.is_some_and(|(newer, older)| newer.duration_since(older) > GROUP_WINDOW);
        is_later && newer.revision < older.revision
    };
    let others = of_node.clone();
    let others = others.filter(|copy| copy.key.lineage == other.key.lineage);
    let mut own = of_node
        .filter(|copy| is_own(copy))
        .take(MAX_COMPARED_BACKUPS);
    let has_other_history = own.any(|own| {
        let mut others = others.clone().take(MAX_COMPARED_BACKUPS);
        others.any(|other| has_fallen(own, other) || has_fallen(other, own))
    });
    Some((other, has_other_history))
}

/// Returns the newest backup of each other active node.
fn newest_of_other_nodes<'c>(copies: &[&'c OffsiteBackup]) -> Vec<&'c OffsiteBackup> {
    let newest = copies
        .first()
        .and_then(|newest| parse_backup_time(&newest.created));
    let mut seen: BTreeSet<_> = copies
        .first()
        .map(|copy| &copy.key.lineage.node)
        .into_iter()
        .collect();
    let others = copies.iter().filter(|copy| {
        let apart = newest.zip(parse_backup_time(&copy.created));
        let is_now =
            apart.is_some_and(|(newest, own)| newest.duration_since(own).abs() <= ACTIVE_WINDOW);
        is_now && seen.insert(&copy.key.lineage.node)
    });
    others.take(MAX_MANIFEST_READS).copied().collect()
}

/// Returns, newest first, each node's last backup of every incarnation that the names suggest: the
/// revision fell, or another lineage or cluster began.
fn incarnation_ends<'c>(copies: &[&'c OffsiteBackup]) -> Vec<&'c OffsiteBackup> {
    let mut later: BTreeMap<&str, &OffsiteBackup> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut ends = Vec::new();
    for copy in copies {
        let node = copy.key.lineage.node.as_str();
        let is_end = later.insert(node, copy).is_none_or(|later| {
            later.revision < copy.revision || later.key.lineage != copy.key.lineage
        });
        // A backup can be uploaded several times.
        if is_end && seen.insert((node, copy.backup.as_str())) {
            ends.push(*copy);
        }
    }
    let nodes: BTreeSet<_> = ends.iter().map(|end| &end.key.lineage.node).collect();
    let highest = ends.iter().map(|end| end.revision).max();
    // If each node has one and the newest has the highest revision, there is no ambiguity.
    // Otherwise a node may have been renamed.
    if ends.len() == nodes.len() && ends.first().map(|end| end.revision) == highest {
        ends.truncate(1);
    }
    ends
}

/// Returns the first backup of the newest incarnation, judging by names.
fn first_of_incarnation<'c>(copies: &[&'c OffsiteBackup]) -> Option<&'c OffsiteBackup> {
    let newest = copies.first()?;
    let own = copies
        .iter()
        .filter(|copy| copy.key.lineage == newest.key.lineage);
    let mut first = *newest;
    for copy in own {
        if copy.revision > first.revision {
            break;
        }
        first = copy;
    }
    Some(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::OffsiteObjectKey;

    /// Newest first: node, lineage, backup and revision.
    fn copies(all: &[(&str, u64, &str, i64)]) -> Vec<OffsiteBackup> {
        let copy = |(node, lineage, backup, revision): &(&str, u64, &str, i64)| {
            let name = format!(
                "h/manifest/0000000000000001/{node}-{lineage:016x}/20270102T150405Z/{backup}-r{revision}.age"
            );
            OffsiteBackup {
                key: OffsiteObjectKey::parse_relative(&name).unwrap(),
                backup: (*backup).into(),
                revision: *revision,
                created: (*backup).into(),
                bytes: 1,
                is_marked: false,
                arrived_at: None,
                member: None,
                cluster: None,
            }
        };
        all.iter().map(copy).collect()
    }

    fn ends(all: &[(&str, u64, &str, i64)]) -> Vec<String> {
        let copies = copies(all);
        let copies: Vec<_> = copies.iter().collect();
        let ends = incarnation_ends(&copies).into_iter();
        ends.map(|end| end.backup.clone()).collect()
    }

    #[test]
    fn manifests_are_read_only_if_names_are_ambiguous() {
        let running = [("a", 1, "9", 30), ("b", 2, "8", 20), ("a", 1, "7", 10)];
        assert_eq!(ends(&running), ["9"]);
        // The same backup was uploaded again for other keys.
        assert_eq!(ends(&[("a", 1, "9", 30), ("a", 2, "9", 30)]), ["9"]);
        let fallen = [("a", 1, "9", 3), ("a", 1, "8", 2), ("a", 1, "7", 10)];
        assert_eq!(ends(&fallen), ["9", "7"]);
        let lost_state = [("a", 2, "9", 30), ("b", 3, "8", 20), ("a", 1, "7", 10)];
        assert_eq!(ends(&lost_state), ["9", "8", "7"]);
        let renamed = [("new", 2, "9", 3), ("old", 1, "7", 10)];
        assert_eq!(ends(&renamed), ["9", "7"]);
    }

    #[test]
    fn incarnation_begins_where_revision_falls() {
        let copies = copies(&[
            ("a", 1, "9", 4),
            ("b", 2, "8", 3),
            ("a", 1, "7", 2),
            ("a", 1, "6", 10),
        ]);
        let copies: Vec<_> = copies.iter().collect();
        assert_eq!(first_of_incarnation(&copies).unwrap().backup, "7");
    }
}

//! Determines whether backups are restorable by comparing their pack references with a listing.

use crate::catalog::backups::{MAX_MANIFEST_BYTES, OffsiteBackup};
use crate::format::{
    ObjectLossKind, OffsiteObjectKey, PackReferences, ROOT, SidecarObjectKind, UploadLineage,
    short_sha256,
};
use crate::pack_listing::PackListing;
use crate::store::{Store, StoreError};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

const MAX_NEEDS_BYTES: u64 = 8 << 20;
/// The limit after decompression.
const MAX_JSON_BYTES: u64 = 64 << 20;
/// Each lineage costs several requests. Beyond this, the user must select a node or a cluster.
pub const MAX_LINEAGES: usize = 100;

/// What is known about a backup without the private key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restorability {
    /// All required objects are present.
    Whole {
        /// When its least recently checked pack was scrubbed or uploaded. `None` if the node has
        /// never scrubbed.
        read_at: Option<Timestamp>,
    },
    Lost(ObjectLossKind),
    /// An older version uploaded the backup, or the credentials cannot read.
    Unknown,
}

/// Returns the condition of each backup, in order.
pub fn check_restorability(
    store: &dyn Store,
    copies: &[OffsiteBackup],
) -> Result<Vec<Restorability>, StoreError> {
    let mut lineages: BTreeMap<(&UploadLineage, Option<Timestamp>), Vec<&OffsiteBackup>> =
        BTreeMap::new();
    for copy in copies {
        // The final backup of a previous cluster is uploaded without state, so its pack references
        // cover only itself.
        let alone = copy.key.is_final_backup().then_some(copy.key.expires);
        lineages
            .entry((&copy.key.lineage, alone))
            .or_default()
            .push(copy);
    }
    if lineages.len() > MAX_LINEAGES {
        return Ok(vec![Restorability::Unknown; copies.len()]);
    }
    let mut known = BTreeMap::new();
    for ((lineage, _), copies) in lineages {
        let Some(needs) = load_lineage_references(store, &copies) else {
            continue;
        };
        let first = copies.iter().map(|copy| copy.key.expires).min();
        let stored = PackListing::load(store, lineage, first.unwrap_or_default())?;
        let readable = recheck_lost_packs(store, &needs, &stored);
        for copy in copies {
            let manifest = copy.key.relative_name();
            let is_marked = copy.is_marked && !is_manifest_intact(store, &needs, &manifest);
            if is_marked || needs.is_manifest_corrupt(&manifest, copy.bytes) {
                known.insert(&copy.key, Restorability::Lost(ObjectLossKind::Damaged));
                continue;
            }
            let found = needs.packs_for(&manifest);
            let found = found.map(|packs| {
                let lost = packs.iter();
                let lost = lost.filter_map(|pack| {
                    let is_readable = readable.contains(pack.key.as_str());
                    if pack.is_whole || is_readable {
                        let listed = stored.listed_loss(&pack.key, pack.bytes);
                        listed.or(pack.loss.filter(|_| !is_readable))
                    } else {
                        stored.loss(&pack.key, pack.bytes).or(pack.loss)
                    }
                });
                let seen = packs.iter().filter_map(|pack| pack.seen_at).min();
                match lost.min() {
                    Some(loss) => Restorability::Lost(loss),
                    None => Restorability::Whole {
                        read_at: needs.read_at.and(seen),
                    },
                }
            });
            known.insert(&copy.key, found.unwrap_or(Restorability::Unknown));
        }
    }
    let of = |copy: &OffsiteBackup| {
        if PackReferences::is_truncated(copy.bytes) {
            Some(Restorability::Lost(ObjectLossKind::Damaged))
        } else {
            known.get(&copy.key).copied()
        }
    };
    let all = copies.iter();
    let found = all
        .map(|copy| of(copy).unwrap_or(Restorability::Unknown))
        .collect();
    Ok(found)
}

/// Returns whether a manifest that is marked as corrupt matches what its node uploaded.
fn is_manifest_intact(store: &dyn Store, needs: &PackReferences, manifest: &str) -> bool {
    let mut sums = needs.checksums(manifest).into_iter();
    sums.find(|(key, _)| key == manifest)
        .is_some_and(|(_, sum)| {
            let object = store.get(
                &format!("{ROOT}/{manifest}"),
                sum.bytes.min(MAX_MANIFEST_BYTES),
            );
            object.is_ok_and(|object| short_sha256(&object) == sum.sha256)
        })
}

/// Returns the packs that were reported lost but are readable again, after a transient fault or a
/// restore from archive storage. A lost node cannot recheck them itself.
fn recheck_lost_packs<'n>(
    store: &dyn Store,
    needs: &'n PackReferences,
    stored: &PackListing,
) -> BTreeSet<&'n str> {
    /// Each pack is several MiB.
    const TRIES: usize = 5;
    let lost = needs.packs.iter().filter(|pack| {
        let is_marked = !pack.is_whole && stored.is_marked(&pack.key);
        is_marked || pack.loss.is_some()
    });
    let read = lost.take(TRIES).filter(|pack| {
        let name = format!("{ROOT}/{}", pack.key);
        let object = store.get(&name, pack.bytes);
        object.is_ok_and(|object| pack.sha256.as_ref() == Some(&short_sha256(&object)))
    });
    read.map(|pack| pack.key.as_str()).collect()
}

/// Reads the pack references of a lineage from its newest backup that has them. Returns `None` if
/// they are unreadable, for example without read permission.
pub(crate) fn load_lineage_references(
    store: &dyn Store,
    copies: &[&OffsiteBackup],
) -> Option<PackReferences> {
    /// The newest backups may come from an older version, which writes no pack references.
    const TRIES: usize = 3;
    let mut newest: Vec<_> = copies.iter().collect();
    newest.sort_by_key(|copy| std::cmp::Reverse(&copy.backup));
    for copy in newest.into_iter().take(TRIES) {
        match load_pack_references(store, &copy.key) {
            Ok(needs) => return needs,
            Err(StoreError::Missing { .. }) => {}
            Err(_) => return None,
        }
    }
    None
}

/// Reads the pack references stored next to a manifest. Returns `None` if they are invalid.
pub(crate) fn load_pack_references(
    store: &dyn Store,
    manifest: &OffsiteObjectKey,
) -> Result<Option<PackReferences>, StoreError> {
    let name = SidecarObjectKind::References.name(&manifest.to_string());
    let packed = store.get(&name, MAX_NEEDS_BYTES)?;
    Ok(decompress(&packed).and_then(|json| PackReferences::from_json(&json)))
}

fn decompress(packed: &[u8]) -> Option<Vec<u8>> {
    let mut json = Vec::new();
    let content = crate::encryption::decode_object(packed, false, None).ok()?;
    content.take(MAX_JSON_BYTES).read_to_end(&mut json).ok()?;
    Some(json)
}

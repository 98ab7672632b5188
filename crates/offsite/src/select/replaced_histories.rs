//! Checks the catalog's answer against the uploaded changes of the histories that etcd has
//! left. The catalog lists only backups, so it cannot see that such a history has kept running,
//! or that it had the requested revision too.

use crate::catalog::Catalog;
use crate::catalog::resolve::{BackupRequest, CatalogEntry, Resolution};
use crate::changes::download::ChangeReader;
use crate::select::notice::{SelectionNotice, SelectionNoticeSink};
use crate::store::{Store, StoreError};
use change_log::TimestampedRevision;
use std::cmp::Reverse;

/// Resolves a request, but leaves the choice to the user if a replaced history fits it too.
pub fn resolve<'c>(
    store: &dyn Store,
    catalog: &'c Catalog,
    request: &BackupRequest<'_>,
    notify: SelectionNoticeSink<'_>,
) -> Resolution<'c> {
    let resolution = catalog.resolve(request);
    let default = match (&resolution, request.name, request.not_above) {
        (Resolution::Answer(entry), None, _) => Some(*entry),
        (Resolution::RecentlyReplaced(choices), None, Some(_)) => choices.first().copied(),
        _ => None,
    };
    let Some(default) = default else {
        return resolution;
    };
    let mut bases = catalog.entries(&request.filter);
    bases.retain(
        |CatalogEntry {
             history, backup, ..
         }| {
            let was_reset = history.is_previous() || default.history.is_previous();
            (history.replaced_by.is_some() || was_reset && request.not_above.is_some())
                && history.id != default.history.id
                && catalog.current(history).id == catalog.current(default.history).id
                && request.is_in_time(backup)
                && request
                    .not_above
                    .is_none_or(|revision| backup.reached <= revision)
        },
    );
    bases.sort_by_key(|entry| Reverse((entry.history.id, entry.backup.reached)));
    bases.dedup_by_key(|entry| entry.history.id);
    // Returns the last uploaded change after a backup, and the highest revision of its history.
    let extent = |base: CatalogEntry<'_>| {
        let end = last_change(store, catalog, base).unwrap_or_else(|error| {
            notify(SelectionNotice::ChangesUnknown(&error));
            None
        });
        let backups = base.history.backups().map(|backup| backup.reached);
        (
            end,
            backups
                .chain(end.map(|end| end.revision))
                .max()
                .unwrap_or_default(),
        )
    };
    let mut others = Vec::new();
    for base in bases {
        let (end, reached) = extent(base);
        let shared = shared_revision(default, base).or(shared_revision(base, default));
        let fits = match request.not_above {
            Some(revision) => revision <= reached && shared.is_none_or(|shared| shared < revision),
            // A change is dated to the end of its second, and a backup to the start.
            None => {
                end.is_some_and(|end| end.at.duration_since(default.history.start()).as_secs() > 1)
            }
        };
        if fits {
            others.push(base);
        } else if let Some(shared) = shared.filter(|shared| *shared < reached)
            && base.history.replaced_by.is_some()
            && !catalog.is_closed(base.history)
        {
            // Whether it took these writes before or after the restore is not recorded.
            notify(SelectionNotice::Replaced {
                shared,
                reached,
                parent: base.backup,
            });
        }
    }
    // As on a node, a revision that only an earlier history of the same cluster has needs no choice.
    let is_missing =
        |revision| revision < first_own_revision(default) || revision > extent(default).1;
    let cluster = |entry: &CatalogEntry<'c>| entry.node.label().map(|label| &label.cluster);
    match others.as_slice() {
        [] => resolution,
        [only]
            if cluster(only) == cluster(&default) && request.not_above.is_some_and(is_missing) =>
        {
            notify(SelectionNotice::RevisionWasRolledBack);
            Resolution::Answer(*only)
        }
        _ => {
            others.insert(0, default);
            Resolution::Ambiguous(others)
        }
    }
}

fn last_change(
    store: &dyn Store,
    catalog: &Catalog,
    base: CatalogEntry<'_>,
) -> Result<Option<TimestampedRevision>, StoreError> {
    let reader = ChangeReader::new(store, (catalog, base), (None, None), base.backup.created)?;
    let changes = reader.changes.select(base.backup.reached, None);
    Ok(changes.beyond_gap.or(changes.end()))
}

/// Returns the revision of `parent` that `child` was restored to, if it was.
fn shared_revision(child: CatalogEntry<'_>, parent: CatalogEntry<'_>) -> Option<i64> {
    let (id, revision) = child.history.shared_past?;
    (id == parent.history.id).then_some(revision)
}

/// Returns a revision below which a history has written nothing itself. Every restore resets the
/// Raft index, and each revision takes at least one Raft entry.
fn first_own_revision(entry: CatalogEntry<'_>) -> i64 {
    let labels = entry.node.segments().filter_map(|segment| segment.label());
    let bounds = labels.flat_map(|label| {
        let index = label.index.filter(|index| *index > 0);
        [
            index.map(|index| label.revision.saturating_sub_unsigned(index)),
            label.restore.as_ref().map(|origin| origin.start_revision),
        ]
    });
    bounds
        .flatten()
        .max()
        .unwrap_or_default()
        .min(entry.backup.reached)
}

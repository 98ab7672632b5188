//! Records in the store that a user has decrypted a backup of a cluster. Nodes check for this
//! marker, because a lost private key otherwise goes unnoticed until it is needed.

use crate::catalog::backups::{OffsiteBackup, list_backups};
use crate::catalog::filter::OffsiteFilter;
use crate::download::backup::load_manifest;
use crate::encryption::AgeIdentities;
use crate::format::{ROOT, format_key_time, parse_key_time};
use crate::store::{Store, StoreError};
use jiff::Timestamp;

fn dir(cluster: u64) -> String {
    format!("{ROOT}/decrypted/{cluster:016x}")
}

/// Returns the newest backup of a cluster if it needs another key. The marker must vouch for the
/// current key, and an old key still decrypts older backups.
#[must_use]
pub fn newest_if_undecryptable(
    store: &dyn Store,
    cluster: u64,
    identities: Option<&AgeIdentities>,
) -> Option<OffsiteBackup> {
    let (node, cluster) = (None, Some(cluster));
    let newest = list_backups(
        store,
        &OffsiteFilter {
            node,
            cluster,
            lineage: None,
        },
    )
    .ok()?
    .into_iter()
    .next()?;
    let read = load_manifest(store, &newest.key, identities, None);
    read.is_err_and(|error| error.needs_other_key())
        .then_some(newest)
}

pub fn write_marker(store: &dyn Store, cluster: u64, now: Timestamp) -> Result<(), StoreError> {
    let name = format!("{}/{}", dir(cluster), format_key_time(now));
    store.put(
        &name,
        "an off-site backup was successfully decrypted at the time shown in this object's name\n"
            .into(),
    )?;
    Ok(())
}

/// Returns the time of the newest marker.
pub fn last_decrypted_at(store: &dyn Store, cluster: u64) -> Result<Option<Timestamp>, StoreError> {
    let markers = store.list(&dir(cluster))?.into_iter();
    let times = markers.filter_map(|marker| {
        let (_, time) = marker.name.rsplit_once('/')?;
        parse_key_time(time)
    });
    Ok(times.max())
}

//! A sign in the store that a person has decrypted a copy of a cluster. Nodes look for it, because nobody else notices a lost private key before
//! it is needed.

use crate::catalog::filter::Whose;
use crate::download::backup::{Copy, copies, manifest};
use crate::encryption::Identities;
use crate::format::{ROOT, time_text};
use crate::store::{Store, StoreError};
use jiff::Timestamp;

fn dir(cluster: u64) -> String {
    format!("{ROOT}/decrypted/{cluster:016x}")
}

/// The newest copy of a cluster, if it is for other keys. Nodes ask whether the key of today was proven, and an old one also opens some copies.
#[must_use]
pub fn not_opened(
    store: &dyn Store,
    cluster: u64,
    identities: Option<&Identities>,
) -> Option<Copy> {
    let (node, cluster) = (None, Some(cluster));
    let newest = copies(store, &Whose { node, cluster })
        .ok()?
        .into_iter()
        .next()?;
    let read = manifest(store, &newest.key, identities, None);
    read.is_err_and(|error| error.needs_other_key())
        .then_some(newest)
}

/// Leaves the sign.
///
/// # Errors
/// The store did not answer, or refused.
pub fn note(store: &dyn Store, cluster: u64, now: Timestamp) -> Result<(), StoreError> {
    let name = format!("{}/{}", dir(cluster), time_text(now));
    store.put(
        &name,
        "an off-site backup was successfully decrypted at the time shown in this object's name\n"
            .into(),
    )?;
    Ok(())
}

/// When that was, the last time.
///
/// # Errors
/// The store did not answer, or refused.
pub fn last(store: &dyn Store, cluster: u64) -> Result<Option<Timestamp>, StoreError> {
    let found = store.list(&dir(cluster))?.into_iter();
    let times = found.filter_map(|found| {
        let (_, time) = found.name.rsplit_once('/')?;
        crate::format::time_of(time)
    });
    Ok(times.max())
}

//! Lists the bundles at a destination.

use super::chain::ListedBundle;
use crate::format::{BundleKind, ChangeBundle, format_key_time};
use crate::store::{Store, StoreError, StoredObject};
use jiff::Timestamp;

/// A bundle and a part number, with the object that holds that part.
type ListedPart = ((ChangeBundle, u32), StoredObject);

/// Lists the parts that expire at or after `from`, ordered by bundle and part number.
pub(crate) fn list_parts(
    store: &dyn Store,
    cluster: u64,
    kinds: &[BundleKind],
    from: Timestamp,
) -> Result<Vec<ListedPart>, StoreError> {
    let (mut parts, first) = (Vec::new(), format_key_time(from.max(Timestamp::UNIX_EPOCH)));
    for kind in kinds {
        let objects = store.list_from(&format!("{}/{cluster:016x}", kind.dir()), &first)?;
        parts.extend(
            objects
                .into_iter()
                .filter_map(|object| Some((ChangeBundle::parse_part(&object.name)?, object))),
        );
    }
    parts.sort_unstable_by_key(|(part, _)| *part);
    Ok(parts)
}

/// Lists the bundles that expire at or after `from`. One without its last part is an interrupted
/// upload, and is omitted.
pub fn list_bundles(
    store: &dyn Store,
    cluster: u64,
    kinds: &[BundleKind],
    from: Timestamp,
) -> Result<Vec<ListedBundle>, StoreError> {
    let parts = list_parts(store, cluster, kinds, from)?;
    let bundles = parts
        .chunk_by(|((a, _), _), ((b, _), _)| a == b)
        .filter_map(|parts| {
            let ((bundle, number), last) = parts.last()?;
            (*number == bundle.parts).then(|| ListedBundle {
                bundle: *bundle,
                written_at: last.written_at.unwrap_or(bundle.until),
                is_usable: parts.len() == bundle.parts as usize,
            })
        });
    Ok(bundles.collect())
}

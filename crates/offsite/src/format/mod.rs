//! Defines the storage format that `docs/reference/offsite-format.md` describes. Performs no I/O.
//!
//! Files are split into units, and units are stored in packs. A signed [`Manifest`] maps each file
//! to its units. An object's name ([`OffsiteObjectKey`]) holds its lineage and expiry time.

mod extents;
mod manifest;
mod object_key;
mod pack_references;
mod prune_rules;
mod retention;

pub(crate) use extents::without_trailer;
pub use extents::{ExtentMapBuilder, PackExtent, UNIT_BYTES};
pub use manifest::{Manifest, ManifestError, ManifestFile, ManifestHeader, ManifestPack, from_hex};
pub use object_key::{
    OffsiteObjectKey, OffsiteObjectKind, ROOT, UploadLineage, UploadLineageId, format_key_time,
    parse_key_time,
};
pub(crate) use pack_references::sha256_hex;
pub use pack_references::{
    BackupPackRanges, ObjectChecksum, ObjectLossKind, PackReferences, ReferencedPack,
    SidecarObjectKind, short_sha256, to_ranges, truncate_sha256,
};
pub use prune_rules::{RequiredPacks, last_backups_of_lost_clusters, prunable_objects};
pub use retention::{
    FilledRetentionPeriods, OffsiteRetention, ParseOffsiteRetentionError, RetentionClass,
    UploadExpiryTimes,
};

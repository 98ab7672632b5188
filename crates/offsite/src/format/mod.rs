//! Defines the storage format that `docs/reference/offsite-format.md` describes. Performs no I/O.
//!
//! Files are split into units, and units are stored in packs. A signed [`Manifest`] maps each file
//! to its units. An object's name ([`OffsiteKey`]) holds its lineage and expiry time.

mod extents;
mod manifest;
mod object_key;
mod object_loss;
mod pack_references;
mod previous_cluster;
mod prune;
mod retention;

pub use extents::{Extent, ExtentMapBuilder, UNIT_BYTES};
pub use manifest::{Manifest, ManifestError, ManifestFile, ManifestHeader, ManifestPack, from_hex};
pub use object_key::{
    Lineage, LineageId, OffsiteKey, OffsiteObjectKind, ROOT, format_key_time, parse_key_time,
};
pub use object_loss::ObjectLoss;
pub use pack_references::{
    BackupPackRanges, CompanionObject, ObjectChecksum, PackReferences, ReferencedPack,
    short_sha256, to_ranges, truncate_sha256,
};
pub use prune::{RequiredPacks, last_backups_of_lost_clusters, prunable_objects};
pub use retention::{
    CoveredPeriods, OffsiteRetention, ParseOffsiteRetentionError, RetentionClass, UploadLifetime,
};

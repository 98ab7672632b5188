//! Defines the storage format that `docs/reference/offsite-format.md` describes. Performs no I/O.
//!
//! Files are split into units, and units are stored in packs. A signed [`Manifest`] maps each file
//! to its units. An object's name ([`OffsiteObjectKey`]) holds its lineage and expiry time.

mod change_bundle;
mod extents;
mod lineage_label;
mod manifest;
mod object_key;
mod pack_references;
mod retention;
mod short_hash;

pub(crate) use change_bundle::PART_BYTES;
pub use change_bundle::{BundleKind, ChainId, ChangeBundle, PartHeader, UploaderRole};
pub(crate) use extents::without_trailer;
pub use extents::{ExtentMapBuilder, PackExtent, UNIT_BYTES};
pub use lineage_label::{LabeledUpload, LineageLabel, QuorumPoint};
pub use manifest::{Manifest, ManifestError, ManifestFile, ManifestHeader, ManifestPack, from_hex};
pub use object_key::{
    OffsiteObjectKey, OffsiteObjectKind, ParseLineageIdError, ROOT, UploadLineage, UploadLineageId,
    format_key_time, parse_key_time,
};
pub use pack_references::{
    BackupPackRanges, ObjectChecksum, ObjectLossKind, PackReferences, ReferencedPack,
    SidecarObjectKind, to_ranges,
};
pub use retention::{
    FilledRetentionPeriods, OffsiteRetention, ParseOffsiteRetentionError, RetentionClass,
    UploadExpiryTimes,
};
pub(crate) use short_hash::sha256_hex;
pub use short_hash::{short_sha256, truncate_sha256};

//! Defines the storage format that `docs/reference/offsite-format.md` describes. Performs no I/O.
//!
//! Files are split into units, and units are stored in packs. A signed [`Manifest`] maps each file
//! to its units. An object's name ([`Key`]) holds its lineage and expiry time.

mod extents;
mod manifest;
mod object_key;
mod object_loss;
mod pack_references;
mod previous_cluster;
mod prune;
mod retention;
mod unit;

pub use extents::{Extent, Extents};
pub use manifest::{File, Head, Manifest, ManifestError, Pack, from_hex};
pub use object_key::{Holder, Key, Kind, LineageId, ROOT, time_of, time_text};
pub use object_loss::Loss;
pub use pack_references::{Beside, NeededPack, Needs, NeedsOfCopy, Sum, rows, short_sum, sum_of};
pub use prune::{Needed, last_of_lost, removable};
pub use retention::{Class, Keep, KeepError, Lifetime, Marks};
pub use unit::UNIT_BYTES;

//! What is in an object store, as values: `docs/reference/offsite-format.md` describes it. No input and no output.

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

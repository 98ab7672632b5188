//! What is in an object store, as values: `docs/reference/offsite-format.md` describes it. No input and no output.

mod extents;
mod former;
mod keep;
mod key;
mod loss;
mod manifest;
mod needs;
mod prune;
mod unit;

pub use extents::{Extent, Extents};
pub use keep::{Class, Keep, KeepError, Lifetime, Marks};
pub use key::{Holder, Key, Kind, LineageId, ROOT, time_of, time_text};
pub use loss::Loss;
pub use manifest::{File, Head, Manifest, ManifestError, Pack, from_hex};
pub use needs::{Beside, NeededPack, Needs, NeedsOfCopy, Sum, rows, short_sum, sum_of};
pub use prune::{Needed, last_of_lost, removable};
pub use unit::UNIT_BYTES;

//! How much of etcd each resource has, once a day, for the logbook.
//!
//! The checks have just read the snapshot, so most of it is still in memory, and they know which records are live. So this is one more pass over the
//! records, without a question to etcd.

use disk::Disk;
use disk::progress::{Monitor, SharedMonitor};
use etcd_file::Part;
use etcd_file::bolt::Bolt;
use etcd_file::mvcc::{Summary, each_live_key};
use jiff::Timestamp;
use kubernetes_objects::written_by;
use repository::logbook::Event;
use repository::logbook::file::Logbook;
use repository::logbook::resource_sizes::{NAMED, Sizes};
use std::fs::File;
use std::path::{Path, PathBuf};

/// A snapshot that was just checked.
pub(crate) struct Counting {
    pub(crate) logbook: Logbook,
    pub(crate) snapshot: PathBuf,
    pub(crate) data_bytes: u64,
    pub(crate) summary: Summary,
    pub(crate) now: Timestamp,
}

impl Counting {
    /// Counts, if that was not done today. Returns a warning if the result could not be written.
    pub(crate) async fn run(self, disk: &Disk, monitor: &SharedMonitor) -> Option<String> {
        let what = "counting objects by resource type";
        let counting = disk.run_watched(what, monitor, move |monitor| {
            // What cannot be read is reported when the next event is written.
            if self.logbook.end(self.now).map_or(true, |end| end.has_sizes) {
                return None;
            }
            let sizes = sizes(&self.snapshot, self.data_bytes, &self.summary, &**monitor)?;
            let sizes = |_: &_| vec![Event::Sizes(sizes)];
            self.logbook.note(self.now, sizes)
        });
        // If the disk hangs, the next step of the run says so.
        counting.await.ok().flatten()
    }
}

/// `None` if the run was stopped, or if the snapshot has too many records.
fn sizes(path: &Path, data_bytes: u64, summary: &Summary, monitor: &dyn Monitor) -> Option<Sizes> {
    let file = File::open(path).ok()?;
    let data = Part::first(&file, data_bytes);
    let bolt = Bolt::open(&data).ok()?;
    let mut sizes = Sizes::default();
    let count = &mut |key: &[u8], bytes, value: Option<&[u8]>| match value {
        None => sizes.count(key, bytes),
        Some(value) => {
            sizes.written(key, written_by(value));
            false
        }
    };
    let is_known = each_live_key(&bolt, summary, &mut |bytes| monitor.advance(bytes), count);
    sizes.name_only(NAMED);
    matches!(is_known, Ok(true)).then_some(sizes)
}

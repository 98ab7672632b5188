//! Records the size of each resource type in the logbook once a day.
//!
//! Verification has just read the snapshot into the page cache and identified the live records, so
//! this costs one more pass over them and no request to etcd.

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

/// Counts the resources in a snapshot that was just verified.
pub(crate) struct Counting {
    pub(crate) logbook: Logbook,
    pub(crate) snapshot: PathBuf,
    pub(crate) data_bytes: u64,
    pub(crate) summary: Summary,
    pub(crate) now: Timestamp,
}

impl Counting {
    /// Counts at most once a day. Returns a warning if the result could not be written.
    pub(crate) async fn run(self, disk: &Disk, monitor: &SharedMonitor) -> Option<String> {
        let what = "counting objects by resource type";
        let counting = disk.run_watched(what, monitor, move |monitor| {
            // An unreadable logbook is reported when the next event is written.
            if self.logbook.end(self.now).map_or(true, |end| end.has_sizes) {
                return None;
            }
            let sizes = sizes(&self.snapshot, self.data_bytes, &self.summary, &**monitor)?;
            let sizes = |_: &_| vec![Event::Sizes(sizes)];
            self.logbook.note(self.now, sizes)
        });
        // A hung disk is reported by the next step of the run.
        counting.await.ok().flatten()
    }
}

/// Returns `None` if the run was stopped or the snapshot has too many records.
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

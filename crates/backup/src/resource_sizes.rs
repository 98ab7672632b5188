//! Records the size of each resource type in the logbook once a day.
//!
//! Verification has just read the snapshot into the page cache and identified the live records, so
//! this costs one more pass over them and no request to etcd.

use disk::DiskWatchdog;
use disk::progress::{ProgressMonitor, SharedMonitor};
use etcd_file::LengthLimitedFile;
use etcd_file::bolt::BoltFile;
use etcd_file::mvcc::{ContentSummary, for_each_live_key};
use jiff::Timestamp;
use kubernetes_objects::written_by;
use repository::logbook::LogbookEvent;
use repository::logbook::file::Logbook;
use repository::logbook::resource_sizes::{MAX_NAMED_RESOURCES, ResourceSizes};
use std::fs::File;
use std::path::{Path, PathBuf};

/// Counts the resources in a snapshot that was just verified.
pub(crate) struct ResourceCounter {
    pub(crate) logbook: Logbook,
    pub(crate) snapshot: PathBuf,
    pub(crate) data_bytes: u64,
    pub(crate) summary: ContentSummary,
    pub(crate) now: Timestamp,
}

impl ResourceCounter {
    /// Counts at most once a day. Returns a warning if the result could not be written.
    pub(crate) async fn run(self, disk: &DiskWatchdog, monitor: &SharedMonitor) -> Option<String> {
        let operation = "counting objects by resource type";
        let counting = disk.run_with_progress(operation, monitor, move |monitor| {
            // An unreadable logbook is reported when the next event is written.
            if self
                .logbook
                .tail(self.now)
                .map_or(true, |tail| tail.has_sizes)
            {
                return None;
            }
            let sizes = count_sizes(&self.snapshot, self.data_bytes, &self.summary, &**monitor)?;
            let sizes = |_: &_| vec![LogbookEvent::Sizes(sizes)];
            self.logbook.write_or_warn(self.now, sizes)
        });
        // A hung disk is reported by the next step of the run.
        counting.await.ok().flatten()
    }
}

/// Returns `None` if the run was stopped or the snapshot has too many records.
fn count_sizes(
    path: &Path,
    data_bytes: u64,
    summary: &ContentSummary,
    monitor: &dyn ProgressMonitor,
) -> Option<ResourceSizes> {
    let file = File::open(path).ok()?;
    let data = LengthLimitedFile::new(&file, data_bytes);
    let bolt = BoltFile::open(&data).ok()?;
    let mut sizes = ResourceSizes::default();
    let count = &mut |key: &[u8], bytes, value: Option<&[u8]>| match value {
        None => sizes.count(key, bytes),
        Some(value) => {
            sizes.set_writer(key, written_by(value));
            false
        }
    };
    let completed = for_each_live_key(&bolt, summary, &mut |bytes| monitor.advance(bytes), count);
    sizes.keep_largest(MAX_NAMED_RESOURCES);
    matches!(completed, Ok(true)).then_some(sizes)
}

//! Summarizes a snapshot's content for the backup metadata.

use etcd_file::mvcc::ContentSummary;
use policy::metadata::SnapshotMetadata;

pub fn snapshot_metadata(
    summary: &ContentSummary,
    data_bytes: u64,
    file_bytes: u64,
) -> SnapshotMetadata {
    let mut record = SnapshotMetadata {
        revision: summary.revision,
        compact_revision: summary.compact_revision,
        consistent_index: summary.consistent_index,
        total_keys: summary.live_keys,
        records: summary.records,
        hash: format!("{:08x}", summary.status_hash),
        size_bytes: data_bytes,
        file_bytes: None,
        storage_version: summary.storage_version.clone(),
    };
    // The file size is stored only if it differs from the expected one.
    if record.file_bytes() != Some(file_bytes) {
        record.file_bytes = Some(file_bytes);
    }
    record
}

//! Records the result of an upload in the node's logbook.

use crate::upload::latest_backup::NodeUploadReport;
use repository::logbook::LogbookEvent;
use repository::logbook::event::{UploadEvent, UploadFailureEvent, truncate_problem};
use repository::logbook::file::record_event;
use std::path::Path;

/// Records an upload, unless the backup was already at the destination. Returns a warning if the
/// logbook cannot be written.
#[must_use]
pub fn log_upload(
    backup_path: &Path,
    place: &str,
    copied: Result<&NodeUploadReport, &str>,
) -> Option<String> {
    let place = truncate_problem(place);
    let event = match copied {
        Ok(signed) if signed.copied.existed => return None,
        Ok(NodeUploadReport { copied, .. }) => LogbookEvent::Copy(UploadEvent {
            backup: copied.copy.backup.clone(),
            place,
            sent_bytes: copied.sent_bytes,
        }),
        Err(problem) => LogbookEvent::CopyFailure(UploadFailureEvent {
            place,
            problem: truncate_problem(problem),
        }),
    };
    record_event(backup_path, event)
}

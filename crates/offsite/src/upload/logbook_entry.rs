//! Records the result of an upload in the node's logbook.

use crate::upload::node_uploader::NodeUploadReport;
use repository::logbook::LogbookEvent;
use repository::logbook::event::{UploadEvent, UploadFailureEvent, truncate_problem};
use repository::logbook::file::record_event;
use std::path::Path;

/// Records an upload, unless the backup was already at the destination. Returns a warning if the
/// logbook cannot be written.
#[must_use]
pub fn log_upload(
    backup_path: &Path,
    url: &str,
    copied: Result<&NodeUploadReport, &str>,
) -> Option<String> {
    let url = truncate_problem(url);
    let event = match copied {
        Ok(report) if report.outcome.existed => return None,
        Ok(NodeUploadReport { outcome, .. }) => LogbookEvent::Copy(UploadEvent {
            backup: outcome.copy.backup.clone(),
            place: url,
            sent_bytes: outcome.sent_bytes,
        }),
        Err(problem) => LogbookEvent::CopyFailure(UploadFailureEvent {
            place: url,
            problem: truncate_problem(problem),
        }),
    };
    record_event(backup_path, event)
}

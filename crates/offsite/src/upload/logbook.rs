//! Records the result of an upload in the node's logbook.

use crate::upload::latest_backup::Signed;
use repository::logbook::Event;
use repository::logbook::event::{Copied, CopyFailure, short};
use repository::logbook::file::note_in;
use std::path::Path;

/// Records an upload, unless the backup was already at the destination. Returns a warning if the
/// logbook cannot be written.
#[must_use]
pub fn log_copy(backup_path: &Path, place: &str, copied: Result<&Signed, &str>) -> Option<String> {
    let place = short(place);
    let event = match copied {
        Ok(signed) if signed.copied.existed => return None,
        Ok(Signed { copied, .. }) => Event::Copy(Copied {
            backup: copied.copy.backup.clone(),
            place,
            sent_bytes: copied.sent_bytes,
        }),
        Err(problem) => Event::CopyFailure(CopyFailure {
            place,
            problem: short(problem),
        }),
    };
    note_in(backup_path, event)
}

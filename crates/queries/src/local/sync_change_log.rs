//! Asks the running backup server to record the newest changes before a query is answered.

use crate::warning::{QueryWarning, WarningHandler};
use jiff::Timestamp;
use repository::change_log::{ChangeLog, ChangeLogSyncOutcome, SYNC_TIMEOUT};
use repository::directory::Repository;

/// Brings the change log up to date unless it already reaches `until` (`None` means now). If the
/// server cannot do that, reports a warning and returns it.
pub(crate) fn catch_up(
    repository: &Repository,
    until: Option<Timestamp>,
    warn: &WarningHandler,
) -> Option<String> {
    let log = ChangeLog::for_repository(repository);
    let coverage = || log.coverage().ok().flatten();
    let is_covered = |until| coverage().is_some_and(|coverage| until <= coverage.until);
    if until.is_some_and(is_covered) {
        return None;
    }
    let ChangeLogSyncOutcome::Unknown(problem) = log.request_sync(repository, SYNC_TIMEOUT) else {
        return None;
    };
    let since = coverage().map_or_else(String::new, |coverage| {
        format!(" since {}", text::time::format_local(coverage.until))
    });
    let warning = format!(
        "warning: changes{since} may be missing because the change log could not be brought up \
         to date: {problem}"
    );
    warn(QueryWarning::Outdated(warning.clone()));
    Some(warning)
}

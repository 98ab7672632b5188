//! What was changed or deleted a moment ago: the running server is asked to read it, before a command answers.

use crate::cli::output;
use backup_store::change_log::{ANSWER_WITHIN, ChangeLog, Newest};
use backup_store::repository::Repository;
use jiff::Timestamp;

/// Makes the change log reach until now, unless it has all that is asked for. `until` is `None` for the newest state.
pub(super) fn catch_up(repository: &Repository, until: Option<Timestamp>) {
    let log = ChangeLog::of(repository);
    let reach = || log.reach().ok().flatten();
    let is_known = |until| reach().is_some_and(|reach| until <= reach.until);
    if until.is_some_and(is_known) {
        return;
    }
    if let Newest::Unknown(problem) = log.read_now(repository, ANSWER_WITHIN) {
        let since = reach().map_or_else(String::new, |reach| {
            format!(" since {}", super::print::local(reach.until))
        });
        output::note(&format!(
            "changes{since} are not known yet, because the server could not read them: {problem}"
        ));
    }
}

//! Lists the sources that a node can restore from, and validates each with the restore's own
//! checks.
//!
//! Options are validated newest first, and those that cannot win are skipped.

mod backups;
mod cross_check;
mod member_files;
pub mod ranking;

pub use backups::CandidateBackupFilter;
pub use member_files::MemberRecoveryFiles;

use super::plan::SourceCheckOptions;
use disk::progress::ProgressMonitor;
use ranking::{RecoveryOption, describe_data_loss};

const PREDATES_RESTORE_CAVEAT: &str = "this backup appears to predate the last restore on this node. Using \
    it may reintroduce changes that were rolled back by that restore";

/// The validated recovery options of a node.
#[derive(Debug, Clone)]
pub struct RecoveryOptions {
    /// The member's own files first, then the backups from the newest down.
    pub all: Vec<RecoveryOption>,
    /// The last revision that the change log should contain, even if it is unreachable.
    logged: Option<i64>,
}

impl RecoveryOptions {
    #[must_use]
    pub fn find(
        backups: &CandidateBackupFilter<'_>,
        member: Option<&MemberRecoveryFiles<'_>>,
        checks: SourceCheckOptions,
        monitor: &dyn ProgressMonitor,
    ) -> Self {
        // A backup with a CORRUPT alarm is restored only by name, and cannot verify other data.
        let strict = SourceCheckOptions {
            allow_corrupt_alarm: false,
            ..checks
        };
        let mut backups = backups.options(strict, monitor);
        if let (Some(member), Some(reference)) = (member, &backups.reference)
            && member.was_restored_after(reference)
        {
            for option in &mut backups.options {
                option.caveats.push(PREDATES_RESTORE_CAVEAT.into());
            }
        }
        let mut all = member.map_or_else(Vec::new, |member| {
            member.options(backups.reference.as_ref(), checks, monitor)
        });
        all.extend(backups.options);
        monitor.finish();
        RecoveryOptions {
            all,
            logged: backups.logged,
        }
    }

    /// Returns the rows that describe `chosen` in a restore plan.
    #[must_use]
    pub fn rows(&self, chosen: &RecoveryOption) -> Vec<[String; 2]> {
        let rows = [
            ("restored from", chosen.source.to_string()),
            ("recovery point", chosen.recovery_point()),
            ("keys", chosen.verdict.to_string()),
            (
                "data loss",
                describe_data_loss(chosen, &self.all, self.logged),
            ),
        ];
        let caveats = chosen.caveats.iter().map(|text| ("note", text.clone()));
        let rows = rows.into_iter().chain(caveats);
        rows.map(|(name, text)| [name.into(), text]).collect()
    }
}

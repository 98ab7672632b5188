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
use crate::caveat::{Caveat, CaveatKind};
use crate::metadata_and_cleanup::restored_at;
use disk::progress::ProgressMonitor;
use ranking::RecoveryOptionVerdict;
use ranking::{RecoveryOption, describe_data_loss};

const PREDATES_RESTORE_CAVEAT: &str = "this backup appears to predate the last restore on this node. Using \
    it may reintroduce changes that were rolled back by that restore";

const DIVERGED_MEMBER_CAVEAT: &str = "the member's data directory has different data, which is not \
     restored. To compare the two, run `etcd-lifeboat diff`";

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
        let mut all = member.map_or_else(Vec::new, |member| {
            member.options(backups.reference.as_ref(), checks, monitor)
        });
        if let (Some(member), Some(reference)) = (member, &backups.reference)
            && member.was_restored_after(reference)
        {
            // Without a revision bump, the abandoned history can have the higher revision. If it
            // continued after the restore, it was not abandoned. Times are accurate to the second.
            let last_seen = backups
                .options
                .iter()
                .filter_map(|option| option.time)
                .max();
            let times = restored_at(member.data_dir).zip(last_seen);
            let is_abandoned = times
                .is_some_and(|(restored, seen)| seen.duration_since(restored).as_secs() < 1)
                && all.iter().any(RecoveryOption::is_valid);
            for option in &mut backups.options {
                option
                    .caveats
                    .push(CaveatKind::PreviousHistory.with(PREDATES_RESTORE_CAVEAT));
                if is_abandoned && option.is_valid() {
                    option.verdict = RecoveryOptionVerdict::Diverged(
                        "this member has been restored since".into(),
                    );
                }
            }
        }
        if all
            .iter()
            .any(|option| matches!(option.verdict, RecoveryOptionVerdict::Diverged(_)))
        {
            for option in &mut backups.options {
                option
                    .caveats
                    .push(CaveatKind::OmittedChanges.with(DIVERGED_MEMBER_CAVEAT));
            }
        }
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
        let rows = rows.into_iter().map(|(name, text)| [name.into(), text]);
        rows.chain(chosen.caveats.iter().map(Caveat::row)).collect()
    }
}

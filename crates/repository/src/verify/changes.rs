//! Verifies the changes that a restore would apply to a backup, by preparing that restore.

use crate::change_log::{ChangeLog, ChangeLogError, taken_at};
use crate::directory::StoredBackup;
use crate::directory::file_names::snapshot_backup_name;
use crate::verify::report::{VerifyCheck, VerifyReport};
use change_log::{LogPosition, RollForwardError, SegmentName, SourceDatabase, covered_until};
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use disk::scratch_file;
use policy::metadata::BackupMetadata;
use std::path::Path;
use std::time::Instant;
use text::escape::counted;

const CHANGES: &str = "changes";

type Problem = Box<dyn std::error::Error>;

/// Adds the `changes` check to the report of an intact backup, if any changes follow it. These are
/// the changes that were downloaded with it, or else those in the log next to it or in `backup_dir`.
pub fn verify_changes(
    backup: &Path,
    backup_dir: &Path,
    report: &mut VerifyReport,
    monitor: &dyn ProgressMonitor,
) {
    let name = report
        .file
        .file_name()
        .and_then(|name| snapshot_backup_name(name.to_str()?));
    let stored = name.and_then(|name| StoredBackup::read(backup, name).ok());
    let parent = backup.join("..").canonicalize().ok();
    let roots = [Some(backup), parent.as_deref(), Some(backup_dir)];
    let root = roots
        .into_iter()
        .flatten()
        .find(|root| ChangeLog::inside(root).dir().is_dir());
    let Some((stored, root)) = stored.zip(root).filter(|_| report.ok) else {
        return;
    };
    monitor.step(CHANGES, 0);
    let (log, start) = (ChangeLog::inside(root), Instant::now());
    let verify = || -> Result<_, Problem> {
        let file = RegularFile::open(&stored.snapshot())?;
        let database = SourceDatabase::open(&file)?;
        let verifier = ChangeVerifier {
            log: &log,
            is_download: root == backup,
            record: &stored.record,
            end: LogPosition::end_of(database.revision()?),
            database,
            monitor,
        };
        verifier.run()
    };
    let check = match verify() {
        Ok(None) => return,
        Ok(Some(Verified { detail, warnings })) => VerifyCheck {
            warnings,
            ..VerifyCheck::new(CHANGES, Some(true), detail, start)
        },
        Err(problem) => {
            report.ok = false;
            let is_undecided = matches!(
                problem.downcast_ref(),
                Some(RollForwardError::Scratch(_) | RollForwardError::Stopped)
            );
            let (ok, detail) = if is_undecided {
                (
                    None,
                    "the backup is intact, but the later changes could not be verified",
                )
            } else {
                (
                    Some(false),
                    "the backup is intact, but the later changes cannot be applied",
                )
            };
            VerifyCheck {
                errors: vec![format!("{}: {problem}", log.dir().display())],
                ..VerifyCheck::new(CHANGES, ok, detail, start)
            }
        }
    };
    report.checks.push(check);
}

struct Verified {
    detail: String,
    warnings: Vec<String>,
}

struct ChangeVerifier<'v> {
    log: &'v ChangeLog,
    /// A download has only changes that continue its backup. A node's log can also have gaps and
    /// other incarnations.
    is_download: bool,
    record: &'v BackupMetadata,
    database: SourceDatabase<'v>,
    /// Where the backup ends.
    end: LogPosition,
    monitor: &'v dyn ProgressMonitor,
}

impl ChangeVerifier<'_> {
    fn list(&self) -> Result<Vec<SegmentName>, ChangeLogError> {
        let segments = self.log.list_segments()?;
        Ok(segments.iter().map(|segment| segment.name).collect())
    }

    fn run(&self) -> Result<Option<Verified>, Problem> {
        let mut names = self.list()?;
        loop {
            let result = self.verify_log(&names);
            // A running server may have merged some of the segments.
            let before = std::mem::replace(&mut names, self.list()?);
            if result.is_ok() || before.iter().all(|name| names.contains(name)) {
                return result;
            }
        }
    }

    fn verify_log(&self, names: &[SegmentName]) -> Result<Option<Verified>, Problem> {
        let taken_s = taken_at(self.record).as_second();
        let cluster_id = u64::from_str_radix(&self.record.member.cluster_id, 16).ok();
        let incarnations = names.chunk_by(|name, next| name.incarnation == next.incarnation);
        let mut candidates = incarnations.filter(|names| {
            self.is_download
                || names.last().is_some_and(|last| {
                    Some(last.incarnation.cluster_id) == cluster_id
                        && last.until.as_second() >= taken_s
                })
        });
        // Corruption can hide the match. Then only the time shows which log should have it.
        let matching = candidates.clone().find(|names| self.is_continued_by(names));
        let Some(names) = matching.or(candidates.next()) else {
            return Ok(None);
        };
        let base = self.end.main();
        let last = names
            .last()
            .map_or(base, |last| last.to.last_complete_revision());
        let was_recording = names
            .first()
            .is_some_and(|first| first.since.as_second() <= taken_s);
        if last <= base {
            return Ok(None);
        }
        let mut reached = covered_until(names, base);
        let is_applied =
            |name: &SegmentName| name.to > self.end && name.after < LogPosition::end_of(reached);
        for name in names
            .iter()
            .filter(|name| self.is_download || is_applied(name))
        {
            self.log.verify(name)?;
        }
        if self.is_download || was_recording {
            self.compare(names)?;
        }
        if matching.is_none() {
            if self.is_download {
                return Err(RollForwardError::OtherIncarnation.into());
            }
            reached = base;
        }
        let mut warnings = Vec::new();
        if reached < last {
            if self.is_download {
                return Err(RollForwardError::Missing { after: reached }.into());
            }
            warnings.push(format!(
                "the change log ends at revision {last}, but has a gap after revision {reached}; \
                 later recovery points need a newer backup"
            ));
        }
        let detail = match (reached > base).then(|| self.replay(names, reached)) {
            None => "no recorded changes continue this backup".into(),
            Some(Ok(count)) => format!("{} up to revision {reached}", counted(count, "change")),
            // These are limits of the log, not corruption.
            Some(Err(
                limit @ (RollForwardError::NoValue { .. } | RollForwardError::TooManyLeases),
            )) => {
                warnings.push(limit.to_string());
                format!("all checksums match up to revision {reached}")
            }
            Some(Err(error)) => return Err(error.into()),
        };
        Ok(Some(Verified { detail, warnings }))
    }

    /// Like a restore, does without a corrupt segment that ends at the backup.
    fn is_needed(&self, name: &SegmentName) -> bool {
        name.to > self.end || name.to == self.end && self.log.verify(name).is_ok()
    }

    fn is_continued_by(&self, names: &[SegmentName]) -> bool {
        let adjacent = names
            .iter()
            .filter(|name| name.after <= self.end && self.is_needed(name));
        let (history, _) = self.log.history_from_segments(adjacent);
        history.continues(&self.database).unwrap_or(false)
    }

    /// Compares the backup with the segment in which it ends.
    fn compare(&self, names: &[SegmentName]) -> Result<(), Problem> {
        for name in names
            .iter()
            .filter(|name| name.after < self.end && self.is_needed(name))
        {
            let (segment, progress) = (self.log.segment(name)?, &mut |bytes| {
                self.monitor.advance(bytes)
            });
            let compared = self
                .database
                .compare_segment((name, &segment), name.after, progress)?;
            if let Some(mismatch) = compared.mismatch {
                return Err(format!("segment {name} does not match the backup: {mismatch}").into());
            }
        }
        Ok(())
    }

    /// Reads the changes in the order in which a restore applies them, and returns their number.
    fn replay(&self, names: &[SegmentName], to: i64) -> Result<u64, RollForwardError> {
        let needed = names.iter().filter(|name| self.is_needed(name));
        let (history, _) = self.log.history_from_segments(needed);
        let progress = &mut |bytes| self.monitor.advance(bytes);
        let mut changes =
            history.changes_up_to(&self.database, to, &scratch_file::create, progress)?;
        let mut count = 0;
        while changes.next()?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

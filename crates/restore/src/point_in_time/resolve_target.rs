//! Finds the backup and the part of one change log that restore a time or revision.

use super::caveats::{caveats_after_backup, caveats_before_backup};
use super::recovery_window::{
    BaseBackup, RestorableRange, ranges_from_base, select_base_backup, suggest_nearest_points,
    timeline_ranges,
};
use super::roll_database::uncompacted_revisions;
use crate::caveat::{Caveat, CaveatKind};
use crate::error::RestoreError;
use crate::recovery_target::{LostChanges, PointInTimeRevision, ResolvedRecoveryPoint};
use crate::source::RestoreSource;
use change_log::{SegmentName, SourceDatabase, is_same_incarnation};
use jiff::Timestamp;
use repository::change_log::{ChangeLogError, taken_at};
use repository::directory::{Repository, RepositoryEntry};
use repository::logbook::file::Logbook;
use repository::timeline::object_timestamps::ALL_KEYS;
use repository::timeline::time_lookup::TimeLookup;
use repository::timeline::{
    IncarnationSpan, PointInTime, Timeline, TimelinePoint, UnknownStateReason,
};
use std::cell::OnceCell;
use std::path::Path;

/// Returns all restorable ranges of a repository, oldest first.
pub fn restorable_ranges(
    repository: &Repository,
    entries: &[RepositoryEntry],
) -> Result<Vec<RestorableRange>, RestoreError> {
    Ok(timeline_ranges(&Timeline::load(repository, entries)?))
}

/// Opens a backup or snapshot that the user specified.
fn open_named_backup(path: &Path) -> Result<BaseBackup, RestoreError> {
    let source = RestoreSource::open(path)?;
    Ok(BaseBackup {
        path: path.into(),
        revision: source.facts()?.current_revision,
        at: source.record.as_ref().map(taken_at),
    })
}

/// Looks for `revision` in a snapshot alone: it is either the last one, or not yet compacted.
pub(crate) fn find_in_snapshot(
    root: &Path,
    backup: &Path,
    revision: i64,
) -> Option<ResolvedRecoveryPoint> {
    let source = RestoreSource::open(backup).ok()?;
    let earlier = uncompacted_revisions(&source).ok()?;
    let found = ResolvedRecoveryPoint {
        backup: backup.into(),
        revision: Some(revision),
        ..ResolvedRecoveryPoint::default()
    };
    if revision == earlier.end {
        return Some(ResolvedRecoveryPoint {
            at: source.record.as_ref().map(taken_at),
            ..found
        });
    }
    earlier.contains(&revision).then(|| ResolvedRecoveryPoint {
        point: Some(PointInTimeRevision {
            repository: root.into(),
            incarnation: 0,
            revision,
        }),
        is_in_history: true,
        caveats: caveats_before_backup(backup),
        ..found
    })
}

/// Returns whether two snapshots are known to share their history up to the earlier one.
fn share_history(first: &Path, second: &Path) -> bool {
    let compare = || {
        let (first, second) = (
            RestoreSource::open(first).ok()?,
            RestoreSource::open(second).ok()?,
        );
        if first.trailer.is_some() && first.trailer == second.trailer {
            return Some(true);
        }
        let (first, second) = (first.data(), second.data());
        is_same_incarnation(
            &SourceDatabase::open(&first).ok()?,
            &SourceDatabase::open(&second).ok()?,
        )
        .ok()?
    };
    compare() == Some(true)
}

/// Returns a caveat if etcd has been reset or restored since a backup in `root` was taken.
pub(crate) fn caveat_if_previous(root: &Path, backup: &Path) -> Option<Caveat> {
    let repository = Repository::open(root).ok()?;
    let timeline = Timeline::load(&repository, &repository.entries_local_first().ok()?).ok()?;
    let listed = timeline
        .backups()
        .iter()
        .find(|listed| listed.path == backup)?;
    let newest = timeline.newest_point(listed.incarnation)?;
    if let Some(span) = timeline.previous_incarnation(&newest) {
        return Some(previous_history_caveat(&span));
    }
    // Until the restored cluster has been backed up, only the logbook knows about it.
    let restore = Logbook::for_repository(&repository).last_replacement()?;
    let is_later = restore.at > listed.at && newest.at.duration_since(restore.at).as_secs() < 1;
    is_later.then(|| {
        CaveatKind::PreviousHistory.with(format!(
            "this data predates the restore on this node at {:.0}, whose result has no backup. It \
             may include changes that were rolled back then",
            restore.at
        ))
    })
}

pub(crate) fn previous_history_caveat(incarnation: &IncarnationSpan) -> Caveat {
    CaveatKind::PreviousHistory.with(format!(
        "this recovery point is from before etcd was reset or restored ({incarnation}). Data \
         written since that reset or restore is not included"
    ))
}

/// Returns a hint with the snapshot's oldest revision if the requested one was compacted.
fn compaction_hint(backup: &Path, requested: PointInTime) -> Option<String> {
    let earlier = uncompacted_revisions(&RestoreSource::open(backup).ok()?).ok()?;
    let is_before =
        matches!(requested, PointInTime::Revision(revision) if revision < earlier.start);
    (is_before && earlier.start > 1 && !earlier.is_empty()).then(|| {
        let oldest = earlier.start;
        format!(
            "etcd compacted that revision before this snapshot was taken. The oldest revision in \
             the snapshot is {oldest}; to restore it, use {}",
            PointInTime::Revision(oldest).flag()
        )
    })
}

fn is_downloaded(backup: &Path) -> bool {
    RestoreSource::open(backup)
        .is_ok_and(|source| source.record.is_some_and(|record| record.is_brought))
}

/// Returns a hint for a downloaded off-site backup that no change log continues. Its destination
/// may hold backups from other times.
fn offsite_backup_hint(base: &BaseBackup, ranges: &[RestorableRange]) -> Option<String> {
    let has_log = ranges.iter().any(|range| range.to.revision > base.revision);

    let name = base.path.file_name()?.display();
    (is_downloaded(&base.path) && !has_log).then(|| {
        format!(
            "no recorded changes continue this off-site backup, so it cannot be restored to a \
             later point in time. To restore this backup as is (revision {}), specify URL#{name} \
             without a time, or use {}. Run `etcd-lifeboat offsite list URL` to see the other \
             off-site backups",
            base.revision,
            base.at
                .map_or(PointInTime::Revision(base.revision), PointInTime::Time)
                .flag()
        )
    })
}

/// A recovery point, and the CRC of its revision's record if the change log has one.
struct PointCandidate {
    point: ResolvedRecoveryPoint,
    record: Option<u32>,
}

/// Searches one timeline for a recovery point.
pub struct PointSearch<'s> {
    root: &'s Path,
    timeline: &'s Timeline,
    /// The backup that the user specified.
    named: Option<BaseBackup>,
    /// The first error from reading the change log.
    damage: OnceCell<ChangeLogError>,
}

impl<'s> PointSearch<'s> {
    /// Starts from `backup` if it is given, and otherwise from the best backup in the timeline.
    pub fn new(
        root: &'s Path,
        timeline: &'s Timeline,
        backup: Option<&Path>,
    ) -> Result<Self, RestoreError> {
        Ok(PointSearch {
            root,
            timeline,
            named: backup.map(open_named_backup).transpose()?,
            damage: OnceCell::new(),
        })
    }

    /// Finds a time or revision, or else names the nearest recovery points in the error.
    pub(crate) fn find(
        &self,
        requested: PointInTime,
    ) -> Result<ResolvedRecoveryPoint, RestoreError> {
        let is_own_log = self
            .named
            .as_ref()
            .is_some_and(|named| named.path == self.root);
        let mut reason = String::from("it is outside the recovery window");
        let at = |target| {
            Ok::<_, RestoreError>(
                self.find_point(&target, requested.time())?
                    .map(|found| found.point),
            )
        };
        let lookup = requested
            .time()
            .map(|time| self.timeline.at_time(time, ALL_KEYS));
        let found = match lookup.transpose()? {
            None => requested
                .revision()
                .map(|revision| self.find_revision(revision))
                .transpose()?
                .flatten(),
            Some(TimeLookup::Found(target)) => at(target)?,
            Some(TimeLookup::Unwatched(target, period)) => at(target)?.map(|mut point| {
                point.caveats.push(CaveatKind::UnwatchedPeriod.with(period));
                point
            }),
            Some(TimeLookup::After(_, UnknownStateReason::NotYet)) if is_own_log => {
                reason = "this backup's history ends earlier, either because etcd was idle or \
                          because later changes are missing"
                    .into();
                None
            }
            Some(TimeLookup::After(_, problem)) => {
                reason = problem.to_string();
                None
            }
            Some(TimeLookup::Earlier { .. }) => None,
        };
        found.ok_or_else(|| RestoreError::Unrecoverable {
            requested: requested.to_string(),
            why: match self.damage.get() {
                Some(damage) => format!("{reason}: {damage}"),
                None => reason,
            },
            nearest: self.nearest(requested),
        })
    }

    fn nearest(&self, requested: PointInTime) -> String {
        // A download does not show whether other histories at its destination have the same revisions.
        let is_download = self
            .named
            .as_ref()
            .is_some_and(|named| is_downloaded(&named.path));
        let is_ambiguous = |revision| {
            is_download
                || self
                    .named
                    .as_ref()
                    .is_none_or(|named| named.revision != revision)
                    && self.is_reused(revision)
        };
        let Some(named) = &self.named else {
            return suggest_nearest_points(
                &timeline_ranges(self.timeline),
                requested,
                &is_ambiguous,
            );
        };
        let ranges = ranges_from_base(self.timeline, named);
        compaction_hint(&named.path, requested)
            .or_else(|| offsite_backup_hint(named, &ranges))
            .unwrap_or_else(|| {
                let nearest = suggest_nearest_points(&ranges, requested, &is_ambiguous);
                if is_download {
                    return nearest;
                }
                format!("specify `latest` to search all backups. With this one, {nearest}")
            })
    }

    /// Returns whether several histories had this revision.
    fn is_reused(&self, revision: i64) -> bool {
        match self.find_revision(revision) {
            Ok(Some(point)) => {
                // One such caveat is about the point's own history, if that has ended.
                let caveats = point
                    .caveats
                    .iter()
                    .filter(|caveat| caveat.kind == CaveatKind::PreviousHistory);
                caveats.count() > usize::from(point.incarnation.is_some())
            }
            found => matches!(found, Err(RestoreError::AmbiguousRevision { .. })),
        }
    }

    fn bases_for(&self, point: &TimelinePoint) -> Vec<BaseBackup> {
        if let Some(named) = &self.named {
            return vec![named.clone()];
        }
        let backups = self.timeline.backups_for(point).into_iter();
        backups
            .map(|backup| BaseBackup {
                path: backup.path.clone(),
                revision: backup.revision,
                at: Some(backup.at),
            })
            .collect()
    }

    /// Finds the backup that leads to `target`. `time` is the requested one, if any.
    fn find_point(
        &self,
        target: &TimelinePoint,
        time: Option<Timestamp>,
    ) -> Result<Option<PointCandidate>, RestoreError> {
        let (mut bases, revision) = (self.bases_for(target), target.revision);
        let (mut record, mut is_named_in_log) = (None, false);
        for names in self.timeline.chunks_of(target) {
            let (history, problems) = self.timeline.log.history_from_segments(names.iter());
            if let Some(problem) = problems.into_iter().next() {
                self.damage.get_or_init(|| problem);
            }
            record = record.or(history.first_record_checksum(revision)?);
            if let Some(base) = select_base_backup(&history, bases.iter(), revision, time) {
                let point = self.roll_forward(history.segments(), base, target, time);
                return Ok(Some(PointCandidate { point, record }));
            }
            if let Some(named) = self
                .named
                .as_ref()
                .filter(|named| named.revision > revision)
            {
                is_named_in_log |= RestoreSource::open(&named.path)?.is_continued_by(&history)?;
            }
        }
        // The log is not needed for a backup at or after the revision, but a matching number does
        // not show that the backup is from the same history.
        if let Some(named) = self.named.as_ref().filter(|_| !is_named_in_log) {
            let later = self
                .timeline
                .backups_for(target)
                .into_iter()
                .filter(|backup| backup.revision >= revision);
            let closest = later.min_by_key(|backup| {
                (
                    backup.revision.abs_diff(named.revision),
                    Some(backup.at) != named.at,
                )
            });
            if named.revision < revision
                || !closest.is_some_and(|backup| share_history(&backup.path, &named.path))
            {
                bases.clear();
            }
        }
        let exact = bases.iter().filter(|base| base.revision == revision);
        let point = match exact.max_by_key(|base| base.rank(time)) {
            Some(base) => Some(self.roll_forward(&[], base, target, time)),
            // A restored database inherits old revisions, so `find_revision` tries these last.
            None if time.is_none() => None,
            None => self
                .roll_back(&bases, revision)
                .map(|point| self.locate(point, target)),
        };
        Ok(point.map(|point| PointCandidate { point, record }))
    }

    fn roll_back(&self, bases: &[BaseBackup], revision: i64) -> Option<ResolvedRecoveryPoint> {
        let mut later = bases.iter().filter(|base| base.revision > revision);
        later.find_map(|base| find_in_snapshot(self.root, &base.path, revision))
    }

    fn roll_forward(
        &self,
        names: &[SegmentName],
        base: &BaseBackup,
        target: &TimelinePoint,
        time: Option<Timestamp>,
    ) -> ResolvedRecoveryPoint {
        let revision = target.revision;
        let point = names.first().map(|first| PointInTimeRevision {
            repository: self.root.into(),
            incarnation: first.incarnation.number,
            revision,
        });
        let is_earlier_incarnation =
            self.timeline.running_incarnation() != Some(target.incarnation);
        let lost = names.last().map(|last| LostChanges {
            changes: (last.to.main() - revision).max(0),
            until: last.until,
            is_earlier_incarnation,
        });
        let next = self.timeline.backups_in(target.incarnation).find(|backup| {
            backup.revision >= revision && time.is_none_or(|time| backup.at >= time)
        });
        let next = next.map(|backup| backup.path.as_path());
        let caveats = match (time, base.at) {
            _ if revision > base.revision => caveats_after_backup(&base.path, next),
            (None, _) => Vec::new(),
            (Some(time), Some(taken)) if time.as_second() == taken.as_second() => Vec::new(),
            (Some(time), Some(taken)) if time < taken => caveats_before_backup(&base.path),
            // A snapshot of unknown age may itself be from after the recovery point.
            (Some(_), taken) => caveats_after_backup(&base.path, taken.and(next)),
        };
        let point = ResolvedRecoveryPoint {
            backup: base.path.clone(),
            point: point.filter(|_| revision > base.revision),
            revision: Some(revision),
            lost: lost.filter(|lost| lost.changes > 0 || lost.is_earlier_incarnation),
            caveats,
            ..ResolvedRecoveryPoint::default()
        };
        self.locate(point, target)
    }

    /// Adds the time and the incarnation of `target`.
    fn locate(
        &self,
        mut point: ResolvedRecoveryPoint,
        target: &TimelinePoint,
    ) -> ResolvedRecoveryPoint {
        point.at = Some(target.at);
        point.incarnation = self.timeline.previous_incarnation(target);
        point
            .caveats
            .extend(point.incarnation.as_ref().map(previous_history_caveat));
        point
    }

    /// Returns each history that may have had `revision`, newest first, and whether it is known to.
    fn occurrences(&self, revision: i64) -> Result<Vec<(TimelinePoint, bool)>, RestoreError> {
        let mut all = Vec::new();
        for (incarnation, span) in self.timeline.incarnations() {
            let chunks = self.timeline.incarnation_chunks(incarnation);
            let has_revision =
                |name: &&SegmentName| (name.after.main() + 1..=name.to.main()).contains(&revision);
            let logged = chunks
                .iter()
                .rev()
                .filter_map(|names| names.iter().find(has_revision));
            let mut forks: Vec<_> = logged.map(|name| Some(name.incarnation)).collect();
            if forks.is_empty() {
                forks.push(None);
            }
            for in_log in forks {
                let known = self.timeline.at_revision(incarnation, in_log, revision)?;
                let assumed = TimelinePoint {
                    incarnation,
                    in_log,
                    revision,
                    at: span.since,
                };
                all.push((known.unwrap_or(assumed), known.is_some()));
            }
        }
        Ok(all)
    }

    /// Finds a revision. After a restore without a revision bump, it can occur in several
    /// incarnations, and the newer one's change log can also contain the earlier history.
    pub fn find_revision(
        &self,
        revision: i64,
    ) -> Result<Option<ResolvedRecoveryPoint>, RestoreError> {
        let running = self.timeline.running_incarnation();
        let mut found: Vec<(TimelinePoint, PointCandidate)> = Vec::new();
        let mut running_point = None;
        // Earlier incarnations that are known to have had this revision, or to have passed it.
        let (mut lost, mut passed) = (None, None);
        for (target, is_known) in self.occurrences(revision)? {
            if is_known && Some(target.incarnation) == running {
                running_point = running_point.or(Some(target));
            }
            let mut bases = self.bases_for(&target).into_iter();
            if let Some(candidate) = self.find_point(&target, None)? {
                if candidate.record.is_none()
                    || found
                        .iter()
                        .all(|(_, known)| known.record != candidate.record)
                {
                    found.push((target, candidate));
                }
            } else if is_known {
                lost = lost.or(self.timeline.previous_incarnation(&target));
            } else if bases.any(|base| base.revision > revision) {
                passed = passed.or(self.timeline.previous_incarnation(&target));
            }
        }
        let Some((target, oldest)) = found.pop() else {
            let newest = running.and_then(|running| self.timeline.newest_point(running));
            let bases = newest.map_or_else(Vec::new, |newest| self.bases_for(&newest));
            return Ok(self
                .roll_back(&bases, revision)
                .map(|point| with_reuse_caveat(point, lost.or(passed))));
        };
        let mut newer = found.first().map(|(newer, _)| newer.at);
        // The running cluster also had this revision, but cannot be restored to it. That matters
        // unless it inherited the revision, or the user has selected a history by naming a backup.
        if let Some(running) =
            running_point.filter(|running| running.incarnation != target.incarnation)
            && self.named.is_none()
            && !self.has_record(&running, oldest.record)?
        {
            newer = newer.or(Some(running.at));
        }
        match newer {
            Some(newer) => Err(RestoreError::AmbiguousRevision {
                revision,
                older: target.at,
                newer,
            }),
            None => Ok(Some(with_reuse_caveat(oldest.point, lost))),
        }
    }

    /// Returns whether the change log has a record with this checksum at `point`.
    fn has_record(
        &self,
        point: &TimelinePoint,
        checksum: Option<u32>,
    ) -> Result<bool, RestoreError> {
        let names = self.timeline.chunks_of(point).pop().unwrap_or_default();
        let logged = self
            .timeline
            .load_history(&names)
            .first_record_checksum(point.revision)?;
        Ok(logged.is_some() && logged == checksum)
    }
}

/// `other` had the same revision, but cannot be restored to it.
fn with_reuse_caveat(
    mut point: ResolvedRecoveryPoint,
    other: Option<IncarnationSpan>,
) -> ResolvedRecoveryPoint {
    point.caveats.extend(other.map(|other| {
        CaveatKind::PreviousHistory.with(format!(
            "this revision number was also used before etcd was reset or restored ({other}). If \
             you want data from that period, specify a time with --at"
        ))
    }));
    point
}

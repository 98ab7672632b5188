//! Resolves a time or revision to the backup and the change log range that restore it.

use crate::error::RestoreError;
use crate::point_in_time::recovery_window::{
    BaseBackup, RestorableRange, describe_target, ranges_from_base, select_base_backup,
    suggest_nearest_points, timeline_ranges,
};
use crate::point_in_time::roll_database::uncompacted_revisions;
use crate::recovery_target::{
    LostChanges, PointInTimeRevision, RecoveryTarget, ResolvedRecoveryPoint,
};
use crate::source::RestoreSource;
use change_log::LogHistory;
use jiff::Timestamp;
use repository::change_log::{
    ChangeLog, ChangeLogError, ChangeLogSyncOutcome, SYNC_TIMEOUT, taken_at,
};
use repository::directory::{Repository, RepositoryEntry};
use repository::timeline::object_timestamps::ALL_KEYS;
use repository::timeline::time_lookup::TimeLookup;
use repository::timeline::{Timeline, TimelinePoint, UnknownStateReason};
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

/// Returns the recovery point of the backup itself.
fn at_backup(base: &BaseBackup) -> ResolvedRecoveryPoint {
    ResolvedRecoveryPoint {
        backup: base.path.clone(),
        revision: base.revision,
        at: base.at,
        ..ResolvedRecoveryPoint::default()
    }
}

/// Looks for `revision` in the uncompacted history of a later snapshot.
fn find_in_uncompacted_history(
    root: &Path,
    backup: &Path,
    revision: i64,
) -> Option<ResolvedRecoveryPoint> {
    let earlier = uncompacted_revisions(&RestoreSource::open(backup).ok()?).ok()?;
    earlier.contains(&revision).then(|| ResolvedRecoveryPoint {
        backup: backup.into(),
        point: Some(PointInTimeRevision {
            repository: root.into(),
            incarnation: 0,
            revision,
        }),
        revision,
        is_in_history: true,
        ..ResolvedRecoveryPoint::default()
    })
}

/// Returns a hint with the snapshot's oldest revision if the requested one was compacted.
fn compaction_hint(backup: &Path, requested: RecoveryTarget) -> Option<String> {
    let earlier = uncompacted_revisions(&RestoreSource::open(backup).ok()?).ok()?;
    let is_before =
        matches!(requested, RecoveryTarget::Revision(revision) if revision < earlier.start);
    (is_before && earlier.start > 1 && !earlier.is_empty()).then(|| {
        let oldest = earlier.start;
        format!(
            "etcd compacted that revision before this snapshot was taken. The oldest revision in \
             the snapshot is {oldest}"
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
             without a time or revision. Run `etcd-lifeboat offsite list URL` to see the other \
             off-site backups",
            base.revision
        )
    })
}

/// A recovery point, and the CRC of its revision's record if the change log has one.
struct PointCandidate {
    point: ResolvedRecoveryPoint,
    record: Option<u32>,
}

struct PointResolver<'f> {
    root: &'f Path,
    timeline: Timeline,
    /// The backup that the user specified.
    named: Option<BaseBackup>,
    running: Option<usize>,
    /// The first error from reading the change log.
    damage: Option<ChangeLogError>,
}

impl PointResolver<'_> {
    fn bases_in_incarnation(&self, incarnation: usize) -> Vec<BaseBackup> {
        if let Some(named) = &self.named {
            return vec![named.clone()];
        }
        let backups = self.timeline.backups_in(incarnation);
        let bases = backups.map(|backup| BaseBackup {
            path: backup.path.clone(),
            revision: backup.revision,
            at: Some(backup.at),
        });
        bases.collect()
    }

    fn spans(&self) -> Vec<RestorableRange> {
        match &self.named {
            None => timeline_ranges(&self.timeline),
            Some(named) => ranges_from_base(&self.timeline, named),
        }
    }

    fn find(&mut self, target: &TimelinePoint) -> Result<Option<PointCandidate>, RestoreError> {
        let bases = self.bases_in_incarnation(target.incarnation);
        let mut record = None;
        for names in self.timeline.incarnation_chunks(target.incarnation) {
            let (history, mut problems) = self.timeline.log.history_from_segments(names.iter());
            if !problems.is_empty() && self.damage.is_none() {
                self.damage = Some(problems.swap_remove(0));
            }
            record = record.or(history.first_record_checksum(target.revision)?);
            if let Some(base) = select_base_backup(&history, bases.iter(), target.revision) {
                let point = self.point(&history, base, target);
                return Ok(Some(PointCandidate { point, record }));
            }
        }
        // A backup at exactly this revision needs no change log. A user-specified backup belongs to
        // the incarnation that its data indicates.
        let exact = bases.iter().rfind(|base| base.revision == target.revision);
        let in_incarnation = |base: &&BaseBackup| {
            let mut backups = self.timeline.backups().iter();
            let known = backups.find(|backup| backup.path == base.path);
            known.is_none_or(|known| known.incarnation == target.incarnation)
        };
        Ok(exact.filter(in_incarnation).map(|base| PointCandidate {
            point: ResolvedRecoveryPoint {
                incarnation: self.timeline.previous_incarnation(target),
                ..at_backup(base)
            },
            record,
        }))
    }

    fn point(
        &self,
        history: &LogHistory<'_>,
        base: &BaseBackup,
        target: &TimelinePoint,
    ) -> ResolvedRecoveryPoint {
        let names = history.segments();
        let revision = target.revision;
        let point = names.first().map(|first| PointInTimeRevision {
            repository: self.root.into(),
            incarnation: first.incarnation.number,
            revision,
        });
        let is_earlier_incarnation = self.running != Some(target.incarnation);
        let lost = names.last().map(|last| LostChanges {
            changes: (last.to.main() - revision).max(0),
            until: last.until,
            is_earlier_incarnation,
        });
        ResolvedRecoveryPoint {
            backup: base.path.clone(),
            point: point.filter(|_| revision > base.revision),
            is_in_history: false,
            revision,
            at: Some(target.at),
            lost: lost.filter(|lost| lost.changes > 0 || lost.is_earlier_incarnation),
            incarnation: self.timeline.previous_incarnation(target),
            other: None,
        }
    }

    /// Resolves a revision. After a restore without a revision bump, it can occur in several
    /// incarnations, and the newer one's change log can also contain the earlier history.
    fn find_revision(
        &mut self,
        revision: i64,
    ) -> Result<Option<ResolvedRecoveryPoint>, RestoreError> {
        let mut found: Vec<(TimelinePoint, PointCandidate)> = Vec::new();
        let mut running_point = None;
        // Earlier incarnations that are known to have had this revision, or to have passed it.
        let (mut lost, mut passed) = (None, None);
        for (incarnation, known) in self.timeline.incarnations() {
            let at = self.timeline.at_revision(incarnation, revision)?;
            let target = at.unwrap_or(TimelinePoint {
                incarnation,
                revision,
                at: known.since,
            });
            if Some(incarnation) == self.running {
                running_point = at;
            }
            if let Some(candidate) = self.find(&target)? {
                let mut others = found.iter();
                if candidate.record.is_none()
                    || others.all(|(_, known)| known.record != candidate.record)
                {
                    found.push((target, candidate));
                }
            } else if let Some(at) = at {
                lost = lost.or(self.timeline.previous_incarnation(&at));
            } else if self
                .bases_in_incarnation(incarnation)
                .iter()
                .any(|base| base.revision > revision)
            {
                passed = passed.or(self.timeline.previous_incarnation(&target));
            }
        }
        let Some((target, oldest)) = found.pop() else {
            let running = self.running.filter(|_| self.named.is_none());
            let bases = running.map_or_else(Vec::new, |incarnation| {
                self.bases_in_incarnation(incarnation)
            });
            let mut later = bases.iter().filter(|base| base.revision > revision);
            let point =
                later.find_map(|base| find_in_uncompacted_history(self.root, &base.path, revision));
            let other = lost.or(passed);
            return Ok(point.map(|point| ResolvedRecoveryPoint { other, ..point }));
        };
        // The running cluster also had this revision, but cannot be restored to it.
        let other = running_point
            .filter(|running| running.incarnation != target.incarnation && found.is_empty());
        let newer = found.first().map(|(newer, _)| newer.at);
        match newer.or(other.map(|other| other.at)) {
            Some(newer) => Err(RestoreError::AmbiguousRevision {
                revision,
                older: format!("{:.0}", target.at),
                newer: format!("{newer:.0}"),
            }),
            None => Ok(Some(ResolvedRecoveryPoint {
                other: lost,
                ..oldest.point
            })),
        }
    }
}

/// Asks a running server to flush its buffered changes if `requested` is past the end of the change
/// log. Returns whether the server confirmed that the log is complete up to that point.
fn request_newest_changes(repository: &Repository, requested: RecoveryTarget) -> bool {
    let log = ChangeLog::for_repository(repository);
    let segments = log.list_segments().unwrap_or_default();
    let last = segments.last().map(|segment| segment.name);
    let is_beyond_log = match requested {
        RecoveryTarget::Time(time) => {
            time <= Timestamp::now() && last.is_none_or(|last| time > last.until)
        }
        RecoveryTarget::Revision(revision) => {
            last.is_none_or(|last| revision > last.to.last_complete_revision())
        }
    };
    is_beyond_log && log.request_sync(repository, SYNC_TIMEOUT) == ChangeLogSyncOutcome::Known
}

/// Resolves `requested` using the change log in the repository `root`. Starts from `backup` if given,
/// and otherwise from the best backup that passes `can_be_of_cluster`.
///
/// If the point is not restorable, the error names the nearest points that are.
pub fn resolve_recovery_point(
    root: &Path,
    backup: Option<&Path>,
    requested: RecoveryTarget,
    can_be_of_cluster: &dyn Fn(&Path) -> bool,
) -> Result<ResolvedRecoveryPoint, RestoreError> {
    let resolve = |root| resolve_in(root, backup, requested, can_be_of_cluster);
    // A backup that was downloaded with its changes has a change log of its own.
    let has_log =
        |dir: &&Path| ChangeLog::inside(dir).dir().exists() || !root.exists() && is_downloaded(dir);
    match backup.filter(has_log).map(resolve) {
        None => resolve(root),
        // That log ends shortly after the recovery point, so only the node's own shows the loss.
        Some(Ok(point)) => Ok(ResolvedRecoveryPoint {
            lost: resolve(root).ok().and_then(|local| local.lost),
            ..point
        }),
        Some(Err(error)) => resolve(root).or(Err(error)),
    }
}

fn resolve_in(
    root: &Path,
    backup: Option<&Path>,
    requested: RecoveryTarget,
    can_be_of_cluster: &dyn Fn(&Path) -> bool,
) -> Result<ResolvedRecoveryPoint, RestoreError> {
    if let (Some(backup), RecoveryTarget::Revision(revision)) = (backup, requested)
        && can_be_of_cluster(backup)
        && let Some(found) = find_in_uncompacted_history(root, backup, revision)
    {
        return Ok(found);
    }
    let repository = Repository::open(root)?;
    let is_confirmed = request_newest_changes(&repository, requested);
    let mut entries = repository.entries()?;
    let named = backup.map(open_named_backup).transpose()?;
    if named.is_none() {
        entries.retain(|entry| can_be_of_cluster(&root.join(&entry.name)));
    }
    if let Some(named) = &named
        && !can_be_of_cluster(&named.path)
    {
        return Err(RestoreError::Unrecoverable {
            requested: describe_target(requested),
            why: format!(
                "{} belongs to another cluster (its certificates do not match)",
                named.path.display()
            ),
            nearest: "choose a backup of this cluster".into(),
        });
    }
    let timeline = Timeline::load(&repository, &entries)?;
    // The repository has no history, as on a new machine.
    if let Some(named) = &named
        && timeline.incarnations().is_empty()
        && requested == RecoveryTarget::Revision(named.revision)
    {
        return Ok(at_backup(named));
    }
    let mut resolver = PointResolver {
        root,
        running: timeline.running_incarnation(),
        timeline,
        named,
        damage: None,
    };
    let mut reason = String::from("it is outside the recovery window");
    let found = match requested {
        RecoveryTarget::Revision(revision) => resolver.find_revision(revision)?,
        RecoveryTarget::Time(time) => {
            match resolver.timeline.at_time(time, ALL_KEYS)? {
                TimeLookup::Found(target) => {
                    let found = resolver.find(&target)?.map(|found| found.point);
                    // An off-site backup is selected by its name, which slightly predates its snapshot.
                    let own = backup.filter(|backup| *backup == root);
                    found.or_else(|| find_in_uncompacted_history(root, own?, target.revision))
                }
                // etcd has been idle since.
                TimeLookup::After(target, UnknownStateReason::NotYet) if is_confirmed => {
                    resolver.find(&target)?.map(|found| found.point)
                }
                TimeLookup::After(_, UnknownStateReason::NotYet) if backup == Some(root) => {
                    reason = "the uploaded changes end earlier, either because etcd was idle or because \
                          later changes are missing".into();
                    None
                }
                TimeLookup::After(_, problem) => {
                    reason = problem.to_string();
                    None
                }
                TimeLookup::Earlier { .. } => None,
            }
        }
    };
    found.ok_or_else(|| RestoreError::Unrecoverable {
        requested: describe_target(requested),
        why: match &resolver.damage {
            Some(damage) => format!("{reason}: {damage}"),
            None => reason,
        },
        nearest: {
            let ranges = resolver.spans();
            let named = resolver.named.as_ref();
            let advice = named.and_then(|named| offsite_backup_hint(named, &ranges));
            let compacted = named.and_then(|named| compaction_hint(&named.path, requested));
            compacted
                .or(advice)
                .unwrap_or_else(|| suggest_nearest_points(&ranges, requested))
        },
    })
}

//! Selects the backup to restore when the user has not named one.

use crate::replacement::Replacements;
use crate::retention::rules::BackupCandidate;
use jiff::SignedDuration;
use std::collections::{BTreeMap, BTreeSet};

/// An incarnation that has lasted this long is assumed to be the intended one.
pub const SETTLED_AFTER: SignedDuration = SignedDuration::from_hours(24);

/// How long a lost cluster is still offered as an alternative.
pub const LOST_CLUSTER_WINDOW: SignedDuration = SignedDuration::from_hours(32 * 24);
const MAX_ALTERNATIVES: usize = 3;

/// The backup that `latest` resolves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LatestBackupChoice<'c> {
    pub best: &'c BackupCandidate,
    /// The newest backups of other incarnations that the user might mean, newest first. They exist
    /// if etcd was reset or restored less than a day ago, or was rebuilt in recent weeks and has
    /// had much less data since.
    pub others: Vec<&'c BackupCandidate>,
}

/// Resolves `latest` to the newest state of the current incarnation once that has lasted a day, and
/// until then to the backup with the most of the cluster's data. A recorded restore needs no such
/// guess: it counts immediately, and the incarnations that it replaced are never selected.
///
/// `cluster_uid` returns an ID that lasts as long as a cluster's data. It is called only if there
/// are several incarnations.
pub fn select_latest(
    candidates: &[BackupCandidate],
    cluster_uid: impl FnMut(&BackupCandidate) -> Option<String>,
) -> Option<LatestBackupChoice<'_>> {
    let replacements = Replacements::find(candidates);
    let with_data = || {
        candidates
            .iter()
            .filter(|backup| backup.verified && !backup.is_empty())
            .filter(|backup| !replacements.is_replaced(backup))
    };
    let current = with_data().max_by_key(|backup| backup.order());
    let settled = current.filter(|current| {
        replacements.is_replacement(current.incarnation) || is_settled(candidates)
    });
    let plausible = plausible_incarnations(candidates, &replacements);
    let best = match settled {
        Some(current) => {
            let siblings = with_data().filter(|backup| backup.incarnation == current.incarnation);
            siblings.max_by_key(|backup| by_revision(backup))?
        }
        None => with_most_data(
            most_complete(candidates, &plausible, cluster_uid)?,
            candidates,
            &plausible,
        ),
    };
    let of_best = candidates
        .iter()
        .filter(|backup| backup.incarnation == best.incarnation);
    let first_revision = of_best.map(|backup| backup.revision).min()?;
    let is_possible = |backup: &&BackupCandidate| {
        let is_current = current.is_some_and(|current| current.incarnation == backup.incarnation);
        let age = current.map(|current| current.started_at.duration_since(backup.started_at));
        // A cluster that was cleaned up, or restored to before a flood of objects, also has fewer
        // keys.
        let uids = backup.cluster_uid.as_ref().zip(best.cluster_uid.as_ref());
        let is_lost = uids.map_or(backup.revision > first_revision, |(backup, best)| {
            backup != best
        });
        let is_missed = is_lost
            && age.is_some_and(|age| age < LOST_CLUSTER_WINDOW)
            && backup.keys / 2 > best.keys;
        let is_plausible = settled.is_none() && plausible.contains(&backup.incarnation);
        backup.incarnation != best.incarnation
            && (is_missed || is_plausible && (is_current || backup.keys >= best.keys / 2))
    };
    let newest = highest_per_incarnation(with_data().filter(is_possible));
    let mut others: Vec<_> = newest.into_values().collect();
    others.sort_by_key(|backup| std::cmp::Reverse(backup.order()));
    others.truncate(MAX_ALTERNATIVES);
    Some(LatestBackupChoice { best, others })
}

/// Returns the incarnations back to the last one that lasted a day or began with a recorded
/// restore. Older ones are not plausible.
fn plausible_incarnations(
    candidates: &[BackupCandidate],
    replacements: &Replacements,
) -> BTreeSet<Option<usize>> {
    let mut incarnations: BTreeMap<usize, (u64, SignedDuration)> = BTreeMap::new();
    for backup in candidates.iter().filter(|backup| !backup.is_empty()) {
        let Some(incarnation) = backup
            .incarnation
            .filter(|_| !replacements.is_replaced(backup))
        else {
            continue;
        };
        let recorded = backup.recorded_incarnation.as_ref();
        let since = recorded.map_or(backup.started_at, |recorded| recorded.since);
        let lasted = backup.started_at.duration_since(since);
        let known = incarnations
            .entry(incarnation)
            .or_insert((backup.sequence, lasted));
        *known = (known.0.max(backup.sequence), known.1.max(lasted));
    }
    let mut newest_first: Vec<_> = incarnations.into_iter().collect();
    newest_first.sort_by_key(|(_, (newest, _))| std::cmp::Reverse(*newest));
    let mut plausible = BTreeSet::from([None]);
    for (incarnation, (_, lasted)) in newest_first {
        plausible.insert(Some(incarnation));
        if lasted >= SETTLED_AFTER || replacements.is_replacement(Some(incarnation)) {
            break;
        }
    }
    plausible
}

/// Prefers an incarnation with far more keys over `best`, because a restore can bump the revision.
fn with_most_data<'c>(
    best: &'c BackupCandidate,
    candidates: &'c [BackupCandidate],
    plausible: &BTreeSet<Option<usize>>,
) -> &'c BackupCandidate {
    let others = candidates.iter().filter(|backup| {
        backup.verified
            && backup.incarnation != best.incarnation
            && plausible.contains(&backup.incarnation)
    });
    let larger = others.filter(|backup| backup.keys / 2 > best.keys);
    larger
        .max_by_key(|backup| (backup.keys, backup.order()))
        .unwrap_or(best)
}

/// Returns whether the current incarnation has lasted a day, after which scripts get its data
/// instead of its predecessor's.
fn is_settled(candidates: &[BackupCandidate]) -> bool {
    let Some(newest) = candidates.iter().max_by_key(|backup| backup.order()) else {
        return false;
    };
    // An empty etcd does not count as an incarnation yet.
    if newest.is_empty() {
        return false;
    }
    let siblings = candidates.iter().filter(|backup| {
        backup.incarnation == newest.incarnation
            && !backup.is_empty()
            && backup.order() <= newest.order()
    });
    let since = siblings.map(|backup| match &backup.recorded_incarnation {
        Some(incarnation) => incarnation.since.min(backup.started_at),
        None => backup.started_at,
    });
    since
        .min()
        .is_some_and(|since| newest.started_at.duration_since(since) >= SETTLED_AFTER)
}

/// Returns the verified backup with the most of the cluster's data.
///
/// That is usually the one with the highest revision, regardless of the clock. However, restoring
/// older data without a revision bump lowers the revision, and then the newest backup after the
/// restore is the right one. Resetting etcd also lowers it, but then the earlier backup is right.
/// `cluster_uid` distinguishes the two cases.
fn most_complete<'c>(
    candidates: &'c [BackupCandidate],
    plausible: &BTreeSet<Option<usize>>,
    mut cluster_uid: impl FnMut(&BackupCandidate) -> Option<String>,
) -> Option<&'c BackupCandidate> {
    let is_plausible =
        |backup: &&BackupCandidate| backup.verified && plausible.contains(&backup.incarnation);
    let newest = highest_per_incarnation(candidates.iter().filter(is_plausible));
    let highest = *newest.values().max_by_key(|backup| by_revision(backup))?;
    let mut others: Vec<_> = newest.into_values().collect();
    // Clocks can be wrong, and sequence numbers of different nodes are not comparable, so require a
    // backup to be later by both.
    others.sort_by_key(|backup| std::cmp::Reverse(backup.started_at));
    others.retain(|backup| {
        backup.started_at > highest.started_at && backup.order() > highest.order()
    });
    if others.is_empty() {
        return Some(highest);
    }
    let Some(uid) = cluster_uid(highest) else {
        return Some(highest);
    };
    let mut later = others.into_iter();
    let same = later.find(|backup| cluster_uid(backup).as_ref() == Some(&uid));
    Some(same.unwrap_or(highest))
}

/// Explains why `best` was selected, and why the most recent backup was not, if it is another one.
#[must_use]
pub fn explain_selection(best: &BackupCandidate, candidates: &[BackupCandidate]) -> String {
    let last = candidates.iter().max_by_key(|backup| backup.order());
    let Some(last) = last.filter(|last| last.name != best.name) else {
        let replacements = Replacements::find(candidates);
        let all = candidates
            .iter()
            .filter(|backup| !replacements.is_replaced(backup));
        let all = all.map(|backup| backup.incarnation).collect();
        let larger = with_most_data(best, candidates, &all);
        let larger = if larger.name == best.name {
            String::new()
        } else {
            format!(
                ". {} has more keys ({} versus {}), but it belongs to a different cluster or was \
                 taken before etcd was reset or restored",
                larger.name, larger.keys, best.keys
            )
        };
        return format!(
            "the most recent backup is {}, at revision {}{larger}",
            best.name, best.revision
        );
    };
    let problem = if !last.verified {
        "is not verified".to_string()
    } else if Replacements::find(candidates).is_replaced(last) {
        "belongs to a cluster history that a restore has replaced".to_string()
    } else if last.incarnation == best.incarnation && !last.is_empty() {
        format!("contains data only up to revision {}", last.revision)
    } else {
        format!(
            "is at revision {}, and either belongs to a different cluster or was taken after \
             etcd was reset or restored",
            last.revision
        )
    };
    format!(
        "the most complete backup of this cluster is {}, at revision {}. {} is more recent \
         but {problem}. To use the more recent backup anyway, specify it by name",
        best.name, best.revision, last.name
    )
}

fn by_revision(candidate: &BackupCandidate) -> (i64, u64) {
    (candidate.revision, candidate.sequence)
}

fn highest_per_incarnation<'c>(
    candidates: impl Iterator<Item = &'c BackupCandidate>,
) -> BTreeMap<Option<usize>, &'c BackupCandidate> {
    let mut highest = BTreeMap::new();
    for backup in candidates {
        let known = highest.entry(backup.incarnation).or_insert(backup);
        if by_revision(backup) > by_revision(known) {
            *known = backup;
        }
    }
    highest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incarnation::{HistoryComparison, assign_incarnations};
    use jiff::Timestamp;

    /// Builds one member's backups from their names, cluster IDs and revisions.
    fn candidates(all: &[(&str, &str, i64)]) -> Vec<BackupCandidate> {
        let candidates = (0..)
            .zip(all)
            .map(|(place, (name, cluster, revision))| BackupCandidate {
                name: (*name).into(),
                sequence: place,
                origin: "default".into(),
                history_of: None,
                started_at: Timestamp::from_second(place as i64 * 300).unwrap(),
                cluster_id: (*cluster).into(),
                member_id: "1".into(),
                revision: *revision,
                cluster_uid: None,
                recorded_incarnation: None,
                restore: None,
                keys: 1,
                consistent_index: None,
                incarnation: Some(0),
                verified: true,
                held: false,
                disk_bytes: 0,
            });
        let mut candidates: Vec<_> = candidates.collect();
        assign_incarnations(&mut candidates, &|_, _| HistoryComparison::Same);
        candidates
    }

    fn best_alone(
        all: &[BackupCandidate],
        uid: impl FnMut(&BackupCandidate) -> Option<String>,
    ) -> Option<&BackupCandidate> {
        most_complete(
            all,
            &plausible_incarnations(all, &Replacements::default()),
            uid,
        )
    }

    /// Uses the first letter of each name as its cluster UID; `x` means none.
    fn best_of(all: &[(&str, &str, i64)]) -> String {
        let uid =
            |backup: &BackupCandidate| Some(backup.name[..1].to_string()).filter(|uid| uid != "x");
        let candidates = candidates(all);
        select_latest(&candidates, uid).unwrap().best.name.clone()
    }

    #[test]
    fn highest_revision_wins_within_incarnation() {
        assert_eq!(best_of(&[("a1", "c", 100), ("a2", "c", 200)]), "a2");
        // Several members write to one directory.
        assert_eq!(best_of(&[("a1", "c", 210), ("a2", "c", 210)]), "a2");
        assert!(best_alone(&[], |_| None).is_none());
    }

    #[test]
    fn pre_restore_backup_never_wins() {
        let restored = [
            ("a1", "c", 1_000_000),
            ("a2", "c", 900_000),
            ("a3", "c", 950_000),
        ];
        assert_eq!(best_of(&restored), "a3");
        // Most restores also change the cluster ID.
        let restored = [
            ("a1", "c", 1_000_000),
            ("a2", "d", 900_000),
            ("a3", "d", 950_000),
        ];
        assert_eq!(best_of(&restored), "a3");
    }

    #[test]
    fn fast_clock_does_not_favor_pre_restore_backup() {
        let mut all = candidates(&[("a1", "c", 100), ("a2", "d", 1_000_000_100)]);
        all[0].started_at = Timestamp::from_second(9_999_999).unwrap();
        assert_eq!(best_alone(&all, |_| Some("a".into())).unwrap().name, "a2");
    }

    #[test]
    fn reset_etcd_never_wins() {
        let emptied = [("a1", "c", 1_000_000), ("b2", "c", 500), ("b3", "c", 600)];
        assert_eq!(best_of(&emptied), "a1");
        // Restored first, and then reset.
        let both = [
            ("a1", "c", 1_000_000),
            ("a2", "d", 900_000),
            ("b3", "d", 500),
        ];
        assert_eq!(best_of(&both), "a2");
        // Without Kubernetes, a reset and a restore are indistinguishable.
        let unknown = [("x1", "c", 1_000_000), ("x2", "c", 900_000)];
        assert_eq!(best_of(&unknown), "x1");
    }

    #[test]
    fn explanation_names_skipped_newer_backup() {
        let of = |all: &[BackupCandidate]| {
            explain_selection(
                best_alone(all, |backup| Some(backup.name[..1].into())).unwrap(),
                all,
            )
        };
        let mut all = candidates(&[("a1", "c", 100), ("a2", "c", 200)]);
        assert_eq!(of(&all), "the most recent backup is a2, at revision 200");
        all[1].verified = false;
        assert!(of(&all).contains("is a1, at revision 100. a2 is more recent but is not verified"));
        let emptied = candidates(&[("a1", "c", 1000), ("b2", "c", 5)]);
        assert!(of(&emptied).contains(
            "b2 is more recent but is at revision 5, and either belongs to a different cluster or \
             was taken after etcd was reset or restored"
        ));
        let mut behind = candidates(&[("a1", "c", 1000), ("a2", "c", 990)]);
        behind[1].member_id = "2".into();
        assign_incarnations(&mut behind, &|_, _| HistoryComparison::Same);
        assert!(
            of(&behind).contains("a2 is more recent but contains data only up to revision 990")
        );
    }

    #[test]
    fn settled_cluster_wins_over_earlier_restores() {
        // The wrong backup was restored with a revision bump, and then the old data directory was
        // reinstated. Only the time shows which is intended.
        let mut all = candidates(&[
            ("x1", "c", 100),
            ("x2", "d", 1_000_000_100),
            ("x3", "c", 110),
            ("x4", "c", 120),
        ]);
        (all[0].keys, all[1].keys, all[2].keys, all[3].keys) = (100, 10, 110, 120);
        let of = |all: &[BackupCandidate]| {
            let latest = select_latest(all, |_| None).unwrap();
            let names = std::iter::once(latest.best).chain(latest.others);
            names.map(|backup| backup.name.clone()).collect::<Vec<_>>()
        };
        assert_eq!(of(&all[..2]), ["x1", "x2"]);
        assert_eq!(of(&all), ["x4"]);
        all[3].started_at = Timestamp::from_second(100_000).unwrap();
        assert_eq!(of(&all), ["x4"]);
    }

    #[test]
    fn lost_cluster_is_offered_if_most_data_is_missing() {
        let mut all = candidates(&[("a1", "c", 1000), ("b2", "c", 5), ("b3", "c", 60)]);
        (all[0].keys, all[2].keys) = (100, 10);
        let of = |all: &[BackupCandidate]| {
            let latest = select_latest(all, |_| None).unwrap();
            let names = std::iter::once(latest.best).chain(latest.others);
            names.map(|backup| backup.name.clone()).collect::<Vec<_>>()
        };
        assert_eq!(of(&all), ["a1", "b3"]);
        // After a day, scripts get the current cluster.
        all[2].started_at = Timestamp::from_second(100_000).unwrap();
        assert_eq!(of(&all), ["b3", "a1"]);
        all[2].keys = 60;
        assert_eq!(of(&all), ["b3"]);
        all[2].keys = 10;
        all[2].started_at = Timestamp::from_second(3_000_000).unwrap();
        assert_eq!(of(&all), ["b3"]);
    }

    #[test]
    fn cleanup_or_restore_offers_no_alternatives() {
        let others = |revision, uid: Option<&str>| {
            let later = [("a2", "d", revision), ("a3", "d", revision + 1)];
            let mut all = candidates(&[("a1", "c", 1000), later[0], later[1]]);
            (all[0].keys, all[2].keys) = (100, 10);
            all[2].started_at = Timestamp::from_second(100_000).unwrap();
            for backup in &mut all {
                backup.cluster_uid = uid.map(String::from);
            }
            select_latest(&all, |_| None).unwrap().others.len()
        };
        assert_eq!([others(2000, None), others(500, Some("a"))], [0, 0]);
        assert_eq!(others(500, None), 1);
        // The new cluster started below the lost one's revision and has passed it.
        let mut all = candidates(&[("a1", "c", 1000), ("a2", "c", 5), ("a3", "c", 2000)]);
        (all[0].keys, all[2].keys) = (100, 10);
        all[2].started_at = Timestamp::from_second(100_000).unwrap();
        assert_eq!(select_latest(&all, |_| None).unwrap().others.len(), 1);
    }

    #[test]
    fn lost_cluster_offers_its_highest_revision() {
        let lost = [("a1", "c", 1000), ("a2", "c", 700)];
        let mut all = candidates(&[lost[0], lost[1], ("b3", "d", 5), ("b4", "d", 6)]);
        // This member was partitioned, and took the last backup.
        (all[1].incarnation, all[0].keys, all[1].keys) = (all[0].incarnation, 100, 100);
        all[3].started_at = Timestamp::from_second(100_000).unwrap();
        assert_eq!(select_latest(&all, |_| None).unwrap().others[0].name, "a1");
    }

    #[test]
    fn every_lost_cluster_is_offered() {
        let mut all = candidates(&[
            ("a1", "c", 1000),
            ("b2", "d", 1_000_000_100),
            ("c3", "c", 7),
            ("d4", "c", 5),
        ]);
        (all[0].keys, all[1].keys) = (100, 110);
        let latest = select_latest(&all, |backup| Some(backup.name[..1].into())).unwrap();
        assert_eq!(latest.best.name, "b2");
        let others: Vec<_> = latest.others.iter().map(|backup| &*backup.name).collect();
        assert_eq!(others, ["d4", "a1"]);
    }

    #[test]
    fn unverified_backup_never_wins() {
        let mut all = candidates(&[("a1", "c", 100), ("a2", "c", 200)]);
        all[1].verified = false;
        assert_eq!(best_alone(&all, |_| None).unwrap().name, "a1");
    }
}

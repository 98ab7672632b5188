//! Tests that retention, and removal to free disk space, delete the right backups.

use jiff::{SignedDuration, Timestamp};
use policy::incarnation::{HistoryComparison, assign_incarnations};
use policy::retention::rules::{
    BackupCandidate, RecordedIncarnation, RetentionLimit, last_of_previous_incarnations,
    removals_for_space, select_removals,
};
use proptest::prelude::*;

fn candidate(
    sequence: u64,
    origin: &str,
    cluster_id: &str,
    verified: bool,
    disk_bytes: u64,
) -> BackupCandidate {
    BackupCandidate {
        name: format!("b{sequence}"),
        sequence,
        origin: origin.into(),
        history_of: None,
        started_at: Timestamp::UNIX_EPOCH,
        cluster_id: cluster_id.into(),
        member_id: "m".into(),
        revision: 10 + sequence as i64,
        cluster_uid: None,
        recorded_incarnation: None,
        restore: None,
        keys: 1,
        consistent_index: None,
        incarnation: Some(0),
        verified,
        held: false,
        disk_bytes,
    }
}

/// Assigns incarnations from the metadata alone.
fn with_incarnations(candidates: &[BackupCandidate]) -> Vec<BackupCandidate> {
    let mut candidates = candidates.to_vec();
    assign_incarnations(&mut candidates, &|_, _| HistoryComparison::Same);
    candidates
}

fn names(
    candidates: &[BackupCandidate],
    policy: RetentionLimit,
    origin: Option<&str>,
) -> Vec<String> {
    select_removals(
        &with_incarnations(candidates),
        policy,
        origin,
        freed(candidates),
    )
    .into_iter()
    .map(|removal| removal.name)
    .collect()
}

#[test]
fn the_newest_n_are_kept_and_the_oldest_goes_first() {
    let all: Vec<_> = (1..=5)
        .map(|n| candidate(n, "default", "c", true, 10))
        .collect();
    assert_eq!(names(&all, RetentionLimit::Number(3), None), ["b1", "b2"]);
    assert_eq!(
        names(&all, RetentionLimit::SizeBytes(25), None),
        ["b1", "b2", "b3"]
    );
    assert_eq!(names(&all, RetentionLimit::None, None), [""; 0]);
}

#[test]
fn the_newest_backup_from_before_etcd_began_again_stays() {
    // With kubeadm's first manifest, an emptied data directory gives the same ids again.
    let at = |sequence, member_id: &str, revision| BackupCandidate {
        member_id: member_id.into(),
        revision,
        ..candidate(sequence, "default", "c", true, 10)
    };
    let mut all: Vec<_> = (1..=4).map(|n| at(n, "m", 1000 + n as i64)).collect();
    all.push(at(5, "m", 5));
    assert_eq!(names(&all, RetentionLimit::Number(3), None), ["b1", "b2"]);
    all.extend((6..=9).map(|n| at(n, "m", n as i64)));
    // The second-to-last backup is retained too, in case the last one becomes corrupt.
    let gone = ["b1", "b2", "b5", "b6"];
    assert_eq!(names(&all, RetentionLimit::Number(3), None), gone);
    // When several members share a directory, one of them may lag.
    let all: Vec<_> = (1..=6)
        .map(|n| match n % 2 {
            0 => at(n, "behind", 998 + n as i64),
            _ => at(n, "m", 1000 + n as i64),
        })
        .collect();
    assert_eq!(
        names(&all, RetentionLimit::Number(3), None),
        ["b1", "b2", "b3"]
    );
}

#[test]
fn previous_clusters_are_kept_for_a_week_then_only_two() {
    let clusters = ["first", "second", "third", "running"];
    let mut all: Vec<_> = (0..12)
        .map(|n| candidate(n, "default", clusters[n as usize / 3], true, 10))
        .collect();
    // A user who has tried one restore after another still has the first cluster's backups.
    let gone = ["b0", "b3", "b6"];
    assert_eq!(names(&all, RetentionLimit::Number(3), None), gone);
    // That protection ends after a week.
    for one in &mut all[9..] {
        one.started_at += SignedDuration::from_hours(7 * 24);
        one.sequence += 7 * 288;
    }
    let gone = ["b0", "b1", "b2", "b3", "b6"];
    assert_eq!(names(&all, RetentionLimit::Number(3), None), gone);
    // The real cluster stays although two attempts to build it again failed.
    all[2].keys = 20_000;
    let without_real = ["b0", "b3", "b6"];
    assert_eq!(names(&all, RetentionLimit::Number(3), None), without_real);
    all[2].keys = 1;
    // After 13 months, only the running cluster has backups. A clock that is briefly a year ahead
    // changes nothing.
    let year = SignedDuration::from_hours(397 * 24);
    all[11].started_at += year;
    assert_eq!(names(&all, RetentionLimit::Number(3), None), gone);
    all[9].started_at += year;
    all[10].started_at += year;
    for one in &mut all[9..] {
        one.sequence += 396 * 24;
    }
    // The running cluster's first backups are gone by then, so only the metadata can tell when it
    // began.
    let gone = ["b0", "b1", "b2", "b3", "b4", "b5", "b6"];
    assert_eq!(names(&all, RetentionLimit::Number(3), None), gone);
    for one in &mut all[9..] {
        one.recorded_incarnation = Some(RecordedIncarnation {
            node: "n".into(),
            first: "b".into(),
            since: Timestamp::UNIX_EPOCH + SignedDuration::from_hours(7 * 24),
        });
    }
    let gone = ["b0", "b1", "b2", "b3", "b4", "b5", "b6", "b7", "b8"];
    assert_eq!(names(&all, RetentionLimit::Number(3), None), gone);
}

#[test]
fn read_error_never_removes_a_lost_clusters_last_backup() {
    let clusters = [
        "first", "second", "running", "running", "running", "running",
    ];
    let mut all: Vec<_> = (1..)
        .zip(clusters)
        .map(|(n, cluster)| candidate(n, "default", cluster, true, 10))
        .collect();
    for one in &mut all[2..] {
        one.sequence += 2500;
        one.started_at += SignedDuration::from_hours(2500);
    }
    let gone_without = |unreadable: &[&str]| {
        let mut all = all.clone();
        assign_incarnations(&mut all, &|one, other| {
            if [one, other]
                .iter()
                .any(|one| unreadable.contains(&one.name.as_str()))
            {
                HistoryComparison::Unreadable
            } else {
                HistoryComparison::Same
            }
        });
        let gone = select_removals(&all, RetentionLimit::Number(3), None, |_| 0);
        gone.into_iter().map(|one| one.name).collect::<Vec<_>>()
    };
    assert_eq!(gone_without(&[]), ["b3"]);
    assert_eq!(gone_without(&["b5"]), ["b3"]);
    // These backups might belong to a lost cluster.
    assert_eq!(gone_without(&["b3"]), [""; 0]);
    assert_eq!(gone_without(&["b6"]), [""; 0]);
}

#[test]
fn corrupt_backup_is_kept_if_it_is_a_lost_clusters_only_one() {
    let all = |first: &str| {
        let all = (1..=6).map(|n| match n {
            1 | 2 => candidate(n, "default", first, n == 1, 10),
            _ => candidate(n, "default", "running", true, 10),
        });
        all.collect::<Vec<_>>()
    };
    assert_eq!(
        names(&all("lost")[1..], RetentionLimit::Number(3), None),
        ["b3"]
    );
    // Another backup of the same cluster is intact.
    assert_eq!(
        names(&all("lost"), RetentionLimit::Number(3), None),
        ["b2", "b3"]
    );
    // The corrupt backup belongs to the running cluster.
    let gone = ["b1", "b2", "b3"];
    assert_eq!(
        names(&all("running"), RetentionLimit::Number(3), None),
        gone
    );
    // The IDs are the same, as after `kubeadm init`; only the data differs or is unreadable.
    let gone_if = |past: HistoryComparison| {
        let mut all = all("running")[1..].to_vec();
        assign_incarnations(&mut all, &|newer, older| {
            if newer.verified && older.verified {
                HistoryComparison::Same
            } else {
                past
            }
        });
        let gone = select_removals(&all, RetentionLimit::Number(3), None, |_| 0);
        gone.into_iter().map(|one| one.name).collect::<Vec<_>>()
    };
    assert_eq!(gone_if(HistoryComparison::Different), ["b3"]);
    assert_eq!(gone_if(HistoryComparison::Unreadable), ["b3"]);
    assert_eq!(gone_if(HistoryComparison::Same), ["b2", "b3"]);
}

#[test]
fn by_size_retention_never_deletes_the_newest() {
    let all = [
        candidate(1, "default", "c", true, 10),
        candidate(2, "default", "c", true, 1 << 40),
    ];
    assert_eq!(names(&all, RetentionLimit::SizeBytes(5), None), ["b1"]);
}

#[test]
fn an_unverified_backup_never_pushes_a_verified_one_out() {
    let mut all: Vec<_> = (1..=3)
        .map(|n| candidate(n, "default", "c", true, 10))
        .collect();
    all.extend((4..=9).map(|n| candidate(n, "default", "c", false, 10)));
    assert_eq!(names(&all, RetentionLimit::Number(3), None), [""; 0]);
    all.push(candidate(0, "default", "c", false, 10));
    all.push(candidate(10, "default", "c", true, 10));
    assert_eq!(names(&all, RetentionLimit::Number(3), None), ["b0", "b1"]);
}

#[test]
fn on_demand_backups_and_scheduled_ones_do_not_push_each_other_out() {
    let all = [
        candidate(1, "on-demand", "c", true, 10),
        candidate(2, "default", "c", true, 10),
        candidate(3, "default", "c", true, 10),
    ];
    assert_eq!(names(&all, RetentionLimit::Number(1), None), ["b2"]);
    assert_eq!(
        names(&all, RetentionLimit::Number(1), Some("on-demand")),
        [""; 0]
    );
}

#[test]
fn low_space_spares_a_lost_clusters_last_backup_for_a_day() {
    let mut all: Vec<_> = (1..=3)
        .map(|n| candidate(n, "default", "old", true, 10))
        .collect();
    all.extend((4..=6).map(|n| candidate(n, "default", "new", true, 10)));
    // 1 and 4 go first, then 2, the fallback for 3, which is its cluster's last backup. 5 and 6 are
    // the two newest.
    assert_eq!(for_space(&all, 30), ["b1", "b4", "b2"]);
    assert_eq!(for_space(&all, 11), ["b1", "b4"]);
    assert_eq!(for_space(&all, 10), ["b1"]);
    assert_eq!(for_space(&all, 0), [""; 0]);
    // After a day, the running cluster takes priority.
    for one in &mut all[3..] {
        one.started_at += SignedDuration::from_hours(25);
        one.sequence += 288;
        one.name = format!("b{}", one.sequence);
    }
    assert_eq!(for_space(&all, 30), ["b1", "b292", "b2"]);
    assert_eq!(for_space(&all, 31), ["b1", "b292", "b2", "b3"]);
    assert_eq!(
        removals_for_space(&with_incarnations(&all), 41, freed(&all)),
        Err(40)
    );
}

#[test]
fn low_space_removes_unverified_backups_first() {
    let all: Vec<_> = (1..=6)
        .map(|n| candidate(n, "default", "c", n <= 4, 10))
        .collect();
    assert_eq!(for_space(&all, 30), ["b5", "b6", "b1"]);
}

#[test]
fn backups_never_stop_because_the_disk_is_full_of_lost_clusters() {
    // The disk fits three or four backups, and there were one or two restores within a day. The new
    // backup needs the space of one.
    let of = |clusters: &[&str]| -> Vec<_> {
        let all = (1..).zip(clusters);
        all.map(|(n, cluster)| candidate(n, "default", cluster, true, 10))
            .collect()
    };
    assert_eq!(for_space(&of(&["lost", "new", "new"]), 10), ["b2"]);
    let twice = of(&["lost", "tried", "new", "new"]);
    assert_eq!(for_space(&twice, 10), ["b3"]);
    // The running cluster has the highest priority, then the most recently lost one.
    assert_eq!(for_space(&twice, 20), ["b3", "b1"]);
    assert_eq!(for_space(&twice, 30), ["b3", "b1", "b2"]);
    let all = with_incarnations(&twice);
    assert_eq!(removals_for_space(&all, 31, freed(&all)), Err(30));
    // Backups of an empty etcd are worth less than those from before it was emptied.
    let mut emptied = of(&["lost", "lost", "lost"]);
    for one in &mut emptied[1..] {
        one.revision = 1;
    }
    assert_eq!(for_space(&emptied, 10), ["b2"]);
    assert_eq!(for_space(&emptied, 20), ["b2", "b3"]);
}

#[test]
fn cluster_rebuilt_days_later_keeps_its_last_backup() {
    let hours = SignedDuration::from_hours;
    let mut all: Vec<_> = (1..=4)
        .map(|n| candidate(n, "default", if n == 1 { "old" } else { "new" }, true, 10))
        .collect();
    for one in &mut all[1..] {
        one.started_at += hours(72);
    }
    assert_eq!(for_space(&all, 20), ["b2", "b3"]);
    // The new cluster is still empty.
    for one in &mut all[1..] {
        one.cluster_id = "old".into();
        one.revision = 1;
    }
    assert_eq!(for_space(&all, 30), ["b2", "b3", "b4"]);
    // The clock was wrong for one backup.
    let mut all: Vec<_> = (1..=4)
        .map(|n| candidate(n, "default", if n == 1 { "old" } else { "new" }, true, 10))
        .collect();
    all[3].started_at += hours(9999);
    assert_eq!(for_space(&all, 20), ["b2", "b3"]);
}

#[test]
fn emptied_etcd_never_displaces_the_last_backup_with_data() {
    let mut all: Vec<_> = (1..=6)
        .map(|n| candidate(n, "default", "c", true, 10))
        .collect();
    for (n, one) in (1..).zip(&mut all) {
        one.revision = if n <= 3 { 1000 + n } else { 1 };
    }
    assert_eq!(
        names(&all, RetentionLimit::Number(2), None),
        ["b1", "b2", "b4"]
    );
    assert_eq!(for_space(&all, 30), ["b1", "b2", "b4"]);
    assert_eq!(for_space(&all, 50), ["b1", "b2", "b4", "b5", "b6"]);
    assert_eq!(
        removals_for_space(&with_incarnations(&all), 51, freed(&all)),
        Err(50)
    );
}

/// Computes the space freed when backups share no blocks.
fn freed(all: &[BackupCandidate]) -> impl Fn(&[&str]) -> u64 {
    |names| {
        let gone = all.iter().filter(|one| names.contains(&one.name.as_str()));
        gone.map(|one| one.disk_bytes).sum()
    }
}

#[test]
fn where_all_space_is_shared_nothing_is_removed_for_space() {
    let all: Vec<_> = (1..=6)
        .map(|n| candidate(n, "default", "c", true, 10))
        .collect();
    assert_eq!(removals_for_space(&all, 1, |_| 0), Err(0));
    // Two backups that share all their blocks only free them together.
    let together = |names: &[&str]| if names.len() < 2 { 0 } else { 10 };
    let gone = removals_for_space(&all, 5, together).unwrap();
    let gone: Vec<_> = gone
        .iter()
        .map(|gone| (gone.name.as_str(), gone.disk_bytes))
        .collect();
    assert_eq!(gone, [("b1", 0), ("b2", 10)]);
}

#[test]
fn low_space_removes_tiered_backups_first() {
    let mut all: Vec<_> = (1..=6)
        .map(|n| candidate(n, "default", "c", true, 10))
        .collect();
    for old in [0, 2] {
        all[old].origin = "default-history".into();
        all[old].history_of = Some("default".into());
    }
    assert_eq!(for_space(&all, 30), ["b1", "b3", "b2"]);
    assert_eq!(
        names(&all, RetentionLimit::Number(1), None),
        ["b2", "b4", "b5"]
    );
    let own = names(&all, RetentionLimit::Number(1), Some("default-history"));
    assert_eq!(own, [""; 0]);
}

fn for_space(all: &[BackupCandidate], shortage_bytes: u64) -> Vec<String> {
    let gone = removals_for_space(&with_incarnations(all), shortage_bytes, freed(all)).unwrap();
    gone.into_iter().map(|removal| removal.name).collect()
}

#[test]
fn held_backups_are_never_removed_or_counted() {
    let mut all: Vec<_> = (1..=6)
        .map(|n| candidate(n, "default", "c", true, 10))
        .collect();
    all[0].held = true;
    all[5].held = true;
    assert_eq!(names(&all, RetentionLimit::Number(3), None), ["b2"]);
    assert_eq!(
        names(&all, RetentionLimit::SizeBytes(20), None),
        ["b2", "b3"]
    );
    // The two newest backups that are not held are retained too.
    assert_eq!(for_space(&all, 20), ["b2", "b3"]);
    assert_eq!(removals_for_space(&all, 21, freed(&all)), Err(20));
}

#[test]
fn the_largest_sequence_there_is_makes_no_new_backup_an_old_one() {
    let mut all: Vec<_> = (1..=4)
        .map(|n| candidate(u64::MAX, "default", "c", true, n))
        .collect();
    for (number, one) in (1..).zip(&mut all) {
        one.name = format!("b{number}");
    }
    assert_eq!(names(&all, RetentionLimit::Number(3), None), ["b1"]);
    assert_eq!(for_space(&all, 1), ["b1"]);
}

proptest! {
    #[test]
    fn newest_verified_backup_per_origin_and_cluster_survives(
        kinds in proptest::collection::vec((0..3u8, 0..3u8, any::<bool>(), 0..100u64), 0..40),
        limit in 0..200u64,
        by_size in any::<bool>(),
    ) {
        let all: Vec<_> = (0..).zip(&kinds).map(|(n, (origin, cluster, verified, bytes))| {
            candidate(n, &origin.to_string(), &cluster.to_string(), *verified, *bytes)
        }).collect();
        let policy = if by_size { RetentionLimit::SizeBytes(limit) } else { RetentionLimit::Number(limit) };
        let gone = names(&all, policy, None);
        for one in all.iter().filter(|one| one.verified) {
            let newest = |is_like: &dyn Fn(&BackupCandidate) -> bool| {
                let like = all.iter().filter(|other| other.verified && is_like(other));
                like.map(|other| other.sequence).max() == Some(one.sequence)
            };
            let is_newest = newest(&|other| other.origin == one.origin)
                || newest(&|other| other.cluster_id == one.cluster_id);
            prop_assert!(!is_newest || !gone.contains(&one.name));
        }
        // Retention is idempotent.
        let left: Vec<_> = all.into_iter().filter(|one| !gone.contains(&one.name)).collect();
        prop_assert_eq!(names(&left, policy, None), Vec::<String>::new());
    }

    #[test]
    fn space_is_never_made_of_the_two_newest_verified_backups(
        kinds in proptest::collection::vec(any::<bool>(), 0..20),
    ) {
        let mut all: Vec<_> = (0..).zip(&kinds)
            .map(|(n, verified)| candidate(n, "default", "c", *verified, 1))
            .collect();
        let verified = all.iter().filter(|one| one.verified).count();
        // Without a verified backup, the newest corrupt one may be all that is left.
        let stays = if verified == 0 { all.len().min(1) } else { verified.min(2) };
        let may_go = all.len() - stays;
        let gone = for_space(&all, may_go as u64);
        let newest = all.last().cloned();
        all.retain(|one| !gone.contains(&one.name));
        prop_assert_eq!(all.len(), stays);
        prop_assert!(all.iter().all(|one| one.verified || verified == 0 && Some(one) == newest.as_ref()));
    }
}

#[test]
fn offsite_keeps_each_lost_clusters_last_verified_backup() {
    let of = |clusters: &[&str]| -> Vec<_> {
        let all = (1..).zip(clusters);
        all.map(|(n, cluster)| candidate(n, "default", cluster, true, 10))
            .collect()
    };
    let last = |all: &[BackupCandidate]| last_of_previous_incarnations(&with_incarnations(all));
    assert_eq!(last(&of(&["runs", "runs"])), [""; 0]);
    let mut all = of(&["lost", "lost", "lost", "tried", "runs"]);
    assert_eq!(last(&all), ["b4", "b3"]);
    all[2].held = true;
    assert_eq!(last(&all), ["b4", "b3"]);
    all[2].verified = false;
    assert_eq!(last(&all), ["b4", "b2"]);
    // While etcd is still empty, the incarnation before it also counts as ended.
    let mut emptied = of(&["lost", "lost", "lost"]);
    emptied[2].revision = 1;
    assert_eq!(last(&emptied), ["b2"]);
}

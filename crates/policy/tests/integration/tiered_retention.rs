//! Tests that tiered retention keeps the right hourly and daily backups.

use jiff::{SignedDuration, Timestamp};
use policy::retention::disk_budget::{DiskBudget, DiskPressure};
use policy::retention::rules::{BackupCandidate, RetentionLimit, select_removals};
use policy::retention::thinning::{TieredBackups, log_retention};
use policy::retention::tiers::{
    EffectiveTierRules, RetentionTierCounts, TieredRetentionSettings, apply_tiers, tiered_origin,
};
use proptest::prelude::*;

const RULES: EffectiveTierRules = EffectiveTierRules {
    tiers: RetentionTierCounts::DEFAULT,
    added: RetentionTierCounts::DEFAULT,
    explicit: RetentionTierCounts::NONE,
};

/// The repository of a server that takes a backup every five minutes and keeps three.
struct Repository {
    candidates: Vec<BackupCandidate>,
    rules: Option<EffectiveTierRules>,
}

impl Repository {
    fn new(rules: Option<EffectiveTierRules>) -> Self {
        Repository {
            candidates: Vec::new(),
            rules,
        }
    }

    fn back_up(&mut self, at: Timestamp) {
        let sequence = self.candidates.last().map_or(1, |last| last.sequence + 1);
        self.candidates.push(BackupCandidate {
            name: format!("{at:.0} {sequence}"),
            sequence,
            origin: "default".into(),
            history_of: None,
            started_at: at,
            cluster_id: "c".into(),
            member_id: "m".into(),
            revision: sequence as i64,
            cluster_uid: None,
            recorded_incarnation: None,
            restore: None,
            keys: 1,
            consistent_index: None,
            incarnation: Some(0),
            verified: true,
            held: false,
            disk_bytes: 1,
        });
        let removals = select_removals(
            &self.candidates,
            RetentionLimit::Number(3),
            Some("default"),
            |_| 0,
        );
        let (removals, promoted) = match self.rules {
            None => (removals, Vec::new()),
            Some(rules) => {
                let decision = apply_tiers(&self.candidates, removals, "default", rules);
                (decision.removals, decision.promoted)
            }
        };
        for candidate in &mut self.candidates {
            if promoted.contains(&candidate.name) {
                candidate.history_of = Some("default".into());
                candidate.origin = tiered_origin("default");
            }
        }
        let is_removed =
            |candidate: &BackupCandidate| removals.iter().any(|gone| gone.name == candidate.name);
        self.candidates.retain(|candidate| !is_removed(candidate));
    }

    /// Returns the start times of the hourly and daily backups, oldest first.
    fn history(&self) -> Vec<String> {
        let history = self.candidates.iter();
        let history = history.filter(|candidate| candidate.history_of.is_some());
        history
            .map(|all| format!("{:.0}", all.started_at))
            .collect()
    }

    fn newest(&self) -> usize {
        self.candidates.len() - self.history().len()
    }
}

fn time(text: &str) -> Timestamp {
    text.parse().unwrap()
}

#[test]
fn default_tiers_keep_a_day_of_hours_and_a_week_of_days() {
    let mut all = Repository::new(Some(RULES));
    let mut now = time("2026-11-20T09:02:00Z");
    let end = time("2026-11-28T10:30:00Z");
    while now < end {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    assert_eq!(all.newest(), 3);
    let history = all.history();
    // 24 hourly backups, plus the first backup of each of the six previous days.
    assert_eq!(history.len(), 24 + 6, "{history:?}");
    for (expected, place) in [
        ("2026-11-22T00:02:00Z", 0),
        ("2026-11-26T00:02:00Z", 4),
        ("2026-11-27T00:02:00Z", 5),
        ("2026-11-27T11:02:00Z", 6),
        ("2026-11-28T00:02:00Z", 19),
        ("2026-11-28T10:02:00Z", 29),
    ] {
        assert_eq!(history[place], expected, "{history:?}");
    }
}

#[test]
fn hourly_backup_is_not_replaced_by_a_later_one() {
    let mut all = Repository::new(Some(RULES));
    for minute in (0..60).step_by(5) {
        all.back_up(time("2026-11-28T10:00:00Z") + SignedDuration::from_mins(minute));
        if minute >= 15 {
            assert_eq!(all.history(), ["2026-11-28T10:00:00Z"]);
        }
    }
}

#[test]
fn a_clock_that_was_wrong_for_a_while_removes_no_history() {
    let mut all = Repository::new(Some(RULES));
    let mut now = time("2026-11-28T00:00:00Z");
    for _ in 0..120 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let before = all.history();
    assert_eq!(before.len(), 10);
    for wrong in ["1970-01-01T00:00:00Z", "2099-01-01T00:00:00Z"] {
        for minute in [0, 5, 10, 15] {
            all.back_up(time(wrong) + SignedDuration::from_mins(minute));
        }
        let history = all.history();
        assert!(
            before.iter().all(|old| history.contains(old)),
            "{history:?}"
        );
    }
    for _ in 0..12 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let history = all.history();
    assert!(
        before.iter().all(|old| history.contains(old)),
        "{history:?}"
    );
    assert_eq!(all.newest(), 3);
}

#[test]
fn unset_tiers_keep_tiered_backups_and_zero_tiers_remove_them() {
    let mut all = Repository::new(Some(RULES));
    let mut now = time("2026-11-28T00:00:00Z");
    for _ in 0..60 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let before = all.history();
    assert!(!before.is_empty());
    all.rules = None;
    all.back_up(now);
    assert_eq!(all.history(), before);
    all.rules = Some(EffectiveTierRules {
        tiers: RetentionTierCounts::NONE,
        added: RetentionTierCounts::NONE,
        explicit: RetentionTierCounts::NONE,
    });
    all.back_up(now);
    assert_eq!(all.history(), [""; 0]);
    assert_eq!(all.newest(), 3);
}

#[test]
fn held_and_unverified_backups_are_not_promoted() {
    let mut all = Repository::new(Some(RULES));
    let start = time("2026-11-28T10:00:00Z");
    all.back_up(start);
    all.candidates[0].verified = false;
    all.back_up(start + SignedDuration::from_mins(5));
    all.candidates[1].held = true;
    for minute in (10..60).step_by(5) {
        all.back_up(start + SignedDuration::from_mins(minute));
    }
    assert_eq!(all.history(), ["2026-11-28T10:10:00Z"]);
    let names: Vec<_> = all.candidates.iter().map(|one| one.sequence).collect();
    assert_eq!(names, [2, 3, 10, 11, 12], "what is held stays");
}

#[test]
fn default_tiers_apply_when_retaining_by_number() {
    let number = RetentionLimit::Number(3);
    assert_eq!(
        TieredRetentionSettings::DEFAULT.rules(number, true),
        Some(RULES)
    );
    // A size limit applies to all backups together.
    let rules = TieredRetentionSettings::DEFAULT.rules(RetentionLimit::SizeBytes(1), true);
    assert_eq!(rules.unwrap().added, RetentionTierCounts::NONE);
    assert_eq!(TieredRetentionSettings::Unchanged.rules(number, true), None);
}

#[test]
fn setting_one_tier_leaves_the_other_unchanged() {
    for shares_pages in [false, true] {
        let rules = |hourly, daily| {
            let rules = TieredRetentionSettings::Kept { hourly, daily }
                .rules(RetentionLimit::Number(3), shares_pages)
                .unwrap();
            [rules.tiers, rules.added]
        };
        for count in [0, 2, 100] {
            assert_eq!(
                rules(Some(count), None),
                rules(None, None).map(|default| RetentionTierCounts {
                    hourly: count,
                    ..default
                })
            );
            assert_eq!(
                rules(None, Some(count)),
                rules(None, None).map(|default| RetentionTierCounts {
                    daily: count,
                    ..default
                })
            );
        }
    }
}

#[test]
fn without_shared_pages_only_days_are_kept() {
    let mut all =
        Repository::new(TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), false));
    let mut now = time("2026-11-20T09:02:00Z");
    while now < time("2026-11-28T10:30:00Z") {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let history = all.history();
    assert_eq!(history.len(), 7, "{history:?}");
    assert!(history.iter().all(|one| one.contains("T00:02:00Z")));
    assert_eq!(all.newest(), 3);
    // A node that was off for a month keeps them; only the new day displaces one.
    all.back_up(now + SignedDuration::from_hours(24 * 30));
    assert_eq!(all.history(), history[1..]);
}

#[test]
fn first_backup_after_a_restore_is_promoted() {
    let rules = TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), false);
    let mut all = Repository::new(rules);
    let mut now = time("2026-11-28T09:00:00Z");
    let mut restored = None;
    for number in 0..40 {
        if number == 10 {
            all.candidates
                .iter_mut()
                .for_each(|one| one.incarnation = Some(1));
            restored = Some(now);
        }
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let first = format!("{:.0}", restored.unwrap());
    assert_eq!(all.history(), ["2026-11-28T09:00:00Z", first.as_str()]);
}

#[test]
fn several_restores_in_one_night_cost_no_earlier_day() {
    let kept = TieredRetentionSettings::Kept {
        hourly: Some(0),
        daily: Some(3),
    };
    let rules = kept.rules(RetentionLimit::Number(3), false);
    let mut all = Repository::new(rules);
    let mut now = time("2026-11-25T09:00:00Z");
    for _ in 0..12 * 24 * 6 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let before = all.history();
    assert_eq!(before.len(), 3, "{before:?}");
    for _ in 0..4 {
        for one in &mut all.candidates {
            one.incarnation = one.incarnation.map(|incarnation| incarnation + 1);
        }
        for _ in 0..5 {
            all.back_up(now);
            now += SignedDuration::from_mins(5);
        }
    }
    let after = all.history();
    assert!(before.iter().all(|day| after.contains(day)), "{after:?}");
}

#[test]
fn corrupt_tiered_backups_stay_until_they_age_out() {
    let mut all = Repository::new(Some(RULES));
    let mut now = time("2026-11-28T00:00:00Z");
    for _ in 0..60 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let damaged = all.history();
    assert_eq!(damaged.len(), 5);
    for candidate in &mut all.candidates {
        candidate.verified = false;
    }
    let has_all = |history: &[String]| damaged.iter().all(|old| history.contains(old));
    for _ in 0..12 * 19 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
        assert!(has_all(&all.history()), "{now}");
    }
    for _ in 0..12 * 24 * 8 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    assert!(!all.history().iter().any(|one| damaged.contains(one)));
    assert!(all.candidates.iter().all(|candidate| candidate.verified));
}

#[test]
fn where_all_backups_are_kept_all_history_is_kept() {
    assert_eq!(
        TieredRetentionSettings::DEFAULT.rules(RetentionLimit::None, false),
        None
    );
}

#[test]
fn hourly_backups_age_out_when_page_sharing_stops() {
    let mut all = Repository::new(Some(RULES));
    let mut now = time("2026-11-28T00:00:00Z");
    for _ in 0..12 * 24 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let before = all.history();
    all.rules = TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), false);
    let day = SignedDuration::from_hours(24);
    all.back_up(now + day * 5);
    assert_eq!(all.history(), before);
    for minute in (0..300).step_by(5) {
        all.back_up(now + day * 8 + SignedDuration::from_mins(minute));
    }
    // Daily backups stay until newer ones displace them.
    assert_eq!(
        all.history(),
        [
            before[0].as_str(),
            "2026-12-04T00:00:00Z",
            "2026-12-07T00:00:00Z"
        ]
    );
    assert_eq!(all.newest(), 3);
}

impl Repository {
    /// Takes a backup and applies the disk budget. The change log has all changes after `log_start`.
    fn back_up_within(&mut self, at: Timestamp, pressure: DiskPressure, log_start: Timestamp) {
        let before = self.history().len();
        self.back_up(at);
        let tiered = TieredBackups::new(&self.candidates, "default", self.rules.unwrap().explicit);
        let removal =
            tiered.select_for_budget(pressure, self.history().len() > before, &|base, _, _| {
                base.started_at >= log_start
            });
        self.candidates.retain(|one| {
            removal
                .as_ref()
                .is_none_or(|removal| removal.name != one.name)
        });
    }

    /// Returns where the change log starts after its maintenance.
    fn trim_log(&self, log_start: Timestamp, now: Timestamp) -> Timestamp {
        let tiered = self
            .candidates
            .iter()
            .filter(|one| one.history_of.is_some());
        let ages: Vec<_> = tiered
            .map(|one| now.duration_since(one.started_at))
            .collect();
        log_start.max(now - log_retention(&ages))
    }

    fn window_hours(&self, log_start: Timestamp, now: Timestamp) -> i64 {
        let base = self
            .candidates
            .iter()
            .find(|one| one.started_at >= log_start);
        now.duration_since(base.unwrap().started_at).as_hours()
    }
}

/// The sizes in docs/concepts/rpo-rto-sizing.md, with a log that grows by a GiB a week.
#[test]
fn recommended_disks_hold_a_week() {
    const GIB: u64 = 1 << 30;
    for (db_gib, disk_gib, is_shared) in [
        (1, 17, false),
        (2, 25, false),
        (4, 48, false),
        (8, 90, false),
        (2, 100, true),
    ] {
        // ext4 takes about 2.5% for itself, and reserves 5% for root.
        let (db, total) = (db_gib * GIB, disk_gib * GIB * 975 / 1000);
        let usable = total * if is_shared { 45 } else { 95 } / 100;
        let budget = DiskBudget::new(
            (total * 15 / 100).min(10 * GIB),
            is_shared.then_some(total),
            db,
        );
        let mut all = Repository::new(
            TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), false),
        );
        let start = time("2026-11-01T00:00:00Z");
        let mut log_start = start;
        for hour in 0..24 * 60 {
            let now = start + SignedDuration::from_hours(hour);
            let log = now.duration_since(log_start).as_hours() as u64 * GIB / (7 * 24);
            let free = usable - log - (all.candidates.len() as u64 + 1) * db;
            assert!(free >= budget.floor_bytes, "{disk_gib} GiB, hour {hour}");
            let pressure = budget.pressure(free, log);
            all.back_up_within(now, pressure, log_start);
            // The log's limit follows the best time of the day, when the spare file counts as free.
            assert!(
                hour % 24 != 12 || log <= budget.log_limit_bytes(free + db, log),
                "{disk_gib} GiB, hour {hour}"
            );
            log_start = all.trim_log(log_start, now);
            assert!(
                all.window_hours(log_start, now) >= hour.min(6 * 24),
                "{disk_gib} GiB, hour {hour}: {:?}",
                all.history()
            );
        }
    }
}

const PRESSURES: [DiskPressure; 4] = [
    DiskPressure::None,
    DiskPressure::Low,
    DiskPressure::Full,
    DiskPressure::Exceeded,
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Whatever else fills the disk, and wherever the log has gaps, thinning costs none of the window.
    #[test]
    fn thinning_keeps_the_recovery_window(
        shares_pages: bool,
        days in prop::collection::vec((0..2usize, prop::bool::weighted(0.05)), 30),
    ) {
        let rules = TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), shares_pages);
        let (mut thinned, mut ample) = (Repository::new(rules), Repository::new(rules));
        let mut now = time("2026-11-01T00:00:00Z");
        let (mut log_start, mut gap) = (now, now);
        for (pressure, has_gap) in days {
            for step in 0..8 {
                if has_gap && step == 3 {
                    (log_start, gap) = (now, now);
                }
                ample.back_up(now);
                thinned.back_up_within(now, PRESSURES[pressure], log_start);
                log_start = thinned.trim_log(log_start, now);
                let expected = ample.window_hours(gap, now).min(6 * 24);
                prop_assert!(thinned.window_hours(log_start, now) >= expected, "{now}");
                now += SignedDuration::from_hours(3);
            }
        }
    }

    /// Once there are three daily backups, no lack of space above the reserve shortens the window.
    #[test]
    fn a_crowded_disk_keeps_the_recovery_window(
        shares_pages: bool,
        pressures in prop::collection::vec(0..4usize, 30),
    ) {
        let rules = TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), shares_pages);
        let (mut all, start) = (Repository::new(rules), time("2026-11-01T00:00:00Z"));
        let mut log_start = start;
        for hour in (0..30 * 24).step_by(3) {
            let (now, day) = (start + SignedDuration::from_hours(hour), hour as usize / 24);
            all.back_up_within(now, PRESSURES[if day < 3 { 0 } else { pressures[day] }], log_start);
            log_start = all.trim_log(log_start, now);
            prop_assert!(all.window_hours(log_start, now) >= hour.min(6 * 24), "{now}");
        }
    }

    #[test]
    fn the_budget_never_removes_what_an_explicit_setting_retains(
        shares_pages: bool,
        hourly in prop::option::of(0..30u64),
        daily in prop::option::of(0..10u64),
        pressures in prop::collection::vec(0..4usize, 100),
    ) {
        let repository = |hourly, daily| {
            let settings = TieredRetentionSettings::Kept { hourly, daily };
            Repository::new(settings.rules(RetentionLimit::Number(3), shares_pages))
        };
        let mut limited = repository(hourly, daily);
        let mut requested = repository(hourly.or(Some(0)), daily.or(Some(0)));
        let mut now = time("2026-11-01T00:00:00Z");
        for pressure in pressures {
            limited.back_up_within(now, PRESSURES[pressure], Timestamp::MIN);
            requested.back_up(now);
            let kept = limited.history();
            prop_assert!(requested.history().iter().all(|one| kept.contains(one)), "{now}");
            now += SignedDuration::from_hours(3);
        }
    }
}

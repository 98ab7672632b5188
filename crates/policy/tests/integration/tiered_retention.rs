//! Tests that tiered retention keeps the right hourly and daily backups.

use jiff::{SignedDuration, Timestamp};
use policy::retention::rules::{BackupCandidate, RetentionLimit, select_removals};
use policy::retention::tiers::{
    EffectiveTierRules, RetentionTierCounts, TieredBackupCost, TieredRetentionSettings,
    apply_tiers, tiered_origin,
};

const RULES: EffectiveTierRules = EffectiveTierRules {
    tiers: RetentionTierCounts::DEFAULT,
    added: RetentionTierCounts::DEFAULT,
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
fn default_tiers_apply_when_cheap_and_retaining_by_number() {
    let number = RetentionLimit::Number(3);
    let rules = TieredRetentionSettings::DEFAULT.rules(number, TieredBackupCost::SharedPages, true);
    assert_eq!(rules, Some(RULES));
    let short = EffectiveTierRules {
        added: RetentionTierCounts::NONE,
        ..RULES
    };
    let rules =
        TieredRetentionSettings::DEFAULT.rules(number, TieredBackupCost::SharedPages, false);
    assert_eq!(rules, Some(short));
    // A size limit applies to all backups together.
    let by_size = RetentionLimit::SizeBytes(1);
    let rules =
        TieredRetentionSettings::DEFAULT.rules(by_size, TieredBackupCost::SharedPages, true);
    assert_eq!(rules.unwrap().added, RetentionTierCounts::NONE);
    let rules =
        TieredRetentionSettings::Unchanged.rules(number, TieredBackupCost::SharedPages, true);
    assert_eq!(rules, None);
    // Explicit settings always apply. Unset tiers get their default, which is zero where backups
    // share no pages.
    let kept = TieredRetentionSettings::Kept {
        hourly: Some(2),
        daily: None,
    };
    for (cost, daily) in [(TieredBackupCost::SharedPages, 7), (whole(9), 0)] {
        let rules = kept.rules(number, cost, false).unwrap();
        assert_eq!(rules.tiers, RetentionTierCounts { hourly: 2, daily });
        assert_eq!(rules.added, rules.tiers);
    }
}

fn whole(fitting: u64) -> TieredBackupCost {
    TieredBackupCost::FullBackups { fitting }
}

#[test]
fn without_shared_pages_as_many_days_are_kept_as_fit() {
    for (fitting, days) in [(0, 0), (1, 1), (3, 3), (7, 7), (100, 7)] {
        let rules =
            TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), whole(fitting), true);
        let mut all = Repository::new(rules);
        let mut now = time("2026-11-20T09:02:00Z");
        let end = time("2026-11-28T10:30:00Z");
        while now < end {
            all.back_up(now);
            now += SignedDuration::from_mins(5);
        }
        let history = all.history();
        assert_eq!(history.len(), days, "{history:?}");
        assert!(history.iter().all(|one| one.contains("T00:02:00Z")));
        assert_eq!(all.newest(), 3);
        // A node that was off for a month keeps them; only the new day displaces one.
        all.back_up(now + SignedDuration::from_hours(24 * 30));
        assert_eq!(all.history(), history.get(1..).unwrap_or_default());
    }
}

#[test]
fn low_space_neither_removes_nor_adds_tiered_backups() {
    let mut all = Repository::new(Some(RULES));
    let mut now = time("2026-11-28T00:00:00Z");
    for _ in 0..60 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
    }
    let before = all.history();
    all.rules = TieredRetentionSettings::DEFAULT.rules(
        RetentionLimit::Number(3),
        TieredBackupCost::SharedPages,
        false,
    );
    for _ in 0..60 {
        all.back_up(now);
        now += SignedDuration::from_mins(5);
        assert_eq!(all.history(), before);
    }
    assert_eq!(all.newest(), 3);
}

#[test]
fn first_backup_after_a_restore_is_promoted() {
    let rules = TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), whole(7), true);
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
    let rules = kept.rules(RetentionLimit::Number(3), whole(3), true);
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
        TieredRetentionSettings::DEFAULT.rules(RetentionLimit::None, whole(9), true),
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
    all.rules = TieredRetentionSettings::DEFAULT.rules(RetentionLimit::Number(3), whole(7), true);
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

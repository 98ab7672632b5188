//! Implements tiered retention, which keeps one backup per hour and one per day.
//!
//! No extra backup is taken or copied. When retention would remove the first backup of an hour or
//! day, that backup is promoted instead. Its metadata gets a separate origin, so that earlier
//! versions of etcd-lifeboat leave it alone.
//!
//! Periods are UTC hours and days, by start time. They are counted in backup order, so a clock that
//! was temporarily wrong displaces only as many periods as it showed.
//!
//! The limits apply across all incarnations, which bounds the total. The last backup of each recent
//! incarnation is retained regardless.

use crate::retention::rules::{
    BackupCandidate, BackupRemoval, RetentionLimit, last_per_incarnation, removal,
};
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const SECONDS_PER_HOUR: i64 = 3600;
pub(super) const SECONDS_PER_DAY: i64 = 24 * SECONDS_PER_HOUR;

/// The maximum number of hours or days in a tier.
pub const MAX_PERIODS: u64 = 100;

/// The numbers of most recent hours and days whose first backup is retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionTierCounts {
    pub hourly: u64,
    pub daily: u64,
}

impl RetentionTierCounts {
    pub const DEFAULT: RetentionTierCounts = RetentionTierCounts {
        hourly: 24,
        daily: 7,
    };

    pub const NONE: RetentionTierCounts = RetentionTierCounts {
        hourly: 0,
        daily: 0,
    };
}

/// The user's settings for tiered retention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TieredRetentionSettings {
    /// Existing tiered backups are retained, and none are added.
    #[default]
    Unchanged,
    /// Unset tiers use their defaults.
    Kept {
        hourly: Option<u64>,
        daily: Option<u64>,
    },
}

impl TieredRetentionSettings {
    pub const DEFAULT: TieredRetentionSettings = TieredRetentionSettings::Kept {
        hourly: None,
        daily: None,
    };

    /// Resolves the settings to rules. Returns `None` if tiered backups are to be left unchanged.
    ///
    /// The defaults apply only with count-based retention. Unless backups share pages, they add only
    /// daily backups; the change log connects them, so every hour remains restorable.
    #[must_use]
    pub fn rules(self, policy: RetentionLimit, shares_pages: bool) -> Option<EffectiveTierRules> {
        let TieredRetentionSettings::Kept { hourly, daily } = self else {
            return None;
        };
        let defaults = match policy {
            RetentionLimit::Number(_) => RetentionTierCounts::DEFAULT,
            RetentionLimit::SizeBytes(_) => RetentionTierCounts::NONE,
            // Unlimited retention also keeps all tiered backups.
            RetentionLimit::None => return None,
        };
        let or = |unset: RetentionTierCounts| RetentionTierCounts {
            hourly: hourly.unwrap_or(unset.hourly),
            daily: daily.unwrap_or(unset.daily),
        };
        let tiers = or(defaults);
        Some(EffectiveTierRules {
            tiers,
            added: if shares_pages {
                tiers
            } else {
                or(RetentionTierCounts {
                    hourly: 0,
                    ..defaults
                })
            },
            // With shared pages, earlier versions treat both tiers as set if one is.
            explicit: if shares_pages && self != Self::DEFAULT {
                tiers
            } else {
                or(RetentionTierCounts::NONE)
            },
        })
    }
}

/// The effective rules for tiered retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectiveTierRules {
    /// The tiers to retain.
    pub tiers: RetentionTierCounts,
    /// The tiers into which backups are promoted. Existing backups may exceed these, until a backup
    /// run needs their space.
    pub added: RetentionTierCounts,
    /// The tiers that the user has set, which are exempt from the disk budget.
    pub explicit: RetentionTierCounts,
}

/// The complete retention settings: a limit for recent backups, and the tiers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionConfig {
    pub policy: RetentionLimit,
    pub history: TieredRetentionSettings,
}

impl RetentionConfig {
    /// Applies `policy` and leaves tiered backups unchanged.
    #[must_use]
    pub fn without_tiers(policy: RetentionLimit) -> Self {
        RetentionConfig {
            policy,
            history: TieredRetentionSettings::Unchanged,
        }
    }
}

#[must_use]
pub fn tiered_origin(origin: &str) -> String {
    format!("{origin}-history")
}

/// The backups to remove, and those to promote to tiered retention instead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetentionDecision {
    pub removals: Vec<BackupRemoval>,
    /// The names of the backups to promote.
    pub promoted: Vec<String>,
}

/// Decides which of `removals` to promote instead, and which tiered backups have expired.
#[must_use]
pub fn apply_tiers(
    candidates: &[BackupCandidate],
    removals: Vec<BackupRemoval>,
    origin: &str,
    rules: EffectiveTierRules,
) -> RetentionDecision {
    let added = tier_members(candidates, origin, rules.added);
    let retained = tier_members(candidates, origin, rules.tiers);
    let mut decision = RetentionDecision::default();
    for removal in removals {
        if added.contains(removal.name.as_str()) {
            decision.promoted.push(removal.name)
        } else {
            decision.removals.push(removal)
        }
    }
    let last = last_per_incarnation(candidates);
    let history = candidates.iter().filter(|candidate| {
        let is_own = candidate.history_of.as_deref() == Some(origin);
        is_own && !candidate.held && !last.contains(candidate)
    });
    let (within, excess): (Vec<_>, Vec<_>) =
        history.partition(|candidate| retained.contains(candidate.name.as_str()));
    let RetentionTierCounts { hourly, daily } = rules.tiers;
    let reason = match rules.tiers {
        RetentionTierCounts::NONE => "hourly and daily retention is disabled".to_string(),
        _ => format!("exceeds the retention limits ({hourly} hourly, {daily} daily)"),
    };
    let excess = excess
        .into_iter()
        .map(|excess| removal(excess, reason.clone()));
    decision.removals.extend(excess);
    // Tiers that still receive backups displace their old ones. The others expire by age.
    let is_expired = |backup: &&BackupCandidate| {
        !added.contains(backup.name.as_str())
            && is_older_than_tiers(backup, candidates, rules.tiers)
    };
    let expired = within.into_iter().filter(is_expired);
    if let Some(oldest) = expired.min_by_key(|candidate| candidate.order()) {
        let reason = "older than the hourly and daily retention period";
        decision.removals.push(removal(oldest, reason.into()));
    }
    decision
}

/// Returns whether a backup is older than all retained hours and days.
fn is_older_than_tiers(
    backup: &BackupCandidate,
    candidates: &[BackupCandidate],
    tiers: RetentionTierCounts,
) -> bool {
    let (hourly, daily) = (tiers.hourly as i64, tiers.daily as i64);
    let kept_s = (hourly * SECONDS_PER_HOUR).max(daily * SECONDS_PER_DAY);
    let newest = candidates.iter().max_by_key(|candidate| candidate.order());
    newest.is_some_and(|newest| {
        newest.started_at.as_second() - backup.started_at.as_second() > kept_s
    })
}

/// Returns the first backup of each retained hour and day. A corrupt tiered backup keeps its slot,
/// because a later backup may repair it; meanwhile an intact one is retained too.
pub(super) fn tier_members<'c>(
    candidates: &'c [BackupCandidate],
    origin: &str,
    tiers: RetentionTierCounts,
) -> BTreeSet<&'c str> {
    let is_own = |candidate: &&BackupCandidate| {
        !candidate.held && candidate.history_of.as_ref().unwrap_or(&candidate.origin) == origin
    };
    let own = || candidates.iter().filter(is_own);
    let intact = own().filter(|candidate| candidate.verified);
    let all = own().filter(|candidate| candidate.verified || candidate.history_of.is_some());
    let mut retained = first_per_period(intact.collect(), tiers);
    retained.extend(first_per_period(all.collect(), tiers));
    retained
}

/// Returns each incarnation's first backup in each retained period, because the change log can only
/// roll forward within an incarnation. Several restores in one night displace no earlier days.
fn first_per_period(
    mut newest_first: Vec<&BackupCandidate>,
    tiers: RetentionTierCounts,
) -> BTreeSet<&str> {
    newest_first.sort_by_key(|backup| Reverse(backup.order()));
    let mut retained = BTreeSet::new();
    for (seconds, number) in [
        (SECONDS_PER_HOUR, tiers.hourly),
        (SECONDS_PER_DAY, tiers.daily),
    ] {
        let period = |at: Timestamp| at.as_second().div_euclid(seconds);
        let mut periods = BTreeSet::new();
        let mut firsts: BTreeMap<(usize, i64), &str> = BTreeMap::new();
        for candidate in &newest_first {
            // A backup that is currently unreadable probably belongs to the current incarnation.
            let incarnation = candidate.incarnation.unwrap_or_default();
            let bucket = period(candidate.started_at);
            // The last insertion is the period's first backup.
            if periods.contains(&bucket) || (periods.len() as u64) < number {
                periods.insert(bucket);
                firsts.insert((incarnation, bucket), &candidate.name);
            }
        }
        retained.extend(firsts.into_values());
    }
    retained
}

//! Selects the hourly or daily backup to give up when space is short.
//!
//! The recovery window starts at the oldest backup that the change log continues, so that backup is
//! the most valuable one. Those in between only make a restore faster.

use super::disk_budget::DiskPressure;
use super::rules::{BackupCandidate, BackupRemoval, last_per_incarnation, removal};
use super::tiers::{RetentionTierCounts, SECONDS_PER_DAY, tier_members};
use jiff::SignedDuration;

const WINDOW_DAYS: i64 = RetentionTierCounts::DEFAULT.daily as i64;
pub const RECOVERY_WINDOW: SignedDuration =
    SignedDuration::from_secs(WINDOW_DAYS * SECONDS_PER_DAY);
/// The backup at the start of the window, its successor in that role, and today's.
const MIN_BACKUPS_FOR_WINDOW: usize = 3;

/// Returns whether the change log leads from the first backup to the second, and has room to
/// grow to the given length.
pub type BridgeCheck<'c> = &'c dyn Fn(&BackupCandidate, &BackupCandidate, SignedDuration) -> bool;

/// The tiered backups of one origin.
pub struct TieredBackups<'c> {
    /// Oldest first.
    verified: Vec<&'c BackupCandidate>,
    /// Those that only the default settings retain, oldest first.
    optional: Vec<&'c BackupCandidate>,
}

fn day(backup: &BackupCandidate) -> i64 {
    backup.started_at.as_second().div_euclid(SECONDS_PER_DAY)
}

impl<'c> TieredBackups<'c> {
    #[must_use]
    pub fn new(
        candidates: &'c [BackupCandidate],
        origin: &str,
        explicit: RetentionTierCounts,
    ) -> Self {
        let (requested, last) = (
            tier_members(candidates, origin, explicit),
            last_per_incarnation(candidates),
        );
        let is_tiered = |backup: &&BackupCandidate| {
            !backup.held && backup.history_of.as_deref() == Some(origin)
        };
        let mut optional: Vec<_> = candidates.iter().filter(is_tiered).collect();
        optional.sort_by_key(|backup| backup.order());
        let verified = optional
            .iter()
            .copied()
            .filter(|backup| backup.verified)
            .collect();
        optional
            .retain(|backup| !requested.contains(backup.name.as_str()) && !last.contains(backup));
        TieredBackups { verified, optional }
    }

    fn first_of_day(&self, backup: &'c BackupCandidate) -> &'c BackupCandidate {
        let mut all = self.verified.iter().copied();
        all.find(|other| (day(other), other.incarnation) == (day(backup), backup.incarnation))
            .unwrap_or(backup)
    }

    fn is_daily(&self, backup: &'c BackupCandidate) -> bool {
        self.first_of_day(backup) == backup
    }

    /// Returns whether a backup can be promoted, if necessary in exchange for an older one.
    pub fn has_space(&self, pressure: DiskPressure) -> bool {
        pressure < DiskPressure::Full || !self.optional.is_empty()
    }

    /// Selects a backup that the recovery window does not need: one from before it, or else the one
    /// whose removal leaves the most even spacing. Never selects the newest, because the next backup
    /// would be promoted in its place.
    pub fn select_redundant(&self, is_bridged: BridgeCheck<'_>) -> Option<BackupRemoval> {
        let today = day(self.verified.last()?);
        let start = self
            .verified
            .iter()
            .take_while(|backup| today - day(backup) >= WINDOW_DAYS)
            .last()
            .map(|backup| self.first_of_day(backup));
        if let Some((oldest, start)) = self.optional.first().zip(start)
            && oldest.order() < start.order()
        {
            return Some(removal(
                oldest,
                "disk space is limited, and newer backups cover the recovery window".into(),
            ));
        }
        let mut choices = Vec::new();
        for neighbors in self.verified.windows(3) {
            let [previous, backup, next] = neighbors else {
                continue;
            };
            // Hourly backups expire sooner, so a daily one must neither rely on them nor go before them.
            let base = match (self.is_daily(backup), self.is_daily(next)) {
                (false, _) => previous,
                (true, true) => self.first_of_day(previous),
                (true, false) => continue,
            };
            let is_same_history =
                base.incarnation.is_some() && base.incarnation == backup.incarnation;
            // The next one has to take over before the log expires.
            let is_close = (0..=WINDOW_DAYS).contains(&(day(next) - day(base)));
            if self.optional.contains(backup) && is_same_history && is_close {
                choices.push((
                    next.started_at.duration_since(base.started_at),
                    base,
                    *backup,
                ));
            }
        }
        choices.sort_by_key(|(interval, ..)| *interval);
        let (_, base, backup) = choices.into_iter().find(|(interval, base, backup)| {
            is_bridged(base, backup, RECOVERY_WINDOW + *interval)
        })?;
        Some(removal(
            backup,
            format!(
                "disk space is limited, and backup {} and the change log cover its period",
                base.name
            ),
        ))
    }

    /// Selects at most one backup to remove after a run, so that the next run measures the effect.
    /// `has_grown` tells whether this run has added to the tiered backups.
    pub fn select_for_budget(
        &self,
        pressure: DiskPressure,
        has_grown: bool,
        is_bridged: BridgeCheck<'_>,
    ) -> Option<BackupRemoval> {
        // The current hour's backup comes on top of the daily ones, and never displaces one.
        let current_hour = self.verified.last().filter(|newest| !self.is_daily(newest));
        let others = || {
            self.optional
                .iter()
                .filter(|backup| Some(*backup) != current_hour)
        };
        let has_grown =
            has_grown && (current_hour.is_none() || others().any(|backup| !self.is_daily(backup)));
        let has_surplus = others().count() > MIN_BACKUPS_FOR_WINDOW;
        let must_remove = match pressure {
            DiskPressure::None => return None,
            DiskPressure::Low => false,
            DiskPressure::Full => has_grown,
            DiskPressure::Exceeded => has_grown || has_surplus,
        };
        // Space that is given up now may be gone when the window needs it again.
        if !must_remove && !has_surplus {
            return None;
        }
        self.select_redundant(is_bridged).or_else(|| {
            let oldest = others().min_by_key(|backup| (backup.verified, self.is_daily(backup))).filter(|_| must_remove)?;
            Some(removal(oldest, "not enough free disk space, and the change log cannot replace a newer backup; this \
                 shortens the recovery window".into()))
        })
    }
}

/// Returns how long the change log must be to reach the backup at the start of the window, given the
/// ages of the verified tiered backups.
#[must_use]
pub fn log_retention(ages: &[SignedDuration]) -> SignedDuration {
    /// The log has to begin before the backup.
    const MARGIN: SignedDuration = SignedDuration::from_hours(1);
    /// Thinning leaves at most a window between two backups, counted in calendar days.
    const MAX_AGE: SignedDuration =
        SignedDuration::from_secs((2 * WINDOW_DAYS + 2) * SECONDS_PER_DAY);
    let usable = || ages.iter().filter(|age| **age <= MAX_AGE);
    let start = usable()
        .filter(|age| **age >= RECOVERY_WINDOW)
        .min()
        .or(usable().max());
    start.map_or(RECOVERY_WINDOW, |age| RECOVERY_WINDOW.max(*age + MARGIN))
}

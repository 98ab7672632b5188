//! History: backups that stay longer than the newest ones, one an hour and one a day.
//!
//! No backup is made for it, and none is copied: when retention would remove the first backup of an hour or of a day, history takes it
//! over. Its record then says so, and it is of an origin of its own, so that an earlier version of this program leaves it alone.
//!
//! Hours and days are those in UTC at which the backups began. They are counted in the order in which the backups were made, so a clock
//! that was wrong for a while takes the places of as many old hours as it showed, and not of all.
//!
//! History counts across all lives of a cluster, so that it has a limit. The newest backup of each of the last lives stays anyway.

use crate::retention::rules::{Candidate, Policy, Removal, last_of_lives, removal};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

const SECONDS_PER_HOUR: i64 = 3600;
const SECONDS_PER_DAY: i64 = 24 * SECONDS_PER_HOUR;

/// More hours or days are not kept.
pub const MAX_PERIODS: u64 = 100;

/// How much history is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tiers {
    /// The number of the newest hours of which the first backup is kept.
    pub hourly: u64,
    /// The number of the newest days of which the first backup is kept.
    pub daily: u64,
}

impl Tiers {
    /// An hour of each of the newest 24, and a day of the newest 7.
    pub const DEFAULT: Tiers = Tiers {
        hourly: 24,
        daily: 7,
    };

    pub const NONE: Tiers = Tiers {
        hourly: 0,
        daily: 0,
    };
}

/// Whether history is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum History {
    /// What is there stays, and nothing is added.
    #[default]
    Unchanged,
    /// So much of it. What is not set has its default.
    Kept {
        /// The number of hours.
        hourly: Option<u64>,
        /// The number of days.
        daily: Option<u64>,
    },
}

impl History {
    /// Nobody has set anything.
    pub const DEFAULT: History = History::Kept {
        hourly: None,
        daily: None,
    };

    /// What is done with history. `None` if what is there stays and nothing is added.
    ///
    /// The default is what costs little, if the newest backups are kept by their number, and much of the disk is free. Where backups share pages,
    /// these are hours and days. Elsewhere they are only days, and only as many as have room: the change log leads from each day to the next, so
    /// every hour can still be restored.
    #[must_use]
    pub fn rules(self, policy: Policy, cost: Cost, has_space: bool) -> Option<Rules> {
        let History::Kept { hourly, daily } = self else {
            return None;
        };
        let shares_pages = cost == Cost::SharedPages;
        // All backups are kept, and so is all history.
        if policy == Policy::None {
            return None;
        }
        let is_by_number = matches!(policy, Policy::Number(_));
        let usual = if is_by_number {
            Tiers::DEFAULT
        } else {
            Tiers::NONE
        };
        if self == History::DEFAULT {
            let daily = match cost {
                Cost::SharedPages => usual.daily,
                Cost::WholeBackups { fitting } => fitting.min(usual.daily),
            };
            return Some(Rules {
                tiers: Tiers { daily, ..usual },
                added: match (has_space, shares_pages) {
                    (false, _) => Tiers::NONE,
                    (true, true) => usual,
                    (true, false) => Tiers { hourly: 0, daily },
                },
            });
        }
        let usual = if shares_pages { usual } else { Tiers::NONE };
        let tiers = Tiers {
            hourly: hourly.unwrap_or(usual.hourly),
            daily: daily.unwrap_or(usual.daily),
        };
        Some(Rules {
            tiers,
            added: tiers,
        })
    }
}

/// What a backup of the history costs on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    /// Only what has changed.
    SharedPages,
    /// Its whole size. So many have room in the part of the disk that history can use.
    WholeBackups { fitting: u64 },
}

/// What is done with history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// How much is kept.
    pub tiers: Tiers,
    /// How much of it is taken over from the newest backups. What is there can be more: a run that needs its space removes it.
    pub added: Tiers,
}

/// Which backups are kept: the newest ones, and history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keep {
    /// The newest ones.
    pub policy: Policy,
    /// The history beside them.
    pub history: History,
}

impl Keep {
    /// Only the newest ones.
    #[must_use]
    pub fn newest(policy: Policy) -> Self {
        Keep {
            policy,
            history: History::Unchanged,
        }
    }
}

#[must_use]
pub fn history_origin(origin: &str) -> String {
    format!("{origin}-history")
}

/// What retention removes, and what history takes over instead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    /// The backups to remove.
    pub removals: Vec<Removal>,
    /// The names of the backups that become history.
    pub taken_over: Vec<String>,
}

/// Decides what becomes of the backups that retention would remove, and which history is too old.
#[must_use]
pub fn decide(
    candidates: &[Candidate],
    removals: Vec<Removal>,
    origin: &str,
    rules: Rules,
) -> Decision {
    let added = wanted(candidates, origin, rules.added);
    let wanted = wanted(candidates, origin, rules.tiers);
    let mut decision = Decision::default();
    for removal in removals {
        if added.contains(removal.name.as_str()) {
            decision.taken_over.push(removal.name)
        } else {
            decision.removals.push(removal)
        }
    }
    let last = last_of_lives(candidates);
    let history = candidates.iter().filter(|candidate| {
        let is_own = candidate.history_of.as_deref() == Some(origin);
        is_own && !candidate.held && !last.contains(candidate)
    });
    let (young, old): (Vec<_>, Vec<_>) =
        history.partition(|candidate| wanted.contains(candidate.name.as_str()));
    let Tiers { hourly, daily } = rules.tiers;
    let reason = match rules.tiers {
        Tiers::NONE => "hourly and daily retention is disabled".to_string(),
        _ => format!("exceeds the retention limits ({hourly} hourly, {daily} daily)"),
    };
    let old = old.into_iter().map(|old| removal(old, reason.clone()));
    decision.removals.extend(old);
    // Newer ones take the places of those that are still added. The others only become older.
    let is_leaving = |one: &&Candidate| {
        !added.contains(one.name.as_str()) && is_past(one, candidates, rules.tiers)
    };
    let leaving = young.into_iter().filter(is_leaving);
    let oldest = leaving.min_by_key(|candidate| candidate.order());
    let oldest = oldest.map(|oldest| {
        removal(
            oldest,
            "older than the hourly and daily retention period".into(),
        )
    });
    decision.removals.extend(oldest);
    decision
}

/// Whether a backup is from before all hours and days that are kept. Where no history is added, no newer one takes the place of an old one.
fn is_past(old: &Candidate, candidates: &[Candidate], tiers: Tiers) -> bool {
    let (hourly, daily) = (tiers.hourly as i64, tiers.daily as i64);
    let kept_s = (hourly * SECONDS_PER_HOUR).max(daily * SECONDS_PER_DAY);
    let newest = candidates.iter().max_by_key(|candidate| candidate.order());
    newest.is_some_and(|newest| newest.started_at.as_second() - old.started_at.as_second() > kept_s)
}

/// The first backup of each of the newest hours and days. History that the disk has damaged keeps its place, because a later backup may have
/// what it lacks. Until then, a whole one stays beside it.
fn wanted<'c>(candidates: &'c [Candidate], origin: &str, tiers: Tiers) -> BTreeSet<&'c str> {
    let is_own = |candidate: &&Candidate| {
        !candidate.held
            && match &candidate.history_of {
                Some(of) => of == origin,
                None => candidate.origin == origin,
            }
    };
    let own = || candidates.iter().filter(is_own);
    let whole = own().filter(|candidate| candidate.verified);
    let all = own().filter(|candidate| candidate.verified || candidate.history_of.is_some());
    let mut wanted = firsts(whole.collect(), tiers);
    wanted.extend(firsts(all.collect(), tiers));
    wanted
}

/// The first one of each of the newest hours and days, for each life of the cluster in it: the change log leads from the first backup of a life on, and from
/// none of another life. Several restores in one night take no place of earlier days.
fn firsts(mut newest_first: Vec<&Candidate>, tiers: Tiers) -> BTreeSet<&str> {
    newest_first.sort_by(|one, other| other.order().cmp(&one.order()));
    let mut wanted = BTreeSet::new();
    for (seconds, number) in [
        (SECONDS_PER_HOUR, tiers.hourly),
        (SECONDS_PER_DAY, tiers.daily),
    ] {
        let period = |at: Timestamp| at.as_second().div_euclid(seconds);
        let mut periods = BTreeSet::new();
        let mut firsts: BTreeMap<(usize, i64), &str> = BTreeMap::new();
        for candidate in &newest_first {
            // One whose data cannot be read now is probably of the running life.
            let life = candidate.life.unwrap_or_default();
            let own = period(candidate.started_at);
            // The last one that comes here is the first one of its period.
            if periods.contains(&own) || (periods.len() as u64) < number {
                periods.insert(own);
                firsts.insert((life, own), &candidate.name);
            }
        }
        wanted.extend(firsts.into_values());
    }
    wanted
}

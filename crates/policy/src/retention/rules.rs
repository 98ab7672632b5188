//! Retains the newest backups of each origin, and the last backup of each recent incarnation.
//!
//! The last backup of a lost cluster may be all that remains of it, so backups of its replacement
//! must not displace it. [`crate::incarnation`] assigns backups to incarnations.

use etcd_file::origin::RestoreOrigin;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use text::escape::counted;

/// Caps size-based retention, which would keep thousands of backups that share most of their pages.
pub const MAX_BACKUPS_BY_SIZE: u64 = 200;

/// The number of previous incarnations whose last backup is retained.
const PREVIOUS_INCARNATIONS: usize = 2;

/// Every incarnation's last backup is retained this long. A user searching for the right backup may
/// restore several, and each restore starts an incarnation.
const RECENT_INCARNATION_DAYS: u64 = 7;

/// How long a previous incarnation's last backup is retained, also off-site: 13 months.
pub const PREVIOUS_INCARNATION_DAYS: u64 = 396;

/// The number of backups that must agree on an expiry, because a clock can be wrong for a while.
const EXPIRY_WITNESSES: usize = 12;
/// With fewer retained backups than that, this many must have been taken since: one per hour.
const MIN_BACKUPS_BEFORE_EXPIRY: u64 = PREVIOUS_INCARNATION_DAYS * 24;

/// For this long, a just-lost cluster's last backup is protected even when disk space is short.
const JUST_LOST_DAYS: u64 = 1;

/// With the default schedule.
const BACKUPS_PER_DAY: u64 = 288;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetentionLimit {
    /// Keep this many of the newest backups.
    Number(u64),
    /// Keep the newest backups that fit in this many bytes, and at least one.
    SizeBytes(u64),
    /// Keep all.
    None,
}

/// A cluster incarnation, as named in one node's backup metadata.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct RecordedIncarnation {
    pub node: String,
    /// The incarnation's first backup on that node.
    pub first: String,
    /// When that backup started.
    pub since: Timestamp,
}

/// The properties of a backup that retention and restore selection use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BackupCandidate {
    pub name: String,
    pub sequence: u64,
    /// The requester: the name of a `Backup`, or `on-demand`.
    pub origin: String,
    /// The initial origin, if the backup has moved to tiered retention. Only the tiers or a lack of
    /// space can then remove it.
    pub history_of: Option<String>,
    pub started_at: Timestamp,
    /// In hexadecimal.
    pub cluster_id: String,
    /// In hexadecimal.
    pub member_id: String,
    /// The highest revision reached.
    pub revision: i64,
    /// The UID of the Kubernetes cluster, if recorded.
    pub cluster_uid: Option<String>,
    pub recorded_incarnation: Option<RecordedIncarnation>,
    /// The origin record in the metadata.
    pub restore: Option<RestoreOrigin>,
    pub keys: u64,
    /// The Raft index of the last applied entry, if known.
    pub consistent_index: Option<u64>,
    /// The incarnation number from [`crate::incarnation::assign_incarnations`], if known; 0 is the
    /// current one.
    pub incarnation: Option<usize>,
    /// Whether the content was verified.
    pub verified: bool,
    /// A held backup is never removed automatically, and does not count toward retention.
    pub held: bool,
    pub disk_bytes: u64,
}

impl BackupCandidate {
    /// Returns whether nothing was ever written to this etcd. Any incarnation can start that way.
    pub(crate) fn is_empty(&self) -> bool {
        self.revision <= 1
    }

    /// Returns a sort key that is greater for newer backups. Sequence numbers tie once they
    /// saturate; the name then decides, because a new backup always gets a later one.
    pub fn order(&self) -> (u64, &str) {
        (self.sequence, &self.name)
    }
}

/// Returns the newest verified, non-empty backup of the current and the retained previous
/// incarnations. An incarnation without one keeps its newest corrupt backup, which is usually
/// mostly restorable. Corrupt backups and those of unknown incarnation displace no others, and held
/// ones are ignored. [`crate::incarnation`] limits the number of incarnations.
pub(crate) fn last_per_incarnation(candidates: &[BackupCandidate]) -> Vec<&BackupCandidate> {
    let is_counted = |backup: &&BackupCandidate| !backup.held && !backup.is_empty();
    let mut last: BTreeMap<usize, &BackupCandidate> = BTreeMap::new();
    let mut unknown = Vec::new();
    for candidate in candidates.iter().filter(is_counted) {
        let Some(incarnation) = candidate.incarnation else {
            unknown.push(candidate);
            continue;
        };
        let known = last.entry(incarnation).or_insert(candidate);
        if (candidate.verified, candidate.order()) > (known.verified, known.order()) {
            *known = candidate;
        }
    }
    let newest = candidates.iter().max_by_key(|backup| backup.order());
    let has_just_ended = |backup: &BackupCandidate| {
        newest.is_some_and(|newest| ended_within_days(backup, newest, RECENT_INCARNATION_DAYS))
    };
    let (verified, damaged): (Vec<_>, Vec<_>) =
        last.into_values().partition(|backup| backup.verified);
    // Also keep the one with the most keys: each attempt to rebuild a cluster starts an
    // incarnation.
    let previous = verified.iter().skip(1);
    let largest = previous
        .max_by_key(|backup| (backup.keys, backup.order()))
        .copied();
    let is_retained = |rank: usize, backup: &BackupCandidate| {
        let is_kept = rank <= PREVIOUS_INCARNATIONS || Some(backup) == largest;
        rank == 0 || is_kept && !is_incarnation_expired(backup, candidates)
    };
    let verified = verified.into_iter().enumerate();
    let verified =
        verified.filter(|(rank, backup)| is_retained(*rank, backup) || has_just_ended(backup));
    let verified = verified.map(|(_, backup)| backup);
    // Cap the corrupt backups, because a bad disk can produce many.
    let (unknown, unknown_damaged): (Vec<_>, Vec<_>) =
        unknown.into_iter().partition(|backup| backup.verified);
    let mut damaged = [damaged, unknown_damaged].concat();
    damaged.sort_by_key(|backup| Reverse(backup.order()));
    damaged.truncate(PREVIOUS_INCARNATIONS);
    verified.chain(damaged).chain(unknown).collect()
}

fn newest_verified(candidates: &[BackupCandidate]) -> Option<&BackupCandidate> {
    let verified = candidates.iter().filter(|backup| backup.verified);
    verified.max_by_key(|backup| backup.order())
}

/// Returns the second-to-last backup of each retained previous incarnation. The last one can become
/// corrupt, and cannot be taken again.
fn spare_backups<'c>(
    candidates: &'c [BackupCandidate],
    last: &[&'c BackupCandidate],
) -> Vec<&'c BackupCandidate> {
    let current = newest_verified(candidates).map(|backup| backup.incarnation);
    let previous = last
        .iter()
        .filter(|backup| Some(backup.incarnation) != current);
    let before = previous.filter_map(|last| {
        let siblings = candidates.iter().filter(|backup| {
            backup.incarnation.is_some()
                && backup.incarnation == last.incarnation
                && backup.verified
                && !backup.is_empty()
        });
        let before = siblings.filter(|backup| backup.order() < last.order());
        before.max_by_key(|backup| backup.order())
    });
    before.collect()
}

/// Returns the names of the last verified backups of the retained previous incarnations, newest
/// first, regardless of holds.
#[must_use]
pub fn last_of_previous_incarnations(candidates: &[BackupCandidate]) -> Vec<String> {
    let mut all = candidates.to_vec();
    for backup in &mut all {
        backup.held = false;
    }
    let Some(current) = newest_verified(&all) else {
        return Vec::new();
    };
    // An empty etcd shares the incarnation of the data that preceded it.
    let is_previous = |backup: &&BackupCandidate| {
        backup.incarnation.is_some()
            && (current.is_empty() || backup.incarnation != current.incarnation)
    };
    let mut last = last_per_incarnation(&all);
    last.retain(|backup| backup.verified && is_previous(backup));
    last.sort_by_key(|backup| Reverse(backup.order()));
    last.into_iter().map(|backup| backup.name.clone()).collect()
}

/// Returns whether an incarnation ended more than 13 months ago. The start of the next one also
/// counts as its end, in case the clock was wrong at its last backup.
fn is_incarnation_expired(last: &BackupCandidate, candidates: &[BackupCandidate]) -> bool {
    let mut later: Vec<_> = candidates.iter().collect();
    later.retain(|backup| backup.order() > last.order() && backup.incarnation != last.incarnation);
    later.sort_by_key(|backup| Reverse(backup.order()));
    let next = later.last().map(|next| match &next.recorded_incarnation {
        Some(incarnation) => incarnation.since,
        None => next.started_at,
    });
    let ended_at = next.map_or(last.started_at, |next| next.max(last.started_at));
    let newest = later.first().copied();
    // Held and tiered backups, and those of other origins, can be arbitrarily old.
    let is_regular = |backup: &&BackupCandidate| {
        !backup.held
            && backup.history_of.is_none()
            && newest.is_some_and(|newest| {
                (backup.incarnation, &backup.origin) == (newest.incarnation, &newest.origin)
            })
    };
    later.retain(is_regular);
    let taken_since = newest.map_or(0, |newest| newest.sequence.saturating_sub(last.sequence));
    let mut witnesses = later.iter().take(EXPIRY_WITNESSES);
    let is_old = |backup: &&BackupCandidate| {
        backup.started_at.duration_since(ended_at).as_hours()
            > PREVIOUS_INCARNATION_DAYS as i64 * 24
    };
    (later.len() >= EXPIRY_WITNESSES || taken_since >= MIN_BACKUPS_BEFORE_EXPIRY)
        && witnesses.all(is_old)
}

/// Returns whether an incarnation ended within `days` before the newest backup.
///
/// The number of backups since then counts too, because a cluster can be rebuilt long after its
/// last backup, the first backups after that are soon removed, and clocks can be wrong. A less
/// frequent schedule than the default therefore extends the period.
fn ended_within_days(last: &BackupCandidate, newest: &BackupCandidate, days: u64) -> bool {
    let age = newest.started_at.duration_since(last.started_at).abs();
    age.as_hours().unsigned_abs() < days * 24
        || newest.sequence.saturating_sub(last.sequence) < days * BACKUPS_PER_DAY
}

/// A backup to remove, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupRemoval {
    pub name: String,
    /// Worded for display.
    pub reason: String,
    /// The disk space that the removal frees.
    pub disk_bytes: u64,
    /// Whether the backup was under tiered retention.
    pub is_history: bool,
}

/// Returns the backups of `origin`, or of all origins, that `policy` removes, oldest first.
///
/// Only verified backups count. The newest one of each origin and of each recent incarnation is
/// never removed. An unverified backup is removed once all retained backups are newer.
///
/// `used_by` returns the combined disk usage of backups, which may share space. It is called with
/// an origin's newest backup, then the two newest, and so on.
#[must_use]
pub fn select_removals(
    candidates: &[BackupCandidate],
    policy: RetentionLimit,
    origin: Option<&str>,
    mut used_by: impl FnMut(&[&str]) -> u64,
) -> Vec<BackupRemoval> {
    let mut origins: BTreeMap<&str, Vec<&BackupCandidate>> = BTreeMap::new();
    for candidate in candidates {
        let is_counted = !candidate.held && candidate.history_of.is_none();
        if is_counted && origin.is_none_or(|origin| origin == candidate.origin) {
            origins
                .entry(&candidate.origin)
                .or_default()
                .push(candidate);
        }
    }
    let mut last = last_per_incarnation(candidates);
    last.extend(spare_backups(candidates, &last));
    let mut removed = Vec::new();
    for mut newest_first in origins.into_values() {
        newest_first.sort_by_key(|backup| Reverse(backup.order()));
        let mut kept: Vec<&str> = Vec::new();
        let mut full = false;
        for candidate in newest_first {
            if candidate.verified && !full {
                let number_kept = kept.len() as u64;
                kept.push(&candidate.name);
                full = number_kept > 0
                    && match policy {
                        RetentionLimit::Number(number) => number_kept >= number,
                        RetentionLimit::SizeBytes(limit) => {
                            number_kept >= MAX_BACKUPS_BY_SIZE || used_by(&kept) > limit
                        }
                        RetentionLimit::None => false,
                    };
                if !full {
                    continue;
                }
                kept.pop();
            }
            if !full || last.contains(&candidate) {
                continue;
            }
            let kept = counted(kept.len(), "newer backup");
            let reason = match policy {
                RetentionLimit::Number(_) => {
                    format!("exceeds the retention count ({kept} retained)")
                }
                RetentionLimit::SizeBytes(limit) => {
                    format!("exceeds the size limit of {limit} bytes ({kept} retained)")
                }
                RetentionLimit::None => continue,
            };
            removed.push((candidate.order(), removal(candidate, reason)));
        }
    }
    removed.sort_by_key(|(order, _)| *order);
    removed.into_iter().map(|(_, removal)| removal).collect()
}

/// Returns all backups of the previous cluster that `name` belongs to, except held ones.
pub fn select_to_forget(
    candidates: &[BackupCandidate],
    name: &str,
) -> Result<Vec<BackupRemoval>, ForgetClusterError> {
    let named = candidates.iter().find(|backup| backup.name == name);
    let named = named.ok_or(ForgetClusterError::Unknown)?;
    let incarnation = named.incarnation.ok_or(ForgetClusterError::Unreadable)?;
    let current = newest_verified(candidates).and_then(|backup| backup.incarnation);
    if current.is_none_or(|current| current == incarnation) {
        return Err(ForgetClusterError::Running);
    }
    if named.held {
        return Err(ForgetClusterError::Held);
    }
    let siblings = candidates
        .iter()
        .filter(|backup| backup.incarnation == Some(incarnation) && !backup.held);
    let reason = || "belongs to the previous cluster selected with --forget".to_string();
    Ok(siblings.map(|backup| removal(backup, reason())).collect())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ForgetClusterError {
    #[error(
        "backup not found; --forget expects a backup taken before etcd was reset or restored. Run \
         `etcd-lifeboat list` to find one"
    )]
    Unknown,
    #[error(
        "cannot use --forget on a backup of the current cluster. The flag only removes backups \
         taken before etcd was reset or restored"
    )]
    Running,
    #[error("this backup is on hold; release it first with `etcd-lifeboat hold --release NAME`")]
    Held,
    #[error(
        "this backup is unreadable, so --forget cannot tell which cluster it belongs to. If you \
         no longer need it, delete its directory manually"
    )]
    Unreadable,
}

pub(crate) fn removal(candidate: &BackupCandidate, reason: String) -> BackupRemoval {
    BackupRemoval {
        name: candidate.name.clone(),
        reason,
        is_history: candidate.history_of.is_some(),
        disk_bytes: candidate.disk_bytes,
    }
}

/// Selects just enough backups to free `shortage_bytes`: unverified ones first, then tiered ones,
/// then the oldest, and finally the last backups of previous incarnations.
///
/// Never selects a held backup or the current incarnation's newest non-empty one, and keeps the two
/// newest if possible. `freed_by` returns the space freed by removing backups together, since they
/// may share space. If not enough can be freed, the error is the most that could be.
pub fn removals_for_space(
    candidates: &[BackupCandidate],
    shortage_bytes: u64,
    freed_by: impl Fn(&[&str]) -> u64,
) -> Result<Vec<BackupRemoval>, u64> {
    let last = last_per_incarnation(candidates);
    let spare = spare_backups(candidates, &last);
    let mut removable: Vec<_> = candidates.iter().filter(|backup| !backup.held).collect();
    removable.sort_by_key(|candidate| {
        let is_history = candidate.history_of.is_some();
        let is_spare = spare.contains(candidate);
        (
            last.contains(candidate),
            is_spare,
            candidate.verified,
            !is_history,
            candidate.order(),
        )
    });
    let current = newest_verified(candidates).map(|backup| backup.incarnation);
    let mut lost = last.clone();
    lost.retain(|backup| Some(backup.incarnation) != current);
    let mut max_bytes = 0;
    for protected in protected_sets(candidates, &last) {
        let mut removable = removable.clone();
        removable.retain(|backup| !protected.contains(backup));
        match take_until_freed(&removable, shortage_bytes, &freed_by, &lost) {
            Ok(removals) => return Ok(removals),
            Err(freed_bytes) => max_bytes = freed_bytes,
        }
    }
    Err(max_bytes)
}

/// Returns alternative sets of backups to protect when space is short, best first. The fallbacks
/// apply when lost clusters' backups leave no space for a new one: the current cluster then keeps a
/// single verified backup, and as a last resort the lost clusters keep none.
fn protected_sets<'c>(
    candidates: &'c [BackupCandidate],
    last: &[&'c BackupCandidate],
) -> Vec<Vec<&'c BackupCandidate>> {
    const USUALLY_KEPT: usize = 2;
    let verified = candidates
        .iter()
        .filter(|backup| backup.verified && !backup.held);
    let Some(newest) = verified.clone().max_by_key(|backup| backup.order()) else {
        // The newest corrupt backup may be all that remains.
        let newest = candidates.iter().max_by_key(|candidate| candidate.order());
        return vec![newest.into_iter().collect()];
    };
    let mut current: Vec<_> = verified
        .filter(|backup| backup.incarnation == newest.incarnation)
        .collect();
    current.sort_by_key(|backup| Reverse(backup.order()));
    current.truncate(USUALLY_KEPT);
    let is_previous = |backup: &&BackupCandidate| backup.incarnation != newest.incarnation;
    let previous = last.iter().copied().filter(is_previous);
    let has_just_ended =
        |backup: &&BackupCandidate| ended_within_days(backup, newest, JUST_LOST_DAYS);
    let mut just_lost: Vec<_> = previous.filter(has_just_ended).collect();
    just_lost.sort_by_key(|backup| Reverse(backup.order()));
    // While the current etcd is empty, this is the data that preceded it.
    let with_data = last.first().copied().unwrap_or(newest);
    let mut choices = vec![[&current[..], &just_lost, &[with_data]].concat()];
    if just_lost.is_empty() && current.contains(&with_data) {
        return choices;
    }
    loop {
        choices.push([&just_lost[..], &[with_data]].concat());
        if just_lost.pop().is_none() {
            break;
        }
    }
    choices
}

/// Returns the shortest prefix of `removable` that frees enough, or else the total that it frees.
fn take_until_freed(
    removable: &[&BackupCandidate],
    shortage_bytes: u64,
    freed_by: &impl Fn(&[&str]) -> u64,
    lost: &[&BackupCandidate],
) -> Result<Vec<BackupRemoval>, u64> {
    let names: Vec<_> = removable
        .iter()
        .map(|backup| backup.name.as_str())
        .collect();
    let max_bytes = freed_by(&names);
    if max_bytes < shortage_bytes {
        return Err(max_bytes);
    }
    let mut freed_bytes = 0u64;
    let mut removed = Vec::new();
    for (candidate, number) in removable.iter().zip(1..) {
        if freed_bytes >= shortage_bytes {
            break;
        }
        let total_bytes = freed_by(names.get(..number).unwrap_or(&names));
        let reason = if lost.contains(candidate) {
            "not enough free disk space (this was the last backup taken before etcd was reset \
             or restored)"
        } else {
            "not enough free disk space"
        };
        removed.push(BackupRemoval {
            disk_bytes: total_bytes.saturating_sub(freed_bytes),
            ..removal(candidate, reason.into())
        });
        freed_bytes = total_bytes;
    }
    Ok(removed)
}

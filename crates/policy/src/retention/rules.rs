//! Which backups are kept: the newest ones of each origin, and the last one of each of the last lives of the cluster.
//!
//! After a cluster was lost, its newest backup may be all that is left of it, whatever runs in its place. So it stays when newer ones take the places
//! of all others. [`crate::incarnation`] says which life a backup is of.

use jiff::Timestamp;
use std::collections::BTreeMap;
use text::escape::counted;

/// With a limit of the size, not more than this many are kept: where they share nearly everything, there would be thousands.
pub const MAX_BY_SIZE: u64 = 200;

/// The lives before the running one whose newest backup stays.
const FORMER_LIVES: usize = 2;

/// So long after its end, the newest backup of any life stays. Those who look for the right backup can restore several, and each begins a life.
const DAYS_OF_ALL: u64 = 7;

/// So long after its end, the newest backup of a former life stays in any case, also off the node: 13 months.
pub const DAYS_OF_FORMER: u64 = 396;

/// So many backups must say that it is so long ago. A clock can be wrong for a while.
const WITNESSES: usize = 12;
/// Where fewer are kept, at least so many must have been made since: one an hour.
const MADE_SINCE: u64 = DAYS_OF_FORMER * 24;

/// So long after its end, the last backup of a life does not make space for others. Those who have just lost their cluster need it most.
const DAYS_NEEDED_MOST: u64 = 1;

/// The backups of a day, by the default schedule.
const BACKUPS_A_DAY: u64 = 288;

/// How many backups are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Keep this many of the newest backups.
    Number(u64),
    /// Keep the newest backups that fit in this many bytes of the disk, and always the newest one.
    SizeBytes(u64),
    /// Keep all.
    None,
}

/// A life of a cluster, as the records of one node name it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordedIncarnation {
    pub node: String,
    /// The first backup of it there.
    pub first: String,
    /// When that one was started.
    pub since: Timestamp,
}

/// What retention knows about a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Its name in the repository.
    pub name: String,
    /// Its position in the order of backups.
    pub sequence: u64,
    /// Who requested it: the name of a `Backup`, or `on-demand`.
    pub origin: String,
    /// The origin whose history it is, if it is kept as that. Then only history decides how long it stays, and a lack of space.
    pub history_of: Option<String>,
    /// When it was started.
    pub started_at: Timestamp,
    /// The id of its cluster, as hex digits.
    pub cluster_id: String,
    /// The id of its member, as hex digits.
    pub member_id: String,
    /// The newest revision that it shows.
    pub revision: i64,
    /// The uid of its cluster of Kubernetes, if the record has it.
    pub cluster_uid: Option<String>,
    /// The life of the cluster, as its record names it.
    pub recorded_life: Option<RecordedIncarnation>,
    /// The number of its keys.
    pub keys: u64,
    /// The raft index of the last entry in it, if it is known.
    pub consistent_index: Option<u64>,
    /// The life of the cluster that it is of, as [`crate::incarnation::set_lives`] counts them: 0 is the running one. `None` if it is unknown.
    pub life: Option<usize>,
    /// Whether its content was proven.
    pub verified: bool,
    /// Whether the backup is held: then it is never removed automatically, and it does not count for retention.
    pub held: bool,
    /// Its size on the disk, in bytes.
    pub disk_bytes: u64,
}

impl Candidate {
    /// Whether nothing was ever written to this etcd. Each life of a cluster can begin like this.
    pub(crate) fn is_empty(&self) -> bool {
        self.revision <= 1
    }

    /// A greater value is newer. Two backups can have the same sequence, if a record has the largest possible one. Then
    /// the names decide: a new backup gets a later name than all before.
    #[must_use]
    pub fn order(&self) -> (u64, &str) {
        (self.sequence, &self.name)
    }
}

/// The newest proven backup with data of the running life, and of the lives before it. Where a life has no proven one, its newest damaged one: most of it can
/// usually be restored. These and those of an unknown life take no place of others. Held ones stay anyway. [`crate::incarnation`] limits how many lives there are.
pub(crate) fn last_of_lives(candidates: &[Candidate]) -> Vec<&Candidate> {
    let counts = |one: &&Candidate| !one.held && !one.is_empty();
    let mut last: BTreeMap<usize, &Candidate> = BTreeMap::new();
    let mut unknown = Vec::new();
    for candidate in candidates.iter().filter(counts) {
        let Some(life) = candidate.life else {
            unknown.push(candidate);
            continue;
        };
        let known = last.entry(life).or_insert(candidate);
        if (candidate.verified, candidate.order()) > (known.verified, known.order()) {
            *known = candidate;
        }
    }
    let newest = candidates.iter().max_by_key(|one| one.order());
    let has_just_ended =
        |one: &Candidate| newest.is_some_and(|newest| has_just_ended(one, newest, DAYS_OF_ALL));
    let (proven, damaged): (Vec<_>, Vec<_>) = last.into_values().partition(|one| one.verified);
    // Those who try to build a cluster again may need several attempts, and each begins a life.
    let former = proven.iter().skip(1);
    let most = former.max_by_key(|one| (one.keys, one.order())).copied();
    let stays = |place: usize, one: &Candidate| {
        let is_kept = place <= FORMER_LIVES || Some(one) == most;
        place == 0 || is_kept && !is_long_ago(one, candidates)
    };
    let proven = proven.into_iter().enumerate();
    let proven = proven.filter(|(place, one)| stays(*place, one) || has_just_ended(one));
    let proven = proven.map(|(_, one)| one);
    // A bad disk can damage many.
    let (unknown, unknown_damaged): (Vec<_>, Vec<_>) =
        unknown.into_iter().partition(|one| one.verified);
    let mut damaged = [damaged, unknown_damaged].concat();
    damaged.sort_by(|one, other| other.order().cmp(&one.order()));
    damaged.truncate(FORMER_LIVES);
    proven.chain(damaged).chain(unknown).collect()
}

/// Of each former life that keeps a backup, the one before that. A disk can damage the last one, and nobody makes another.
fn spare<'c>(candidates: &'c [Candidate], last: &[&'c Candidate]) -> Vec<&'c Candidate> {
    let newest = candidates.iter().filter(|one| one.verified);
    let running = newest.max_by_key(|one| one.order()).map(|one| one.life);
    let former = last.iter().filter(|one| Some(one.life) != running);
    let before = former.filter_map(|last| {
        let of_life = candidates.iter().filter(|one| {
            one.life.is_some() && one.life == last.life && one.verified && !one.is_empty()
        });
        let before = of_life.filter(|one| one.order() < last.order());
        before.max_by_key(|one| one.order())
    });
    before.collect()
}

/// The names of the last proven backups of the former lives that stay on the node, newest first. Here, it does not matter whether a person holds them.
#[must_use]
pub fn last_of_former_lives(candidates: &[Candidate]) -> Vec<String> {
    let mut all = candidates.to_vec();
    for one in &mut all {
        one.held = false;
    }
    let proven = all.iter().filter(|one| one.verified);
    let Some(running) = proven.max_by_key(|one| one.order()) else {
        return Vec::new();
    };
    // What was there before an empty etcd counts as its life.
    let is_former =
        |one: &&Candidate| one.life.is_some() && (running.is_empty() || one.life != running.life);
    let mut last = last_of_lives(&all);
    last.retain(|one| one.verified && is_former(one));
    last.sort_by(|one, other| other.order().cmp(&one.order()));
    last.into_iter().map(|one| one.name.clone()).collect()
}

/// Whether a life ended more than 13 months ago. It ended at the latest when the next one began, whatever the clock was at its last backup.
fn is_long_ago(last: &Candidate, candidates: &[Candidate]) -> bool {
    let later = candidates.iter().filter(|one| one.order() > last.order());
    let mut later: Vec<_> = later.filter(|one| one.life != last.life).collect();
    later.sort_by(|one, other| other.order().cmp(&one.order()));
    let next = later.last().map(|next| match &next.recorded_life {
        Some(life) => life.since,
        None => next.started_at,
    });
    let ended = next.map_or(last.started_at, |next| next.max(last.started_at));
    let newest = later.first().copied();
    // Others can be from any time.
    let is_usual = |one: &&Candidate| {
        !one.held
            && one.history_of.is_none()
            && newest.is_some_and(|newest| (one.life, &one.origin) == (newest.life, &newest.origin))
    };
    later.retain(is_usual);
    let made = newest.map_or(0, |newest| newest.sequence.saturating_sub(last.sequence));
    let mut witnesses = later.iter().take(WITNESSES);
    let is_old = |one: &&Candidate| {
        one.started_at.duration_since(ended).as_hours() > DAYS_OF_FORMER as i64 * 24
    };
    (later.len() >= WITNESSES || made >= MADE_SINCE) && witnesses.all(is_old)
}

/// Whether a life has ended within the last days. The newest backup shows the present.
///
/// A cluster can be rebuilt long after its last backup, the first backups after that are soon removed, and a clock can be wrong. So the number of backups
/// since then counts, too. With a schedule that is less frequent than the default, it is a longer time.
fn has_just_ended(last: &Candidate, newest: &Candidate, days: u64) -> bool {
    let age = newest.started_at.duration_since(last.started_at).abs();
    age.as_hours().unsigned_abs() < days * 24
        || newest.sequence.saturating_sub(last.sequence) < days * BACKUPS_A_DAY
}

/// A backup to remove, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// Name of the backup in the repository.
    pub name: String,
    /// Why it is removed, as a text for people.
    pub reason: String,
    /// The disk space that its removal frees, in bytes.
    pub disk_bytes: u64,
    /// Whether it was kept as history.
    pub is_history: bool,
}

/// The backups of `origin`, or of all origins, that a policy removes, oldest first.
///
/// Only verified backups count. The newest verified backup of an origin is never removed, and neither is that of one of the last lives of the cluster. A
/// backup that is not verified is removed if all kept backups are newer. `used_by` returns the disk space that these backups use together: they can share
/// it. It is asked for the newest one of an origin, then for the two newest, and so on.
#[must_use]
pub fn removals(
    candidates: &[Candidate],
    policy: Policy,
    origin: Option<&str>,
    mut used_by: impl FnMut(&[&str]) -> u64,
) -> Vec<Removal> {
    let mut origins: BTreeMap<&str, Vec<&Candidate>> = BTreeMap::new();
    for candidate in candidates {
        let is_counted = !candidate.held && candidate.history_of.is_none();
        if is_counted && origin.is_none_or(|origin| origin == candidate.origin) {
            origins
                .entry(&candidate.origin)
                .or_default()
                .push(candidate);
        }
    }
    let mut last = last_of_lives(candidates);
    last.extend(spare(candidates, &last));
    let mut removed: Vec<(&Candidate, Removal)> = Vec::new();
    for mut newest_first in origins.into_values() {
        newest_first.sort_by(|one, other| other.order().cmp(&one.order()));
        let mut kept: Vec<&str> = Vec::new();
        let mut full = false;
        for candidate in newest_first {
            if candidate.verified && !full {
                let number_kept = kept.len() as u64;
                kept.push(&candidate.name);
                full = number_kept > 0
                    && match policy {
                        Policy::Number(number) => number_kept >= number,
                        Policy::SizeBytes(limit) => {
                            number_kept >= MAX_BY_SIZE || used_by(&kept) > limit
                        }
                        Policy::None => false,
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
                Policy::Number(_) => format!("exceeds the retention count ({kept} retained)"),
                Policy::SizeBytes(limit) => {
                    format!("exceeds the size limit of {limit} bytes ({kept} retained)")
                }
                Policy::None => continue,
            };
            removed.push((candidate, removal(candidate, reason)));
        }
    }
    removed.sort_by(|(one, _), (other, _)| one.order().cmp(&other.order()));
    removed.into_iter().map(|(_, removal)| removal).collect()
}

/// All backups of the former cluster that one of them names, except held ones.
///
/// # Errors
/// Why nothing is forgotten.
pub fn forgotten(candidates: &[Candidate], name: &str) -> Result<Vec<Removal>, NotForgotten> {
    let named = candidates.iter().find(|one| one.name == name);
    let named = named.ok_or(NotForgotten::Unknown)?;
    let life = named.life.ok_or(NotForgotten::Unreadable)?;
    let newest = candidates.iter().filter(|one| one.verified);
    let running = newest
        .max_by_key(|one| one.order())
        .and_then(|one| one.life);
    if running.is_none_or(|running| running == life) {
        return Err(NotForgotten::Running);
    }
    if named.held {
        return Err(NotForgotten::Held);
    }
    let of_life = candidates
        .iter()
        .filter(|one| one.life == Some(life) && !one.held);
    let reason = || "belongs to the previous cluster selected with --forget".to_string();
    Ok(of_life.map(|one| removal(one, reason())).collect())
}

/// Why no former cluster is forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotForgotten {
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
        "this backup is unreadable, so --forget cannot tell which cluster it belongs to; if you \
         no longer need it, delete its directory manually"
    )]
    Unreadable,
}

pub(crate) fn removal(candidate: &Candidate, reason: String) -> Removal {
    Removal {
        name: candidate.name.clone(),
        reason,
        is_history: candidate.history_of.is_some(),
        disk_bytes: candidate.disk_bytes,
    }
}

/// The backups to remove to free `shortage_bytes`, and not more than necessary: unverified ones first, then history, then the oldest ones, and at last those that are the newest
/// of a former life of the cluster. Never removes a held backup, the newest one with data of the running life, or the two newest ones if that helps. `freed_by` returns
/// what removing these backups together frees: backups can share space.
///
/// # Errors
/// All that can be removed would not free enough. Returns how many bytes they would free together.
pub fn removals_for_space(
    candidates: &[Candidate],
    shortage_bytes: u64,
    freed_by: impl Fn(&[&str]) -> u64,
) -> Result<Vec<Removal>, u64> {
    let last = last_of_lives(candidates);
    let spare = spare(candidates, &last);
    let mut removable: Vec<_> = candidates.iter().filter(|one| !one.held).collect();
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
    let newest = candidates.iter().filter(|one| one.verified);
    let running = newest.max_by_key(|one| one.order()).map(|one| one.life);
    let lost = last.iter().filter(|one| Some(one.life) != running);
    let lost: Vec<_> = lost.copied().collect();
    let mut most_bytes = 0;
    for protected in protected(candidates, &last) {
        let removable = removable.iter().filter(|one| !protected.contains(one));
        let removable: Vec<_> = removable.copied().collect();
        match first_that_free(&removable, shortage_bytes, &freed_by, &lost) {
            Ok(removals) => return Ok(removals),
            Err(freed_bytes) => most_bytes = freed_bytes,
        }
    }
    Err(most_bytes)
}

/// What stays although space is short: the best choice first. The others are for a disk on which the last backups of lost clusters leave no space for a new
/// one: the running cluster then has one proven backup until the new one is made, and at last, the lost clusters have none.
fn protected<'c>(candidates: &'c [Candidate], last: &[&'c Candidate]) -> Vec<Vec<&'c Candidate>> {
    const USUALLY_KEPT: usize = 2;
    let proven = candidates.iter().filter(|one| one.verified && !one.held);
    let Some(newest) = proven.clone().max_by_key(|one| one.order()) else {
        // The newest damaged one may be all that is left.
        let newest = candidates.iter().max_by_key(|candidate| candidate.order());
        return vec![newest.into_iter().collect()];
    };
    let mut running: Vec<_> = proven.filter(|one| one.life == newest.life).collect();
    running.sort_by(|one, other| other.order().cmp(&one.order()));
    running.truncate(USUALLY_KEPT);
    let is_former = |one: &&Candidate| one.life != newest.life;
    let former = last.iter().copied().filter(is_former);
    let has_just_ended = |one: &&Candidate| has_just_ended(one, newest, DAYS_NEEDED_MOST);
    let mut just_lost: Vec<_> = former.filter(has_just_ended).collect();
    just_lost.sort_by(|one, other| other.order().cmp(&one.order()));
    // While the running etcd is empty, this is what was there before.
    let with_data = last.first().copied().unwrap_or(newest);
    let mut choices = vec![[&running[..], &just_lost, &[with_data]].concat()];
    if just_lost.is_empty() && running.contains(&with_data) {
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

/// As many of them as are necessary, in this order. If all of them do not free enough, the error is how much they free.
fn first_that_free(
    removable: &[&Candidate],
    shortage_bytes: u64,
    freed_by: &impl Fn(&[&str]) -> u64,
    lost: &[&Candidate],
) -> Result<Vec<Removal>, u64> {
    let names: Vec<_> = removable.iter().map(|one| one.name.as_str()).collect();
    let most_bytes = freed_by(&names);
    if most_bytes < shortage_bytes {
        return Err(most_bytes);
    }
    let mut freed_bytes = 0u64;
    let mut removed = Vec::new();
    for (candidate, number) in removable.iter().zip(1..) {
        if freed_bytes >= shortage_bytes {
            break;
        }
        let together_bytes = freed_by(names.get(..number).unwrap_or(&names));
        let reason = match lost.contains(candidate) {
            true => {
                "not enough free disk space (this was the last backup taken before etcd was reset \
                 or restored)"
            }
            false => "not enough free disk space",
        };
        removed.push(Removal {
            disk_bytes: together_bytes.saturating_sub(freed_bytes),
            ..removal(candidate, reason.into())
        });
        freed_bytes = together_bytes;
    }
    Ok(removed)
}

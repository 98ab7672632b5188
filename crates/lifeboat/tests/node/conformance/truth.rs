//! Records what etcd really contained over time, and what the backup server claimed to cover.

use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;

pub(super) const PLAIN_KEYS: &str = "/app/";
pub(super) const CONFIG_MAPS: &str = "/registry/configmaps/shop/";
/// Some seeds exclude this prefix from the change log.
pub(super) const SECRETS: &str = "/registry/secrets/";
/// Large values that fill the quota. They sort after all other keys.
pub(super) const BALLAST: &str = "/~ballast/";
/// The name of a plain key and of a ConfigMap that change in most revisions.
pub(super) const COUNTER: &str = "counter";
pub(super) const SECOND: SignedDuration = SignedDuration::from_secs(1);

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Entry {
    pub value: String,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Auth {
    pub is_enabled: bool,
    pub users: Vec<String>,
    pub roles: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Data {
    pub revision: i64,
    pub keys: BTreeMap<String, Entry>,
    /// The granted TTL of each lease.
    pub leases: BTreeMap<i64, i64>,
    pub auth: Auth,
}

/// The contents of etcd after one operation.
#[derive(Clone, Default)]
pub(super) struct State {
    /// The position in [`Truth::states`].
    pub index: usize,
    pub data: Data,
    pub compacted: i64,
    /// When the operation was sent and when it had finished.
    pub began: Timestamp,
    pub ended: Timestamp,
    pub history: usize,
    /// States in the same span have neither a reset nor a gap between them.
    pub span: usize,
    /// Identifies the uninterrupted watch that received the operation, if any.
    pub watch: Option<usize>,
    /// When the local recovery point metric was seen to have passed the operation.
    pub logged_at: Option<Timestamp>,
    /// Whether the off-site metric has passed it.
    pub is_uploaded: bool,
}

#[derive(Default)]
pub(super) struct History {
    /// The state that was restored.
    pub parent: Option<usize>,
    /// Whether etcd was reset without etcd-lifeboat, which cannot know if that was intended.
    pub is_foreign: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Period {
    BeforeFirstBackup,
    Watched,
    /// Watched, and after the last change that this server process saw.
    Idle,
    /// Watched, while the destination was unavailable.
    Outage,
    /// The server was down, and read the changes later.
    Unwatched,
    /// The server was down, and never read the changes.
    Gap,
}

/// A second in which nothing changed, so that exactly one state is right for it.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    pub time: Timestamp,
    pub state: usize,
    pub period: Period,
    pub watch: Option<usize>,
}

/// A backup, a snapshot file or a download.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub path: PathBuf,
    pub finished_at: Timestamp,
    /// The snapshot holds one of these states, which all have the same revision.
    pub states: RangeInclusive<usize>,
    /// The last state in the changes that were downloaded with it.
    pub changes_until: Option<usize>,
}

#[derive(Default)]
pub(super) struct Truth {
    pub states: Vec<State>,
    pub histories: Vec<History>,
    pub marks: Vec<Mark>,
    pub files: Vec<Snapshot>,
    pub downloads: Vec<Snapshot>,
    /// The name of each ConfigMap that was deleted once, and the last state that has it.
    pub deletions: Vec<(String, usize)>,
    pub excludes_secrets: bool,
    events: Vec<String>,
}

impl Truth {
    pub(super) fn current(&self) -> &State {
        self.states.last().unwrap()
    }

    pub(super) fn select(&self, is_wanted: impl Fn(&State) -> bool) -> Vec<&State> {
        self.states.iter().filter(|one| is_wanted(one)).collect()
    }

    pub(super) fn state_of(&self, snapshot: &Snapshot) -> &State {
        &self.states[*snapshot.states.end()]
    }

    /// Returns the next state in the same history that has other keys.
    pub(super) fn next_change(&self, state: &State) -> Option<&State> {
        let mut later = self.states[state.index..].iter();
        later.find(|one| one.history == state.history && one.data.revision > state.data.revision)
    }

    /// Returns whether two histories used a revision for different data.
    pub(super) fn is_reused(&self, revision: i64) -> bool {
        let uses = self.select(|state| state.data.revision == revision);
        uses.iter().any(|one| one.data.keys != uses[0].data.keys)
    }

    /// Returns the states at a revision that etcd may have had during a period.
    pub(super) fn during(
        &self,
        [from, to]: [Timestamp; 2],
        revision: i64,
    ) -> RangeInclusive<usize> {
        let states = self.select(|state| {
            let next = self.states.get(state.index + 1);
            state.data.revision == revision
                && state.began <= to
                && next.is_none_or(|next| next.ended >= from)
        });
        assert!(!states.is_empty(), "no revision {revision} at {from}");
        states[0].index..=states[states.len() - 1].index
    }

    pub(super) fn note(&mut self, event: &str) {
        let (now, state) = (Timestamp::now(), self.current().label());
        self.events.push(format!("{now:.2} {state}: {event}"));
    }

    pub(super) fn timeline(&self) -> String {
        self.events.join("\n")
    }
}

impl State {
    pub(super) fn label(&self) -> String {
        let (index, history, revision) = (self.index, self.history, self.data.revision);
        format!("#{index} (history {history}, revision {revision})")
    }
}

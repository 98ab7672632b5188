//! Records the actual states of a cluster in each incarnation, to check answers against.

use jiff::Timestamp;
use std::collections::BTreeMap;

/// The value of each ConfigMap, by name.
pub(crate) type State = BTreeMap<String, String>;

/// The state of etcd from a revision onward.
#[derive(Debug, Clone)]
pub(crate) struct GroundTruthEntry {
    /// The incarnation, counted from 0.
    pub incarnation: usize,
    pub at: Timestamp,
    pub revision: i64,
    pub state: State,
}

/// The time of each read by etcd-lifeboat, and the number of states recorded until then.
pub(crate) type ObservationLog = Vec<(Timestamp, usize)>;

/// All states in order, and the points at which etcd-lifeboat observed them.
#[derive(Debug, Default)]
pub(crate) struct GroundTruth {
    entries: Vec<GroundTruthEntry>,
    pub observations: ObservationLog,
}

impl GroundTruth {
    pub(crate) fn begin_incarnation(&mut self, at: Timestamp, revision: i64, state: State) {
        let incarnation = self.entries.last().map_or(0, |last| last.incarnation + 1);
        self.entries.push(GroundTruthEntry {
            incarnation,
            at,
            revision,
            state,
        });
    }

    pub(crate) fn change(&mut self, at: Timestamp, revision: i64, name: &str, now: Option<&str>) {
        let mut next = self.now().clone();
        (next.at, next.revision) = (at, revision);
        match now {
            Some(value) => next.state.insert(name.into(), value.into()),
            None => next.state.remove(name),
        };
        self.entries.push(next);
    }

    /// Records that etcd-lifeboat read the member, for a backup or for the change log.
    pub(crate) fn observe(&mut self, at: Timestamp) {
        self.observations.push((at, self.entries.len()));
    }

    pub(crate) fn now(&self) -> &GroundTruthEntry {
        self.entries.last().unwrap()
    }

    /// Returns the acceptable states for `time`: the actual one, or any since the preceding
    /// observation. etcd-lifeboat cannot be more precise, and reports the time of its answer.
    pub(crate) fn at(&self, time: Timestamp) -> Vec<&State> {
        let until = self.entries.iter().take_while(|one| one.at <= time).count();
        let incarnation = self.entries[until - 1].incarnation;
        let observations = self.observations.iter().take_while(|(at, _)| *at <= time);
        let seen = observations.last().map_or(0, |(_, count)| count - 1);
        let since = self.entries[seen..until].iter();
        let of_incarnation = since.filter(|one| one.incarnation == incarnation);
        of_incarnation.map(|one| &one.state).collect()
    }

    /// Returns the states of an incarnation up to its last observation.
    fn observed_states(&self, incarnation: usize) -> Vec<&GroundTruthEntry> {
        let mut observations = self.observations.iter().map(|(_, count)| *count);
        let last = observations.rfind(|count| self.entries[count - 1].incarnation == incarnation);
        let read = self.entries[..last.unwrap_or(0)].iter();
        read.filter(|one| one.incarnation == incarnation).collect()
    }

    /// Returns the distinct observed states at `revision`, at most one per incarnation.
    pub(crate) fn at_revision(&self, revision: i64) -> Vec<&State> {
        let mut found: Vec<&State> = Vec::new();
        for incarnation in 0..=self.now().incarnation {
            let read = self.observed_states(incarnation);
            let has_reached = read.last().is_some_and(|last| last.revision >= revision);
            let then = read.into_iter().rfind(|one| one.revision <= revision);
            if let Some(then) = then.filter(|_| has_reached)
                && !found.contains(&&then.state)
            {
                found.push(&then.state);
            }
        }
        found
    }

    /// Returns the states before and after the change at `revision`, one pair per incarnation.
    pub(crate) fn changes_at(&self, revision: i64) -> impl Iterator<Item = (&State, &State)> {
        let pairs = self.entries.windows(2);
        pairs
            .filter(move |pair| {
                pair[1].revision == revision && pair[0].incarnation == pair[1].incarnation
            })
            .map(|pair| (&pair[0].state, &pair[1].state))
    }

    /// Counts the observed changes after `since`.
    pub(crate) fn changes_read(&self, since: Timestamp) -> usize {
        let incarnations =
            (0..=self.now().incarnation).map(|incarnation| self.observed_states(incarnation));
        let of_incarnation = |read: Vec<&GroundTruthEntry>| {
            let changes = read.into_iter().skip(1);
            changes.filter(|change| change.at > since).count()
        };
        incarnations.map(of_incarnation).sum()
    }

    /// Returns the state at the last observation.
    pub(crate) fn newest_read(&self) -> &State {
        let read = self.observations.last().unwrap().1;
        &self.entries[read - 1].state
    }

    /// Returns the times of all observations.
    pub(crate) fn observation_times(&self) -> Vec<Timestamp> {
        self.observations.iter().map(|(at, _)| *at).collect()
    }

    pub(crate) fn last_observed_at(&self) -> Timestamp {
        self.observations.last().unwrap().0
    }

    pub(crate) fn observed_revisions(&self) -> Vec<i64> {
        let observations = self.observations.iter();
        observations
            .map(|(_, count)| self.entries[count - 1].revision)
            .collect()
    }

    /// All names that ever existed.
    pub(crate) fn names(&self) -> Vec<String> {
        let all = self.entries.iter().flat_map(|one| one.state.keys());
        let mut all: Vec<_> = all.cloned().collect();
        all.sort();
        all.dedup();
        all
    }
}

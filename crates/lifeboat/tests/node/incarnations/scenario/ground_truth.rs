//! Records the actual states of a cluster in each incarnation, to check answers against.

use jiff::Timestamp;
use std::collections::BTreeMap;

/// The value of each ConfigMap, by name.
pub(crate) type State = BTreeMap<String, String>;

/// The state of etcd from a revision onward.
#[derive(Debug, Clone)]
pub(crate) struct GroundTruthEntry {
    /// The incarnation, counted from 0.
    pub life: usize,
    pub at: Timestamp,
    pub revision: i64,
    pub state: State,
}

/// The time of each read by etcd-lifeboat, and the number of states recorded until then.
pub(crate) type ObservationLog = Vec<(Timestamp, usize)>;

/// All states in order, and the points at which etcd-lifeboat observed them.
#[derive(Debug, Default)]
pub(crate) struct GroundTruth {
    moments: Vec<GroundTruthEntry>,
    pub looks: ObservationLog,
}

impl GroundTruth {
    pub(crate) fn begin_incarnation(&mut self, at: Timestamp, revision: i64, state: State) {
        let life = self.moments.last().map_or(0, |last| last.life + 1);
        self.moments.push(GroundTruthEntry {
            life,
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
        self.moments.push(next);
    }

    /// Records that etcd-lifeboat read the member, for a backup or for the change log.
    pub(crate) fn observe(&mut self, at: Timestamp) {
        self.looks.push((at, self.moments.len()));
    }

    pub(crate) fn now(&self) -> &GroundTruthEntry {
        self.moments.last().unwrap()
    }

    /// Returns the acceptable states for `time`: the actual one, or any since the preceding
    /// observation. etcd-lifeboat cannot be more precise, and reports the time of its answer.
    pub(crate) fn at(&self, time: Timestamp) -> Vec<&State> {
        let until = self.moments.iter().take_while(|one| one.at <= time).count();
        let life = self.moments[until - 1].life;
        let looks = self.looks.iter().take_while(|(at, _)| *at <= time);
        let seen = looks.last().map_or(0, |(_, count)| count - 1);
        let since = self.moments[seen..until].iter();
        let of_life = since.filter(|one| one.life == life);
        of_life.map(|one| &one.state).collect()
    }

    /// Returns the states of an incarnation up to its last observation.
    fn observed_states(&self, life: usize) -> Vec<&GroundTruthEntry> {
        let mut looks = self.looks.iter().map(|(_, count)| *count);
        let last = looks.rfind(|count| self.moments[count - 1].life == life);
        let read = self.moments[..last.unwrap_or(0)].iter();
        read.filter(|one| one.life == life).collect()
    }

    /// Returns the distinct observed states at `revision`, at most one per incarnation.
    pub(crate) fn at_revision(&self, revision: i64) -> Vec<&State> {
        let mut found: Vec<&State> = Vec::new();
        for life in 0..=self.now().life {
            let read = self.observed_states(life);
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
        let pairs = self.moments.windows(2);
        pairs
            .filter(move |pair| pair[1].revision == revision && pair[0].life == pair[1].life)
            .map(|pair| (&pair[0].state, &pair[1].state))
    }

    /// Counts the observed changes after `since`.
    pub(crate) fn changes_read(&self, since: Timestamp) -> usize {
        let lives = (0..=self.now().life).map(|life| self.observed_states(life));
        let of_life = |read: Vec<&GroundTruthEntry>| {
            let changes = read.into_iter().skip(1);
            changes.filter(|change| change.at > since).count()
        };
        lives.map(of_life).sum()
    }

    /// Returns the state at the last observation.
    pub(crate) fn newest_read(&self) -> &State {
        let read = self.looks.last().unwrap().1;
        &self.moments[read - 1].state
    }

    /// Returns the times of all observations.
    pub(crate) fn observation_times(&self) -> Vec<Timestamp> {
        self.looks.iter().map(|(at, _)| *at).collect()
    }

    pub(crate) fn last_observed_at(&self) -> Timestamp {
        self.looks.last().unwrap().0
    }

    pub(crate) fn observed_revisions(&self) -> Vec<i64> {
        let looks = self.looks.iter();
        looks
            .map(|(_, count)| self.moments[count - 1].revision)
            .collect()
    }

    /// All names that ever existed.
    pub(crate) fn names(&self) -> Vec<String> {
        let all = self.moments.iter().flat_map(|one| one.state.keys());
        let mut all: Vec<_> = all.cloned().collect();
        all.sort();
        all.dedup();
        all
    }
}

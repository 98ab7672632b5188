//! What a cluster really had, in each of its lives.

use jiff::Timestamp;
use std::collections::BTreeMap;

/// The ConfigMaps with what is in them.
pub(crate) type State = BTreeMap<String, String>;

/// etcd had this state from a revision on.
#[derive(Debug, Clone)]
pub(crate) struct Moment {
    /// Counts the lives from 0.
    pub life: usize,
    pub at: Timestamp,
    pub revision: i64,
    pub state: State,
}

/// The number of moments at each look of the program, and when it was.
pub(crate) type Looks = Vec<(Timestamp, usize)>;

/// All moments in their order, and which of them the program could have read.
#[derive(Debug, Default)]
pub(crate) struct Truth {
    moments: Vec<Moment>,
    pub looks: Looks,
}

impl Truth {
    pub(crate) fn begin_life(&mut self, at: Timestamp, revision: i64, state: State) {
        let life = self.moments.last().map_or(0, |last| last.life + 1);
        self.moments.push(Moment {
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

    /// The program reads the member, for a backup or for the change log.
    pub(crate) fn look(&mut self, at: Timestamp) {
        self.looks.push((at, self.moments.len()));
    }

    pub(crate) fn now(&self) -> &Moment {
        self.moments.last().unwrap()
    }

    /// What is right for a time: the state then, or one since the last look before it. The program says the time of an answer, and knows it this exactly.
    pub(crate) fn at(&self, time: Timestamp) -> Vec<&State> {
        let until = self.moments.iter().take_while(|one| one.at <= time).count();
        let life = self.moments[until - 1].life;
        let looks = self.looks.iter().take_while(|(at, _)| *at <= time);
        let seen = looks.last().map_or(0, |(_, count)| count - 1);
        let since = self.moments[seen..until].iter();
        let of_life = since.filter(|one| one.life == life);
        of_life.map(|one| &one.state).collect()
    }

    /// The moments of a life that the program could read.
    fn read_of(&self, life: usize) -> Vec<&Moment> {
        let mut looks = self.looks.iter().map(|(_, count)| *count);
        let last = looks.rfind(|count| self.moments[count - 1].life == life);
        let read = self.moments[..last.unwrap_or(0)].iter();
        read.filter(|one| one.life == life).collect()
    }

    /// The states that the cluster had at a revision, as far as the program could read them. There can be several, of different lives.
    pub(crate) fn at_revision(&self, revision: i64) -> Vec<&State> {
        let mut found: Vec<&State> = Vec::new();
        for life in 0..=self.now().life {
            let read = self.read_of(life);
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

    /// The states before and after the changes with this revision: one in each life.
    pub(crate) fn changes_at(&self, revision: i64) -> impl Iterator<Item = (&State, &State)> {
        let pairs = self.moments.windows(2);
        pairs
            .filter(move |pair| pair[1].revision == revision && pair[0].life == pair[1].life)
            .map(|pair| (&pair[0].state, &pair[1].state))
    }

    /// How many changes after a time the program could read.
    pub(crate) fn changes_read(&self, since: Timestamp) -> usize {
        let lives = (0..=self.now().life).map(|life| self.read_of(life));
        let of_life = |read: Vec<&Moment>| {
            let changes = read.into_iter().skip(1);
            changes.filter(|change| change.at > since).count()
        };
        lives.map(of_life).sum()
    }

    /// The state at the last look.
    pub(crate) fn newest_read(&self) -> &State {
        let read = self.looks.last().unwrap().1;
        &self.moments[read - 1].state
    }

    /// The times at which the program has read the member.
    pub(crate) fn looks(&self) -> Vec<Timestamp> {
        self.looks.iter().map(|(at, _)| *at).collect()
    }

    pub(crate) fn last_look(&self) -> Timestamp {
        self.looks.last().unwrap().0
    }

    pub(crate) fn looked_revisions(&self) -> Vec<i64> {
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

//! Derives from the truth which states answer a request, and whether the command may refuse it.
//!
//! Nothing here depends on the command, because all commands must agree.

use super::request::{Point, Request, Source};
use super::site::Inventory;
use super::truth::{Mark, Period, SECOND, Snapshot, State, Truth};
use jiff::Timestamp;

#[derive(Default)]
pub(super) struct Expectation<'a> {
    /// Each of these is a right answer. Empty if the point does not exist or is ambiguous.
    pub states: Vec<&'a State>,
    /// The source is known or was reported to hold the point, so the command must succeed.
    pub is_covered: bool,
    /// The point is a time at which the server may not have been watching.
    pub is_unwatched: bool,
    /// The server was watching, but the uploaded changes cannot show that. The keys must be exact.
    pub may_seem_unwatched: bool,
    /// Another history used the revision too, but the source does not hold that state.
    pub is_ambiguous: bool,
    /// The off-site metric covered the point, so a refusal must name a point with the same keys.
    pub has_equivalent: bool,
    /// The source has a backup from before the point, so nothing may come from after it.
    pub has_earlier_backup: bool,
}

pub(super) struct Oracle<'a, 'r> {
    pub truth: &'a Truth,
    /// The destination's inventory for a URL, and otherwise the backup directory's.
    pub inventory: &'r Inventory,
    pub request: &'r Request,
}

impl<'a> Oracle<'a, '_> {
    pub(super) fn expectation(&self) -> Expectation<'a> {
        let mut expected = match self.request.point {
            Point::None if self.request.is_for_backup() => self.backup(),
            Point::None | Point::Newest => self.newest(),
            Point::Time(time) => self.time(time),
            Point::Revision(revision) => self.revision(revision),
            Point::BeforeDeletion(_, state) => self.before_deletion(&self.truth.states[state]),
            Point::Invalid => Expectation::default(),
        };
        expected.has_earlier_backup = expected.states.last().is_some_and(|state| {
            let mut bases = self.bases().iter().map(|base| self.truth.state_of(base));
            bases.any(|base| base.history == state.history && base.index <= state.index)
        });
        expected
    }

    /// Returns the snapshots that the command can start from.
    fn bases(&self) -> &[Snapshot] {
        match &self.request.snapshot {
            Some(snapshot) => std::slice::from_ref(snapshot),
            None => &self.inventory.backups,
        }
    }

    /// Returns whether the server confirmed that the source's changes include a state.
    fn is_recorded(&self, state: &State) -> bool {
        match self.request.source {
            Source::Url => state.is_uploaded && state.watch.is_some(),
            Source::Download => Some(state.index) <= self.bases()[0].changes_until,
            _ => self.request.has_directory && state.logged_at.is_some(),
        }
    }

    /// Returns whether recorded changes lead to a state from a snapshot that existed at `time`.
    fn is_reachable(&self, state: &State, time: Timestamp) -> bool {
        let leads_there = |snapshot: &Snapshot| {
            let base = self.truth.state_of(snapshot);
            base.span == state.span && base.index <= state.index && snapshot.finished_at <= time
        };
        self.is_recorded(state) && self.bases().iter().any(leads_there)
    }

    /// Returns the histories that `latest` may mean: the current one, and those that ended in a
    /// reset that may have been an accident.
    fn selectable_histories(&self) -> std::ops::Range<usize> {
        let all = &self.truth.histories;
        all.iter().rposition(|one| !one.is_foreign).unwrap()..all.len()
    }

    fn is_history_certain(&self) -> bool {
        self.request.snapshot.is_some() || self.selectable_histories().len() == 1
    }

    fn backup(&self) -> Expectation<'a> {
        let truth = self.truth;
        let newest_of = |history| {
            let mut backups = self.bases().iter();
            backups.rfind(|backup| truth.state_of(backup).history == history)
        };
        let backups: Vec<_> = match &self.request.snapshot {
            Some(snapshot) => vec![snapshot],
            None => self.selectable_histories().filter_map(newest_of).collect(),
        };
        Expectation {
            states: truth.select(|one| backups.iter().any(|own| own.states.contains(&one.index))),
            is_covered: self.is_history_certain(),
            ..Expectation::default()
        }
    }

    fn newest(&self) -> Expectation<'a> {
        let truth = self.truth;
        let last_recorded = |history| {
            let mut states = truth.states.iter();
            states.rfind(|state| state.history == history && self.is_recorded(state))
        };
        let ends: Vec<_> = match &self.request.snapshot {
            None => self
                .selectable_histories()
                .filter_map(last_recorded)
                .collect(),
            Some(Snapshot {
                changes_until: Some(end),
                ..
            }) => vec![&truth.states[*end]],
            Some(snapshot) => {
                let reachable = truth.select(|state| self.is_reachable(state, Timestamp::MAX));
                let base = &truth.states[*snapshot.states.start()];
                let end = reachable.last().copied().unwrap_or(base);
                // A history that was restored from a reachable state also continues the snapshot.
                let children = (0..truth.histories.len()).filter(|history| {
                    let parent = truth.histories[*history].parent;
                    reachable.iter().any(|state| Some(state.index) == parent)
                });
                children.filter_map(last_recorded).chain([end]).collect()
            }
        };
        Expectation {
            // The source may hold more than the server had confirmed.
            states: truth.select(|state| {
                let mut ends = ends.iter();
                ends.any(|end| end.history == state.history && end.index <= state.index)
            }),
            is_covered: self.is_history_certain(),
            ..Expectation::default()
        }
    }

    fn time(&self, time: Timestamp) -> Expectation<'a> {
        let mut expected = match self.truth.marks.iter().find(|mark| mark.time == time) {
            Some(mark) => self.marked_time(mark),
            None if time > Timestamp::now() => Expectation::default(),
            None => self.unmarked_time(time),
        };
        let is_listed = self.inventory.windows.iter().any(|one| one.contains(&time));
        expected.is_covered |= is_listed && self.request.snapshot.is_none();
        expected.may_seem_unwatched = !self.request.has_directory
            && !expected.states.iter().all(|state| self.is_followed(state));
        expected
    }

    /// Uploads show that etcd was idle only if the same server process uploaded a later change.
    fn is_followed(&self, state: &State) -> bool {
        self.truth.next_change(state).is_some_and(|next| {
            state.watch.is_some() && next.watch == state.watch && self.is_recorded(next)
        })
    }

    fn marked_time(&self, mark: &Mark) -> Expectation<'a> {
        let state = &self.truth.states[mark.state];
        let is_reachable = self.is_reachable(state, mark.time);
        // The log rounds times up, so its last second can extend into a gap.
        let span = self.truth.select(|one| one.span == state.span);
        let begins_gap = mark.period == Period::Gap && mark.time < span[0].began + SECOND;
        Expectation {
            states: vec![state],
            is_covered: is_reachable && (self.request.has_directory || self.is_followed(state)),
            is_unwatched: mark.period == Period::Unwatched || begins_gap,
            has_equivalent: is_reachable && mark.watch.is_some(),
            ..Expectation::default()
        }
    }

    /// A change that was on its way to the server at that time may or may not be included.
    fn unmarked_time(&self, time: Timestamp) -> Expectation<'a> {
        let truth = self.truth;
        let is_logged = |state: &State| state.logged_at.is_some_and(|at| at <= time);
        let first = truth.states.iter().rposition(is_logged).unwrap_or(0);
        let states = truth.select(|state| state.index >= first && state.began < time + SECOND);
        let mut around = first..=first + states.len();
        Expectation {
            is_unwatched: around
                .any(|at| truth.states.get(at).is_none_or(|one| one.watch.is_none())),
            states,
            ..Expectation::default()
        }
    }

    fn revision(&self, revision: i64) -> Expectation<'a> {
        let truth = self.truth;
        let mut states = truth.select(|state| state.data.revision == revision);
        let base = self
            .request
            .snapshot
            .as_ref()
            .map(|one| truth.state_of(one));
        let is_reused = truth.is_reused(revision);
        let mut held = states.clone();
        held.retain(|state| self.is_reachable(state, Timestamp::MAX));
        match base {
            _ if !is_reused => {}
            // Only a snapshot says which history is meant.
            Some(base) => states.retain(|state| self.is_in_lineage(state, base)),
            None => states.retain(|state| held.iter().all(|one| one.data.keys == state.data.keys)),
        }
        let is_in_snapshot =
            base.is_some_and(|base| (base.compacted + 1..=base.data.revision).contains(&revision));
        Expectation {
            states,
            is_covered: is_in_snapshot || (!held.is_empty() && !is_reused),
            is_ambiguous: is_reused && base.is_none(),
            ..Expectation::default()
        }
    }

    fn is_in_lineage(&self, state: &State, base: &State) -> bool {
        let parent = self.truth.histories[base.history].parent;
        state.history == base.history || Some(state.index) <= parent
    }

    fn before_deletion(&self, state: &'a State) -> Expectation<'a> {
        let deletion = &self.truth.states[state.index + 1];
        Expectation {
            states: vec![state],
            is_covered: self.is_reachable(deletion, state.began)
                && state.history == self.truth.current().history
                && self.is_history_certain(),
            ..Expectation::default()
        }
    }

    /// Returns whether the source has recorded changes that continue a state.
    pub(super) fn has_changes_after(&self, state: &State) -> bool {
        self.truth.states.iter().any(|later| {
            later.span == state.span
                && later.data.revision > state.data.revision
                && self.is_recorded(later)
        })
    }
}

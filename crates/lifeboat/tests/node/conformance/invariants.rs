//! Compares the outcome of a request with its expectation.

use super::commands::{Outcome, View, view_of};
use super::expectation::{Expectation, Oracle};
use super::request::{Command, Point};
use super::truth::{Data, State};

#[derive(Debug, PartialEq)]
pub(super) enum Violation {
    WrongKeys,
    DataFromAfterThePoint,
    CoveredPointRefused,
    WrongExitCode,
    WroteDespiteFailure,
    NoNearestPoint,
    NoEquivalentPoint,
    RejectsWrites,
    MissingCaveat(&'static str),
    InapplicableCaveat(String),
    InapplicableWarning,
}

pub(super) struct Check<'a> {
    pub oracle: &'a Oracle<'a, 'a>,
    pub expected: &'a Expectation<'a>,
    pub outcome: &'a Outcome,
}

fn violated<const N: usize>(rules: [(bool, Violation); N]) -> Vec<Violation> {
    let broken = rules.into_iter().filter(|(is_broken, _)| *is_broken);
    broken.map(|(_, violation)| violation).collect()
}

impl<'a> Check<'a> {
    pub(super) fn violations(&self) -> Vec<Violation> {
        match (
            self.outcome.code,
            self.oracle.request.point == Point::Invalid,
        ) {
            (Some(0), false) => self.check_success(),
            (Some(1), false) => self.check_refusal(),
            (Some(2), true) => {
                violated([(self.outcome.has_written, Violation::WroteDespiteFailure)])
            }
            _ => vec![Violation::WrongExitCode],
        }
    }

    fn view(&self, state: &State) -> View {
        view_of(self.oracle.truth, self.oracle.request, &state.data)
    }

    fn matches(&self, state: &State) -> bool {
        self.view(state) == self.outcome.view
    }

    /// Returns every state up to the requested point.
    fn past(&self) -> &'a [State] {
        let end = self.expected.states.last().map_or(0, |last| last.index + 1);
        &self.oracle.truth.states[..end]
    }

    fn names(&self, kind: &str) -> bool {
        match &self.outcome.caveats {
            Some(caveats) => caveats.iter().any(|named| named == kind),
            None if matches!(kind, "authentication" | "leases") => {
                let mut lines = self.outcome.output.lines();
                lines.any(|line| {
                    (line.starts_with("note") || line.starts_with("warning")) && line.contains(kind)
                })
            }
            None if kind == "unlogged-keys" => self.outcome.output.contains("secrets"),
            None => self.outcome.has_warning,
        }
    }

    fn missing(&self, kind: &'static str, is_needed: bool) -> (bool, Violation) {
        (
            is_needed && !self.names(kind),
            Violation::MissingCaveat(kind),
        )
    }

    fn check_refusal(&self) -> Vec<Violation> {
        let (request, outcome, expected) = (self.oracle.request, self.outcome, self.expected);
        // Commands that select keys also exit with 1 if there are none.
        let has_keys = expected.states.iter().all(|one| !self.view(one).is_empty());
        let needs_nearest = request.command.writes()
            && !expected.is_covered
            && matches!(request.point, Point::Time(_) | Point::Revision(_));
        violated([
            (
                expected.is_covered && has_keys,
                Violation::CoveredPointRefused,
            ),
            (outcome.has_written, Violation::WroteDespiteFailure),
            (
                needs_nearest && Point::named_in(&outcome.output).is_empty(),
                Violation::NoNearestPoint,
            ),
        ])
    }

    fn check_success(&self) -> Vec<Violation> {
        let (request, expected) = (self.oracle.request, self.expected);
        let mut states = expected.states.clone();
        states.retain(|state| self.matches(state));
        let is_exact = !states.is_empty();
        if !is_exact && expected.is_unwatched {
            // Only changes that the server did not watch may be missing.
            let before = &self.past()[..expected.states.first().map_or(0, |first| first.index)];
            let watched = before.iter().rposition(|state| state.watch.is_some());
            let earlier = before[watched.unwrap_or(0)..].iter();
            states.extend(earlier.filter(|state| self.matches(state)));
        }
        let Some(last) = states.last() else {
            return self.check_substitute();
        };
        let is_default_history =
            request.snapshot.is_none() && matches!(request.point, Point::None | Point::Newest);
        let is_previous = last.history != self.oracle.truth.current().history;
        let omits_changes = request.is_for_backup()
            && self.outcome.restored.is_some()
            && self.oracle.has_changes_after(last);
        let mut found = violated([
            self.missing("unwatched-period", !is_exact),
            self.missing(
                "previous-history",
                (is_default_history && is_previous) || expected.is_ambiguous,
            ),
            self.missing("omitted-changes", omits_changes),
            (
                self.outcome.has_warning && self.is_plain_read(),
                Violation::InapplicableWarning,
            ),
        ]);
        if let Some(restored) = &self.outcome.restored {
            found.extend(self.check_unlogged_data(restored, &states));
        }
        let caveats = self.outcome.caveats.iter().flatten();
        let inapplicable = caveats.filter(|kind| !self.can_apply(kind, states[0]));
        found.extend(inapplicable.cloned().map(Violation::InapplicableCaveat));
        found
    }

    /// Returns whether the request reads logged keys at a point that leaves nothing to warn about.
    fn is_plain_read(&self) -> bool {
        let Oracle { truth, request, .. } = self.oracle;
        !request.command.writes()
            && matches!(request.point, Point::Time(_) | Point::Revision(_))
            && self.expected.is_covered
            && !self.expected.is_unwatched
            && !self.expected.may_seem_unwatched
            && truth.histories.len() == 1
            && !(truth.excludes_secrets && request.command == Command::Diff)
    }

    /// Only a reader may show another state, with a warning, and only for an unavailable point.
    fn check_substitute(&self) -> Vec<Violation> {
        let (outcome, expected) = (self.outcome, self.expected);
        if self.oracle.request.command.writes() || expected.is_covered || !outcome.has_warning {
            return vec![Violation::WrongKeys];
        }
        let past: Vec<_> = self.past().iter().map(|state| self.view(state)).collect();
        let mut shown = outcome.view.iter();
        let is_past =
            shown.all(|(key, value)| past.iter().any(|view| view.get(key) == Some(value)));
        violated([(
            expected.has_earlier_backup && !is_past,
            Violation::DataFromAfterThePoint,
        )])
    }

    fn check_unlogged_data(&self, restored: &Data, states: &[&State]) -> Vec<Violation> {
        let differs =
            |is_same: &dyn Fn(&Data) -> bool| !states.iter().any(|one| is_same(&one.data));
        let existed = |has: &dyn Fn(&Data) -> bool| self.past().iter().any(|one| has(&one.data));
        let (mut leases, mut keys) = (restored.leases.keys(), restored.keys.iter());
        let is_past = existed(&|data| data.auth == restored.auth)
            && leases.all(|id| existed(&|data| data.leases.contains_key(id)))
            && keys.all(|(key, entry)| existed(&|data| data.keys.get(key) == Some(entry)));
        violated([
            self.missing(
                "authentication",
                differs(&|data| data.auth == restored.auth),
            ),
            self.missing("leases", differs(&|data| data.leases == restored.leases)),
            self.missing("unlogged-keys", differs(&|data| data.keys == restored.keys)),
            (
                self.expected.has_earlier_backup && !is_past,
                Violation::DataFromAfterThePoint,
            ),
            (self.outcome.write_error.is_some(), Violation::RejectsWrites),
        ])
    }

    fn is_reused_revision(&self) -> bool {
        let Oracle { truth, request, .. } = self.oracle;
        matches!(request.point, Point::Revision(revision) if truth.is_reused(revision))
    }

    fn can_apply(&self, caveat: &str, state: &State) -> bool {
        let (truth, is_backup) = (self.oracle.truth, self.oracle.request.is_for_backup());
        match caveat {
            "authentication" | "leases" => !is_backup,
            "unlogged-keys" => !is_backup && truth.excludes_secrets,
            "unwatched-period" => self.expected.is_unwatched || self.expected.may_seem_unwatched,
            "omitted-changes" => {
                // `--newest` omits the changes that follow a gap.
                (is_backup || self.oracle.request.point == Point::Newest)
                    && truth.next_change(state).is_some()
            }
            "previous-history" => {
                state.history != truth.current().history || self.is_reused_revision()
            }
            // No scenario has encryption keys.
            _ => false,
        }
    }

    pub(super) fn describe(&self) -> String {
        let outcome = self.outcome;
        let labels = |states: &[&State]| match states {
            [] => "no state".into(),
            [only] => only.label(),
            [first, .., last] => format!("{} to {}", first.label(), last.label()),
        };
        let mut text = format!(
            "$ etcd-lifeboat {}\n{}\nexit code: {:?}\nexpected: {}",
            outcome.arguments,
            outcome.output.trim_end(),
            outcome.code,
            labels(&self.expected.states)
        );
        if outcome.code == Some(0) {
            let found = self.oracle.truth.select(|state| self.matches(state));
            text += &format!("\nfound: the keys of {}", labels(&found));
            if let (None, Some(state)) = (found.first(), self.expected.states.last()) {
                let (right, mut wrong) = (self.view(state), outcome.view.clone());
                let missing = Vec::from_iter(right.keys().filter(|key| !wrong.contains_key(*key)));
                wrong.retain(|key, value| right.get(key) != Some(value));
                text += &format!("\nmissing: {missing:?}\nwrong: {wrong:?}");
            }
        }
        if let (Some(restored), Some(state)) = (&outcome.restored, self.expected.states.last()) {
            for (name, data) in [("expected", &state.data), ("found", restored)] {
                text += &format!("\n{name}: {:?}, leases {:?}", data.auth, data.leases);
            }
        }
        text
    }
}

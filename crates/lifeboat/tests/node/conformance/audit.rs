//! Turns a seed's combinations into requests, runs them, and collects every violation.

use super::commands::{Outcome, Runner};
use super::expectation::{Expectation, Oracle};
use super::invariants::{Check, Violation};
use super::request::{Combination, Command, Point, PointKind, Request, Source, shuffle};
use super::site::{Inventory, Site};
use super::truth::{Data, Mark, Period, SECOND, SECRETS, State, Truth};
use crate::recovery::workload::Random;
use jiff::Timestamp;
use std::collections::BTreeMap;

/// The requests of a disaster recovery, which every audit includes.
const ESSENTIAL: [Combination; 3] = [
    Combination(Command::Restore, Source::Directory, PointKind::Newest),
    Combination(Command::Restore, Source::Url, PointKind::Newest),
    Combination(
        Command::Restore,
        Source::Latest,
        PointKind::Time(Period::Watched),
    ),
];

pub(super) struct Audit<'a> {
    site: &'a Site,
    runner: Runner<'a>,
    random: Random,
    pending: Vec<Combination>,
    /// The result of restoring each point that a refusal has named in the current audit.
    followed: BTreeMap<String, Option<Data>>,
    pub covered: Vec<Combination>,
    pub reports: Vec<String>,
}

impl<'a> Audit<'a> {
    pub(super) fn new(site: &'a Site, seed: u64) -> Option<Self> {
        Some(Audit {
            site,
            runner: Runner::new(site, seed)?,
            random: Random(!seed),
            pending: Combination::for_seed(seed),
            followed: BTreeMap::new(),
            covered: Vec::new(),
            reports: Vec::new(),
        })
    }

    /// Checks that `--newest` includes a write that the running server has not saved yet.
    pub(super) fn check_flush(&mut self, truth: &Truth) {
        let commands = [
            Command::Restore,
            Command::Drill,
            Command::Get,
            Command::GetRaw,
            Command::Diff,
        ];
        let request = &Request {
            command: *self.random.pick(&commands).unwrap(),
            source: Source::Latest,
            snapshot: None,
            has_directory: true,
            point: Point::Newest,
        };
        let expected = Expectation {
            states: vec![truth.current()],
            is_covered: true,
            ..Expectation::default()
        };
        let inventory = &Inventory::default();
        self.check(
            &Oracle {
                truth,
                inventory,
                request,
            },
            &expected,
            "unsaved write",
        );
        self.covered.push(Combination(
            request.command,
            request.source,
            PointKind::Newest,
        ));
    }

    pub(super) fn check_half(&mut self, truth: &Truth) {
        shuffle(&mut self.pending, &mut self.random);
        let later = self.pending.split_off(self.pending.len() / 2);
        self.check_rest(truth);
        self.pending.extend(later);
    }

    /// Requires a stopped server. Combinations whose kind of point has not occurred stay pending.
    pub(super) fn check_rest(&mut self, truth: &Truth) {
        let local = self.site.local_inventory(truth);
        let offsite = self.site.offsite_inventory(truth);
        self.followed.clear();
        for combination in std::mem::take(&mut self.pending)
            .into_iter()
            .chain(ESSENTIAL)
        {
            let Combination(_, source, kind) = combination;
            let inventory = if source == Source::Url {
                &offsite
            } else {
                &local
            };
            let points = points_of(kind, truth, [&local, &offsite]);
            let Some(request) = &self.choose(combination, &points, truth, inventory) else {
                self.pending.push(combination);
                continue;
            };
            let oracle = Oracle {
                truth,
                inventory,
                request,
            };
            let (expected, label) = (oracle.expectation(), format!("{kind:?}"));
            let outcome = self.check(&oracle, &expected, &label);
            if outcome.code == Some(1) && request.command.writes() && !expected.is_covered {
                self.follow_refusal(&oracle, &expected, &outcome);
            }
            self.covered.push(combination);
        }
    }

    fn choose(
        &mut self,
        Combination(command, source, _): Combination,
        points: &[Point],
        truth: &Truth,
        inventory: &Inventory,
    ) -> Option<Request> {
        let snapshots: &[_] = match source {
            Source::Name => &inventory.backups,
            Source::File => &truth.files,
            Source::Download => &truth.downloads,
            _ => &[],
        };
        // The number of backups depends on timing, which must not affect later requests.
        let mut random = Random(self.random.below(u64::MAX));
        // Most pairs of a snapshot and a point are unrelated, so usually look for a covered one.
        let mut retries = if snapshots.is_empty() {
            0
        } else {
            random.below(3) * 8
        };
        loop {
            let has_directory = match source {
                Source::Directory | Source::Latest => true,
                // The UI has no --backup-dir.
                Source::Name => command != Command::Ui,
                Source::File => command != Command::Ui && random.below(3) > 0,
                Source::Url | Source::Download => false,
            };
            let request = Request {
                command,
                source,
                has_directory,
                point: random.pick(points)?.clone(),
                snapshot: random.pick(snapshots).cloned(),
            };
            let oracle = Oracle {
                truth,
                inventory,
                request: &request,
            };
            if retries == 0 || oracle.expectation().is_covered {
                return Some(request);
            }
            retries -= 1;
        }
    }

    fn check(&mut self, oracle: &Oracle, expected: &Expectation, label: &str) -> Outcome {
        let near = expected
            .states
            .last()
            .copied()
            .unwrap_or(oracle.truth.current());
        let outcome = self.runner.run(oracle.truth, oracle.request, near);
        let check = Check {
            oracle,
            expected,
            outcome: &outcome,
        };
        let violations = check.violations();
        if !violations.is_empty() {
            self.report(&check, &violations, label);
        }
        outcome
    }

    fn report(&mut self, check: &Check, violations: &[Violation], label: &str) {
        let (truth, request) = (check.oracle.truth, check.oracle.request);
        let (command, source, details) = (request.command, request.source, check.describe());
        let mut report =
            format!("violation: {violations:?}: {command:?}, {source:?}, {label}\n{details}");
        if let Some(snapshot) = &request.snapshot {
            report += &format!("\nsnapshot: {}", truth.state_of(snapshot).label());
        }
        let name = format!("{}-{}", truth.current().index, truth.marks.len());
        self.reports.push(self.site.keep(&name, &report));
    }

    /// Restores each point that a refusal names, from the same source.
    fn follow_refusal(&mut self, oracle: &Oracle, expected: &Expectation, outcome: &Outcome) {
        let logged_keys = |data: &Data| {
            let mut keys = data.keys.clone();
            keys.retain(|key, _| !key.starts_with(SECRETS));
            keys
        };
        let mut offered = Vec::new();
        for point in Point::named_in(&outcome.output) {
            // A message may repeat the request.
            if point == oracle.request.point {
                continue;
            }
            let request = &Request {
                command: Command::Restore,
                source: match oracle.request.source {
                    Source::Directory => Source::Latest,
                    source => source,
                },
                point,
                ..oracle.request.clone()
            };
            let selection = self.runner.selection(request, "");
            if !self.followed.contains_key(&selection) {
                let oracle = Oracle { request, ..*oracle };
                let expected = Expectation {
                    is_covered: true,
                    ..oracle.expectation()
                };
                let label = format!(
                    "point named by\n$ etcd-lifeboat {}\n{}",
                    outcome.arguments,
                    outcome.output.trim_end()
                );
                let restored = self.check(&oracle, &expected, &label).restored;
                self.followed.insert(selection.clone(), restored);
            }
            offered.extend(self.followed[&selection].as_ref().map(logged_keys));
        }
        if expected.has_equivalent && !offered.contains(&logged_keys(&expected.states[0].data)) {
            let check = Check {
                oracle,
                expected,
                outcome,
            };
            self.report(&check, &[Violation::NoEquivalentPoint], "idle time");
        }
    }
}

fn points_of(kind: PointKind, truth: &Truth, inventories: [&Inventory; 2]) -> Vec<Point> {
    let times = |is_wanted: &dyn Fn(&Mark) -> bool| {
        let marks = truth.marks.iter().filter(|mark| is_wanted(mark));
        Vec::from_iter(marks.map(|mark| Point::Time(mark.time)))
    };
    let revisions = |is_wanted: &dyn Fn(&State) -> bool| {
        let states = truth.select(|state| !state.data.keys.is_empty() && is_wanted(state));
        Vec::from_iter(states.iter().map(|one| Point::Revision(one.data.revision)))
    };
    let current = truth.current().history;
    let is_abandoned = |state: &State| {
        state.history != current && Some(state.index) > truth.histories[current].parent
    };
    match kind {
        PointKind::None => vec![Point::None],
        PointKind::Newest => vec![Point::Newest],
        PointKind::InvalidTime => vec![Point::Invalid],
        PointKind::Time(Period::Watched) => times(&|mark| {
            mark.period == Period::Watched && truth.states[mark.state].history == current
        }),
        PointKind::Time(period) => times(&|mark| mark.period == period),
        PointKind::AbandonedTime => {
            times(&|mark| mark.watch.is_some() && is_abandoned(&truth.states[mark.state]))
        }
        PointKind::ListedTime => {
            let windows = inventories.iter().flat_map(|one| &one.windows);
            let windows = windows.filter(|window| !window.is_empty());
            let ends = windows.flat_map(|window| [*window.start(), *window.end()]);
            ends.map(Point::Time).collect()
        }
        PointKind::FutureTime => {
            let now = Timestamp::from_second(Timestamp::now().as_second()).unwrap();
            vec![Point::Time(now + SECOND * 3600)]
        }
        PointKind::Revision => revisions(&|state| !is_abandoned(state)),
        PointKind::GapRevision => revisions(&|state| {
            let mut marks = truth.marks.iter();
            marks.any(|mark| mark.period == Period::Gap && mark.state == state.index)
        }),
        PointKind::AbandonedRevision => revisions(&is_abandoned),
        PointKind::ReusedRevision => revisions(&|state| truth.is_reused(state.data.revision)),
        PointKind::FutureRevision => {
            let highest = truth.states.iter().map(|state| state.data.revision).max();
            vec![Point::Revision(highest.unwrap() + 1)]
        }
        PointKind::BeforeDeletion => {
            let deletions = truth.deletions.iter().cloned();
            deletions
                .map(|(name, state)| Point::BeforeDeletion(name, state))
                .collect()
        }
    }
}

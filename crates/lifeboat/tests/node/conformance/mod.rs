//! Tests that every command returns the data of the requested point in time, or fails.
//!
//! A seeded `scenario` drives a real etcd and backup server, and records the `truth`. An `audit`
//! then runs `commands` for a sample of all combinations of a command, a source and a point
//! (`request`). `expectation` derives the right answer from the truth, and `invariants` compares.
//!
//! Never add an exemption to make a seed pass. If a command cannot know the answer, it must refuse
//! or warn.

mod audit;
mod commands;
mod etcd;
mod expectation;
mod invariants;
mod machines;
mod request;
mod scenario;
mod site;
mod truth;
mod workload;

use audit::Audit;
use request::{Combination, SEEDS_FOR_COVERAGE};
use rstest::rstest;
use scenario::Scenario;
use site::Site;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Instant;
use truth::Truth;

struct SeedResult {
    seed: u64,
    has_passed: bool,
    covered: Vec<Combination>,
}

/// Prints every violation. Returns `None` if this machine cannot run the test.
fn run_seed(seed: u64) -> Option<SeedResult> {
    let (site, start) = (Site::create(seed)?, Instant::now());
    let (mut truth, mut audit) = (Truth::default(), Audit::new(&site, seed)?);
    let run = || Scenario::new(&site, &mut truth, seed).run(&mut audit);
    if catch_unwind(AssertUnwindSafe(run)).is_err() {
        let report = site.keep("aborted", "violation: Aborted: see the panic above");
        audit.reports.push(report);
    }
    let has_passed = audit.reports.is_empty();
    let mut text = format!(
        "seed {seed}: {} of {} requests failed in {} s\n",
        audit.reports.len(),
        audit.covered.len(),
        start.elapsed().as_secs()
    );
    if !has_passed {
        text += &[truth.timeline(), audit.reports.join("\n\n")].join("\n\n");
    }
    println!("{}", text.trim_end());
    Some(SeedResult {
        seed,
        has_passed,
        covered: audit.covered,
    })
}

/// In seeds 2 and 8, a rollback by another tool shares its past with the abandoned history.
#[rstest]
fn commands_return_the_requested_point_or_fail(#[values(0, 2, 8)] seed: u64) {
    assert!(run_seed(seed).is_none_or(|result| result.has_passed));
}

#[test]
#[ignore = "takes about ten minutes: run `cargo xtask conformance`"]
fn every_combination_of_command_source_and_point_conforms() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("LIFEBOAT_TEST_FIRST_SEED", 0);
    let count = number("LIFEBOAT_TEST_SEEDS", SEEDS_FOR_COVERAGE);
    let (seeds, results) = (Mutex::new(first..first + count), Mutex::new(Vec::new()));
    let next_seed = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..number("LIFEBOAT_TEST_JOBS", 10) {
            scope.spawn(|| {
                while let Some(result) = next_seed().and_then(run_seed) {
                    results.lock().unwrap().push(result);
                }
            });
        }
    });
    let results = results.into_inner().unwrap();
    assert_eq!(results.len() as u64, count, "seeds were skipped");
    let mut missing = Combination::all();
    let total = missing.len();
    missing.retain(|one| !results.iter().any(|result| result.covered.contains(one)));
    println!("covered {} of {total} combinations", total - missing.len());
    let failed = results.iter().filter(|result| !result.has_passed);
    let failed: Vec<_> = failed.map(|result| result.seed).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    assert!(
        count < SEEDS_FOR_COVERAGE || missing.is_empty(),
        "not covered: {missing:?}"
    );
}

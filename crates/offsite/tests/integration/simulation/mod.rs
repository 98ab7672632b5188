//! Simulates clusters that share a destination, and checks the catalog against the truth.
//!
//! `cargo xtask catalog` runs many more histories. A failure is reduced to a short list of events,
//! which can be added to `scenarios.rs`.

mod changes;
mod destination;
mod events;
mod properties;
mod scenarios;
mod world;

use events::{Event, Setup, random_history};
use properties::{Checker, Verdict};
use std::collections::BTreeMap;
use world::World;

/// Applies the events, and checks the properties after each upload.
fn run(setup: Setup, events: &[Event], checker: &mut Checker) -> (World, Verdict) {
    let mut world = World::new(setup);
    let verdict = events.iter().try_for_each(|event| match *event {
        Event::Round(first) => (first..first + setup.members).try_for_each(|node| {
            world.apply(Event::Write(1));
            checker.step(&mut world, Event::Upload(node))
        }),
        event => checker.step(&mut world, event),
    });
    (world, verdict)
}

/// Like `run`, followed by two undisturbed days.
fn run_and_settle(setup: Setup, events: &[Event], checker: &mut Checker) -> Verdict {
    use Event::*;
    let days = [Minutes(60), Round(0), Minutes(3000), Round(0), Prune];
    let (world, verdict) = run(setup, &[events, &days].concat(), checker);
    verdict.and_then(|()| checker.settles(&world))
}

/// Removes the events that the violation does not depend on, except the first write.
fn shrink(setup: Setup, mut events: Vec<Event>, verdict: Verdict) -> Vec<Event> {
    for _ in 0..2 {
        for index in (1..events.len()).rev() {
            let event = events.remove(index);
            if run_and_settle(setup, &events, &mut Checker::default()) != verdict {
                events.insert(index, event);
            }
        }
    }
    events
}

#[test]
fn random_histories_violate_no_property() {
    const MAX_EXAMPLES: u64 = 7;
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = setting("LIFEBOAT_TEST_FIRST_SEED", 0);
    let (mut counts, mut violations) = (BTreeMap::<_, u64>::new(), BTreeMap::<_, u64>::new());
    for seed in first..first + setting("LIFEBOAT_TEST_SEEDS", 300) {
        let (setup, events) = random_history(seed);
        let mut checker = Checker::default();
        if let Err(property) = run_and_settle(setup, &events, &mut checker) {
            let count = violations.entry(property).or_default();
            *count += 1;
            if *count <= MAX_EXAMPLES {
                let events = shrink(setup, events, Err(property));
                println!("{property}: seed {seed}, {setup:?}, {events:?}");
            }
        }
        for (what, count) in checker.counts {
            *counts.entry(what).or_default() += count;
        }
    }
    println!("{counts:#?}");
    assert!(violations.is_empty(), "{violations:#?}");
}

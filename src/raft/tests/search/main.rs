//! Exhaustive search of the real `Raft`, within bounds (`docs/internals/testing.md`).
//!
//! ```text
//! cargo test --test search -- --nocapture --include-ignored small   the small bounds
//! cargo test --test search -- --nocapture --include-ignored large   the large bounds
//! SEARCH=reads BOUND=7 cargo test --test search -- ...              one search, with another bound
//! ```

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod bounds;
mod report;
#[path = "../script.rs"]
mod script;
mod walks;

use std::str::FromStr;
use std::sync::{Mutex, OnceLock};
use std::time::Instant;
use std::{env, thread};

use raftkv_test_raft::explore::{Counterexample, Explored, explore};
use raftkv_test_raft::search::openings::{self, Opening};
use raftkv_test_raft::search::{RaftModel, World};

use bounds::{AFTER_OPENING, SEARCHES, Search};

/// Each thread needs up to a gigabyte.
const THREADS_MAX: usize = 4;

fn number<T: FromStr>(variable: &str) -> Option<T> {
    let parsed = env::var(variable).ok()?.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// Returns the search that `SEARCH` names, or all searches.
fn selected() -> Vec<&'static Search> {
    let Ok(name) = env::var("SEARCH") else { return SEARCHES.iter().collect() };
    vec![SEARCHES.iter().find(|it| it.name == name).expect("SEARCH must be a name in bounds.rs")]
}

fn start(search: &'static Search) -> (RaftModel, World) {
    RaftModel::of_cluster(search.kinds, &report::play(&(search.setup().join("\n") + "\n---\n")).1)
}

/// Runs one search. An error has a summary line, and then the counterexample as a scenario.
fn run(search: &'static Search, opening: Opening, bound: u8) -> Result<Explored, String> {
    let (mut model, mut world) = start(search);
    let (mut opened, mut steps) = (world.clone(), Vec::new());
    let result = openings::play(opening, &mut model, &mut opened, &mut steps)
        .map_err(|violation| Counterexample { steps: Vec::new(), cost: 0, violation })
        .and_then(|()| explore(&mut model, &opened, bound));
    result.map_err(|Counterexample { steps: found, cost, violation }| {
        steps.extend(found);
        let (scenario, _) = report::play(&report::script(search, &mut model, &mut world, &steps));
        let (name, (property, how)) = (search.name, violation);
        format!("# Counterexample of cost {cost} in `{name}`. {property}: {how}\n{scenario}")
    })
}

/// Runs the selected searches with their small (0) or large (1) bounds, until one fails.
fn run_all(size: usize) {
    let (selected, bound) = (selected(), number("BOUND"));
    // Shallower passes come first: they take little time, and find most faults.
    let passes = [2, 1, 0].into_iter().flat_map(|less| selected.iter().map(move |it| (*it, less)));
    let (passes, failure) = (Mutex::new(passes), OnceLock::new());
    let next = || passes.lock().unwrap().next().filter(|_| failure.get().is_none());
    let work = || {
        while let Some((search, less)) = next() {
            let (began, name) = (Instant::now(), search.name);
            let bound = bound.unwrap_or(search.bounds[size]).saturating_sub(less);
            match run(search, &[], bound) {
                Ok(Explored { states, steps }) if less == 0 => println!(
                    "{name:15} bound {bound:2} {states:9} states {steps:11} steps {:6.1} s",
                    began.elapsed().as_secs_f64()
                ),
                Ok(_) => {}
                Err(report) => drop(failure.set(report)),
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX) {
            thread::Builder::new().stack_size(64 << 20).spawn_scoped(scope, work).unwrap();
        }
    });
    if let Some(report) = failure.get() {
        println!("\n{report}");
        panic!("the search found a counterexample; save it in src/raft/tests/scenarios");
    }
}

/// Runs the search after each opening, with its small (0) or large (1) bound.
fn run_openings(size: usize) {
    for opening in openings::ALL {
        if let Err(report) = run(AFTER_OPENING, opening, AFTER_OPENING.bounds[size]) {
            panic!("the search found a counterexample:\n{report}");
        }
    }
}

#[test]
fn manual_states_the_bounds() {
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/testing.md");
    let rows = SEARCHES.iter().map(|Search { name, cluster, kinds, bounds: [small, large] }| {
        let kinds = format!("{kinds:?}").replace(['[', ']'], "");
        format!("| `{name}` | `{cluster}` | {kinds} | {small} | {large} |\n")
    });
    let rows = String::from_iter(rows);
    assert!(std::fs::read_to_string(manual).unwrap().contains(&rows), "{manual} needs:\n{rows}");
}

#[raftkv_test_macros::needs("slow-tests")]
#[test]
fn no_violation_within_small_bounds() {
    run_all(0);
}

#[test]
fn no_violation_after_openings_within_small_bounds() {
    run_openings(0);
}

#[test]
#[ignore = "takes minutes; the full tier runs it"]
fn no_violation_within_large_bounds() {
    run_all(1);
}

#[test]
#[ignore = "takes longer; the full tier runs it"]
fn no_violation_after_openings_within_large_bounds() {
    run_openings(1);
}

//! Runs well-formed calls of every data command through a leader and a follower. No call may panic,
//! and the replicas must stay equal.
//!
//! `SEED=N` selects other values, and `COMMAND=xadd` runs only one command.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod coverage;
mod round;

use std::panic::{AssertUnwindSafe, catch_unwind};

use raftkv_storage::keyspace::{Reply, panics};
use raftkv_test_support::generators::grammar::{Command, Grammar};
use raftkv_test_support::random::{Random, sample, seed};

use round::{Round, Settings};

/// The calls between two fresh datasets. More calls would mostly find their keys deleted.
const ROUND_CALLS: usize = 32;

/// How much a run does for each command.
struct Effort {
    /// A command with few forms gets this many calls.
    calls_min: usize,
    /// A command with more forms gets a random sample of them.
    calls_max: usize,
    /// One round in this many has keys that exceed the default limit of the event loop.
    huge_one_in: u64,
}

#[test]
fn well_formed_commands_do_not_panic() {
    run(&Effort { calls_min: sample(64), calls_max: sample(1_280), huge_one_in: u64::MAX });
}

#[test]
#[ignore = "takes minutes; the job `generated` runs it"]
fn no_combination_of_options_panics() {
    run(&Effort { calls_min: 8_000, calls_max: usize::MAX, huge_one_in: 200 });
}

fn run(effort: &Effort) {
    let (grammar, seed, only) = (grammar(), seed(), std::env::var("COMMAND").ok());
    let is_selected = |it: &&Command| only.as_ref().is_none_or(|name| name == it.name);
    let mut failures = Vec::new();
    for command in grammar.commands.iter().filter(is_selected) {
        let random = &mut Random::for_part(seed, command.name);
        let (count, first) = (command.forms(), random.below(command.forms()));
        let forms =
            Vec::from_iter((0..count.clamp(effort.calls_min, effort.calls_max)).map(|at| {
                if count > effort.calls_max { random.below(count) } else { (first + at) % count }
            }));
        failures.extend(forms.chunks(ROUND_CALLS).find_map(|forms| {
            let settings = Settings::draw(random, effort.huge_one_in);
            let mut history = Vec::new();
            let play = || Round::play(&grammar, command, forms, settings, random, &mut history);
            catch_unwind(AssertUnwindSafe(play)).err()?;
            println!("{settings:?}, up to the request that failed:\n{}\n", history.join("\n"));
            Some(format!("SEED={seed} COMMAND='{}'", command.name))
        }));
    }
    assert!(failures.is_empty(), "these runs have failed:\n{}", failures.join("\n"));
    assert_eq!(panics::sites(), []);
}

/// Returns the grammar, with the payloads for RESTORE and FUNCTION RESTORE.
fn grammar() -> Grammar {
    let mut grammar = Grammar::load();
    let bytes = |reply| if let Reply::Bulk(bytes) = reply { bytes.to_vec() } else { panic!() };
    let mut driver = round::start("generic", Settings::USUAL);
    let Reply::Array(keys) = driver.call(&[b"KEYS", b"*"]) else { panic!("KEYS has failed") };
    for key in keys {
        grammar.supply("dump", bytes(driver.call(&[b"DUMP", &bytes(key)])));
    }
    let mut driver = round::start("scripting", Settings::SMALL);
    grammar.supply("function-dump", bytes(driver.call(&[b"FUNCTION", b"DUMP"])));
    driver.call(&[b"FUNCTION", b"FLUSH"]);
    grammar.supply("function-dump", bytes(driver.call(&[b"FUNCTION", b"DUMP"])));
    grammar
}

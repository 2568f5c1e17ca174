//! Random walks through the searched models, many times longer than the bounds. They prove nothing
//! about the runs that they skip, but reach states that no exhaustive search can.
//!
//! `SEED=N` chooses other walks, and `SEEDS=N` sets their number for each search.

use raftkv_test_raft::explore::{Model, fingerprint};
use raftkv_test_raft::safety::Violation;
use raftkv_types::random::SplitMix64;

use crate::model::{RaftModel, World};
use crate::steps::Step;
use crate::{number, report, selected, start};

const STEPS_PER_WALK: usize = 150;

/// Takes random steps, and returns them with the violation that has ended the walk, if any.
fn walk(
    model: &mut RaftModel,
    world: &mut World,
    random: &mut SplitMix64,
) -> (Vec<Step>, Option<Violation>) {
    let mut below = |limit: usize| random.next_u64() as usize % limit;
    let mut taken = Vec::new();
    while taken.len() < STEPS_PER_WALK {
        // With equal chances for all steps, hardly any exchange would complete, and most actions
        // would be deliveries of old messages.
        let budget = if world.in_flight.is_empty() { 1 } else { below(24).saturating_sub(21) };
        let mut steps = Vec::new();
        model.steps(world, budget as u8, &mut steps);
        if below(5) > 0 {
            steps.retain(|(step, _)| !matches!(step, Step::Redeliver(_)));
        }
        let step =
            if budget == 0 && below(2) == 0 { Step::Deliver } else { steps[below(steps.len())].0 };
        taken.push(step);
        if let Err(violation) = model.apply(world, step) {
            return (taken, Some(violation));
        }
    }
    (taken, None)
}

/// Takes those of the steps that are still possible, and delivers all other messages. Returns the
/// steps taken, if they violate a property.
fn retry(model: &mut RaftModel, mut world: World, wanted: &[Step]) -> Option<Vec<Step>> {
    let (mut wanted, mut taken) = (wanted.iter().copied().peekable(), Vec::new());
    loop {
        let mut steps = Vec::new();
        model.steps(&world, 2, &mut steps);
        let step = match wanted.next_if(|step| steps.iter().any(|it| it.0 == *step)) {
            Some(step) => step,
            None if !world.in_flight.is_empty() => Step::Deliver,
            None => {
                wanted.next()?;
                continue;
            }
        };
        taken.push(step);
        if model.apply(&mut world, step).is_err() {
            return Some(taken);
        }
    }
}

/// Removes runs of steps for as long as a violation remains.
fn shrink(model: &mut RaftModel, initial: &World, mut steps: Vec<Step>) -> Vec<Step> {
    let size = |steps: &[Step]| steps.iter().filter(|it| **it != Step::Deliver).count();
    loop {
        let mut runs = (1..steps.len()).flat_map(|end| (0..end).map(move |start| (start, end)));
        let smaller = runs.find_map(|(start, end)| {
            let rest = [&steps[..start], &steps[end..]].concat();
            retry(model, initial.clone(), &rest).filter(|it| size(it) < size(&steps))
        });
        let Some(smaller) = smaller else { return steps };
        steps = smaller;
    }
}

#[test]
fn no_violation_in_random_walks() {
    for search in selected() {
        let mut random = SplitMix64::new(number("SEED").unwrap_or(1));
        let (mut model, mut initial) = start(search);
        for _ in 0..number("SEEDS").unwrap_or(150) {
            let (steps, violation) = walk(&mut model, &mut initial.clone(), &mut random);
            let Some((property, _)) = violation else { continue };
            let steps = shrink(&mut model, &initial, steps);
            let (scenario, _) = report::play(&report::script(&mut model, &mut initial, &steps));
            println!("\n# Counterexample from a random walk in `{}`.\n{scenario}", search.name);
            panic!("a random walk has violated {property}");
        }
    }
}

/// The scenario runs without the search's cache, so this also tests the cache.
#[test]
fn printed_scenario_reaches_the_same_state_as_the_search() {
    let mut random = SplitMix64::new(1);
    for search in selected() {
        let (mut model, initial) = start(search);
        for _ in 0..10 {
            let mut world = initial.clone();
            let (steps, _) = walk(&mut model, &mut world, &mut random);
            let script = report::script(&mut model, &mut initial.clone(), &steps);
            let (scenario, cluster) = report::play(&script);
            for (node, server) in cluster.nodes.values().zip(&world.servers) {
                let [played, searched] = [node, &server.node].map(|it| (&it.raft, &it.disk));
                assert_eq!(fingerprint(&played), fingerprint(&searched), "{}\n{scenario}", node.id);
            }
        }
    }
}

//! Random walks through the model, many times longer than the bounds of a search. They prove
//! nothing about the runs that they skip, but reach states that no exhaustive search can.

use raftkv_types::random::SplitMix64;

use super::{RaftModel, Step, World};
use crate::explore::Model;
use crate::safety::Violation;

const STEPS_PER_WALK: usize = 150;

/// Takes random steps, and returns them with the violation that has ended the walk, if any.
pub fn walk(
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
pub fn shrink(model: &mut RaftModel, initial: &World, mut steps: Vec<Step>) -> Vec<Step> {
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

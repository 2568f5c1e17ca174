//! Checks one case, and repeats a run of it that has failed.
//!
//! Another process repeats the run, and numbers its messages differently. So a run is passed on as
//! its *choices*: the position of each step among the steps that were possible. A run that fails to
//! recover has one more choice, the position of the server that was cut off.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use raftkv_test_raft::explore::{Model, explore};
use raftkv_test_raft::safety::Violation;
use raftkv_test_raft::search::walks::{shrink, walk};
use raftkv_test_raft::search::{At, RaftModel, Step, World};
use raftkv_types::random::SplitMix64;
use rustc_hash::FxHashSet;

use crate::cases::{Case, Method};
use crate::guard;
use crate::run::{Checked, Run};
use crate::story::Story;

/// About ten times what the real code needs. Code that sends many different messages could
/// otherwise keep a search busy for hours. Cheaper runs come first, so only the longest are lost.
const STEPS_MAX: u64 = 5_000_000;
/// Whether a search of this process has reached that limit.
pub(crate) static IS_INCOMPLETE: AtomicBool = AtomicBool::new(false);

pub(crate) struct Failure {
    pub(crate) choices: Vec<usize>,
    pub(crate) violation: Violation,
}

/// Returns the number of distinct states that were checked, other than those of random walks.
pub(crate) fn check(case: &Case) -> Result<usize, Failure> {
    let (mut model, world) = case.model();
    let mut run = Run::new(&mut model, world);
    let without_choices = |violation| Failure { choices: Vec::new(), violation };
    case.begin(&mut run).map_err(without_choices)?;
    match case.method {
        Method::Scenario(play) => play(&mut run).map(|()| 1).map_err(without_choices),
        Method::Recovery(bound) => search(run, bound, Some(FxHashSet::default())),
        Method::Search(bound) => search(run, bound, None),
        Method::Walks(count) => take_walks(run, count).map(|()| 0),
    }
}

/// Repeats a run with a journal. Returns `None` if it does not fail.
pub(crate) fn replay(case: &Case, choices: &[usize]) -> Option<Story> {
    let (mut model, world) = case.model();
    model.journal = Some(Vec::new());
    let mut run = Run::new(&mut model, world.clone());
    let result = case.begin(&mut run).and_then(|()| match (case.method, choices) {
        (Method::Scenario(play), _) => play(&mut run),
        (Method::Recovery(_), [steps @ .., isolated]) => {
            follow(&mut run, steps)?;
            run.settle(Some(*isolated).filter(|at| *at < case.servers)).map(drop)
        }
        _ => follow(&mut run, choices),
    });
    result.err().map(|violation| Story::new(&run, &world, violation))
}

fn possible_steps(model: &RaftModel, world: &World) -> Vec<Step> {
    let mut steps = Vec::new();
    model.steps(world, u8::MAX, &mut steps);
    steps.into_iter().map(|(step, _)| step).collect()
}

fn follow(run: &mut Run<'_>, choices: &[usize]) -> Checked {
    choices.iter().try_for_each(|choice| {
        let step = possible_steps(run.model, &run.world).get(*choice).copied();
        step.map_or(Ok(()), |step| run.step(step))
    })
}

fn to_choices(mut run: Run<'_>, steps: &[Step]) -> Vec<usize> {
    let mut choices = Vec::new();
    for step in steps {
        choices.extend(possible_steps(run.model, &run.world).iter().position(|it| it == step));
        let _ = run.model.apply(&mut run.world, *step);
    }
    choices
}

fn search(run: Run<'_>, bound: u8, settled: Option<FxHashSet<u64>>) -> Result<usize, Failure> {
    let is_recovery = settled.is_some();
    let mut model = Searched { model: run.model, steps: 0, settled, isolated: 0 };
    match explore(&mut model, &run.world, bound) {
        Ok(explored) => Ok(model.settled.map_or(explored.states, |states| states.len())),
        Err(found) => {
            let isolated = is_recovery.then_some(model.isolated);
            let mut choices = to_choices(run, &found.steps);
            choices.extend(isolated);
            Err(Failure { choices, violation: found.violation })
        }
    }
}

fn take_walks(run: Run<'_>, count: usize) -> Result<(), Failure> {
    let mut random = SplitMix64::new(1);
    for _ in 0..count {
        let (mut steps, violation) = walk(run.model, &mut run.world.clone(), &mut random);
        let Some(violation) = violation else { continue };
        // Shrinking tries other runs, each of which could have its own endless loop.
        if !guard::knows_endless_loop() {
            steps = shrink(run.model, &run.world, steps);
        }
        return Err(Failure { choices: to_choices(run, &steps), violation });
    }
    Ok(())
}

/// The model, with a limit on its steps and an optional check of progress.
struct Searched<'a> {
    model: &'a mut RaftModel,
    steps: u64,
    /// The states from which the cluster has made progress, if the search checks that.
    settled: Option<FxHashSet<u64>>,
    /// The server that was cut off in the last such check. A position past the last means none.
    isolated: At,
}

impl Model for Searched<'_> {
    type State = World;
    type Step = Step;

    fn steps(&self, world: &World, budget: u8, steps: &mut Vec<(Step, u8)>) {
        if self.steps < STEPS_MAX {
            self.model.steps(world, budget, steps);
        } else {
            IS_INCOMPLETE.store(true, Relaxed);
        }
    }

    fn apply(&mut self, world: &mut World, step: Step) -> Checked {
        self.steps += 1;
        self.model.apply(world, step)?;
        let Some(settled) = &mut self.settled else { return Ok(()) };
        if !self.model.fingerprint(world).is_some_and(|state| settled.insert(state)) {
            return Ok(());
        }
        let count = self.model.positions().end;
        for at in (0..=count).rev() {
            self.isolated = at;
            Run::new(self.model, world.clone()).settle(Some(at).filter(|at| *at < count))?;
        }
        Ok(())
    }

    fn fingerprint(&self, world: &World) -> Option<u64> {
        self.model.fingerprint(world)
    }
}

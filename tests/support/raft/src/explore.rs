//! Bounded model checker: tries every sequence of a model's steps whose total cost is within a
//! bound. It knows nothing of Raft.
//!
//! The search is depth-first with iterative deepening, so the first counterexample is among the
//! cheapest. It keeps only a 64-bit fingerprint of each state. Among ten million states, the chance
//! that two share a fingerprint, so that one is skipped, is about three in a million.

use std::hash::{Hash, Hasher};

use raftkv_types::random::SplitMix64;
use rustc_hash::FxHashMap;

use crate::safety::Violation;

/// A deterministic state machine with properties to check.
pub trait Model {
    type State: Clone;
    type Step: Copy;

    /// Appends the possible steps that cost at most `budget`, each with its cost. Every sequence of
    /// steps that cost nothing must end.
    fn steps(&self, state: &Self::State, budget: u8, steps: &mut Vec<(Self::Step, u8)>);

    /// Takes a step, and checks the properties.
    fn apply(&mut self, state: &mut Self::State, step: Self::Step) -> Result<(), Violation>;

    /// Returns a hash of all that affects later steps and checks, or `None` for an intermediate
    /// state that is not worth remembering.
    fn fingerprint(&self, state: &Self::State) -> Option<u64>;
}

/// The steps that lead from the initial state to a violation.
pub struct Counterexample<Step> {
    pub steps: Vec<Step>,
    pub cost: u8,
    pub violation: Violation,
}

/// The size of a search that has found no violation.
pub struct Explored {
    /// The distinct remembered states below the bound. States at the bound are only checked.
    pub states: usize,
    pub steps: u64,
}

/// Explores all states that can be reached from `initial` at a cost of at most `bound`.
pub fn explore<M: Model>(
    model: &mut M,
    initial: &M::State,
    bound: u8,
) -> Result<Explored, Counterexample<M::Step>> {
    let (seen, path, choices) = Default::default();
    let mut search = Search { model, bound, seen, path, choices, steps: 0 };
    for cost in 0..=bound {
        (search.bound, search.steps) = (cost, 0);
        if let Err(violation) = search.visit(initial.clone(), 0) {
            return Err(Counterexample { steps: search.path, cost, violation });
        }
    }
    Ok(Explored { states: search.seen.len(), steps: search.steps })
}

struct Search<'a, M: Model> {
    model: &'a mut M,
    bound: u8,
    /// The least cost of each state, and the bound under which the state was last expanded.
    seen: FxHashMap<u64, (u8, u8)>,
    path: Vec<M::Step>,
    /// The steps that remain to be tried, for all states of the path.
    choices: Vec<(M::Step, u8)>,
    steps: u64,
}

impl<M: Model> Search<'_, M> {
    fn visit(&mut self, state: M::State, cost: u8) -> Result<(), Violation> {
        if cost < self.bound
            && let Some(fingerprint) = self.model.fingerprint(&state)
        {
            let (least, bound) = self.seen.entry(fingerprint).or_insert((cost, 0));
            if *least < cost || (*least, *bound) == (cost, self.bound) {
                return Ok(());
            }
            (*least, *bound) = (cost, self.bound);
        }
        let first = self.choices.len();
        self.model.steps(&state, self.bound - cost, &mut self.choices);
        let end = self.choices.len();
        for (at, mut next) in (first..end).zip(std::iter::repeat_n(state, end - first)) {
            let (step, step_cost) = self.choices[at];
            self.steps += 1;
            self.path.push(step);
            self.model.apply(&mut next, step)?;
            self.visit(next, cost + step_cost)?;
            self.path.pop();
        }
        self.choices.truncate(first);
        Ok(())
    }
}

/// Returns a 64-bit hash that is the same in every run, and mixes each word of the value fully.
pub fn fingerprint(value: &impl Hash) -> u64 {
    let mut hasher = Mixer(0);
    value.hash(&mut hasher);
    hasher.0
}

struct Mixer(u64);

impl Hasher for Mixer {
    fn finish(&self) -> u64 {
        self.0
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        words.iter().for_each(|word| self.write_u64(u64::from_le_bytes(*word)));
        if !rest.is_empty() {
            self.write_u64(rest.iter().fold(1, |word, byte| (word << 8) | u64::from(*byte)));
        }
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        self.0 = SplitMix64::mix((self.0 ^ word).wrapping_add(SplitMix64::INCREMENT));
    }
}

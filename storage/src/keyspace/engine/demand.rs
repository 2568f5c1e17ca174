//! Estimates the working memory of a whole request, which a node reserves before starting it.
//!
//! The estimate uses the keys as they are when the request arrives. It never affects a result.

use super::batch::Batch;
use super::execute::PART_BYTES;
use super::keyspace::Keyspace;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::panics;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::demand::Demand;

/// Looking up more keys than this would stall the event loop, so the worst is assumed.
const ARGUMENTS_MAX: usize = 32 << 10;

impl Keyspace {
    /// Estimates the bytes of working memory that a batch needs on a node with this `limit`, and at
    /// most that. A command that is going to be refused needs none.
    #[must_use]
    pub fn estimate_memory(&self, batch: &Batch, limit: usize) -> usize {
        if let steps @ [_, ..] = batch.steps() {
            let each = steps.iter().map(|step| self.estimate_memory(&step.batch, limit));
            return each.fold(0, usize::saturating_add).min(limit);
        }
        let known =
            Some(batch.memory.known_demand).filter(|bytes| batch.len() > 1 || *bytes <= limit);
        let (mut sum, mut largest) = (0usize, 0);
        let [reads, written] = batch.commands();
        let parts = [(reads, limit), (written, self.cluster().working_memory())];
        let (mut args, mut arguments) = (Args::default(), 0);
        for (mut commands, budget) in parts.into_iter().filter(|_| batch.memory.needs_estimate) {
            let mut here = commands.clone();
            while let Ok(Some((spec, count))) = commands.skip() {
                if spec.has_memory_estimate()
                    && !matches!(spec.memory.demand, Demand::PerArgument(_))
                {
                    arguments += count;
                    if arguments > ARGUMENTS_MAX {
                        return limit;
                    }
                    let _ = here.next(&mut args);
                    let reader = self.reader().select(here.db());
                    let bytes = panics::catch(|| of_call(&reader, spec, args.from(0), budget));
                    let bytes = bytes.inspect_err(|panic| panic.report(spec.name));
                    let bytes = bytes.map_or(limit, |bytes| bytes.unwrap_or(0));
                    (sum, largest) = (sum.saturating_add(bytes), largest.max(bytes));
                }
                here = commands.clone();
            }
        }
        if batch.may_walk() && !batch.has_writes() && !batch.is_atomic() {
            // The rest of such a pipeline is submitted again after the first part is sent.
            sum = sum.min(largest.saturating_add(PART_BYTES));
        }
        sum.saturating_add(known.unwrap_or(0)).min(limit)
    }
}

/// Estimates a call, unless it needs nothing or exceeds the `budget` that it is refused above.
fn of_call(reader: &Reader<'_>, spec: &Spec, args: &[&[u8]], budget: usize) -> Option<usize> {
    if !spec.accepts(args.len()) {
        return None;
    }
    let estimate = match (spec.memory.demand, spec.memory.delivery_scratch) {
        (Demand::AtMost(bound), _) | (_, Some(bound)) => return bound(reader, args),
        (Demand::Estimated(estimate) | Demand::Checked(estimate), _) => estimate,
        (Demand::Small | Demand::PerArgument(_), _) => spec.memory.scratch?,
    };
    estimate(reader, args).filter(|bytes| *bytes <= budget)
}

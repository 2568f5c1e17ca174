//! Joined batches: consecutive batches of a pipeline that share a log entry, from feature level 6.
//!
//! ```text
//! pipeline   HSET h a 1 · HGETALL h · MULTI INCR n EXEC · BLPOP jobs 0 · SET k v
//! steps      [HSET]       [HGETALL]   [INCR], atomic      [BLPOP]        [SET]
//! entry      HSET, INCR, BLPOP, SET
//! ```
//!
//! A joined batch is one request. The leader runs its steps in order on a fork, like a script, and
//! logs their writes. It may stop after any command outside a transaction or a WATCH block. The
//! replies then cover a non-empty prefix, nothing after it has run, and the client submits the
//! rest. So no command overtakes an earlier one, whatever the outcome.

use std::borrow::Cow;
use std::sync::Arc;

use super::Batch;
use crate::keyspace::primitives::reply::Reply;

/// The reply to each command of a transaction whose watched key an earlier step has changed.
pub const WATCHED_KEY_CHANGED: Reply =
    Reply::Error(Cow::Borrowed(b"EXECABORT Transaction discarded because a watched key changed"));

/// One batch of a joined batch.
#[derive(Clone, Debug)]
pub struct Step {
    /// The commands: at least one. An atomic batch is a transaction.
    pub batch: Arc<Batch>,
    /// The meaning of their replies.
    pub kind: StepKind,
    /// Whether the step must share its entry with the next one. This holds from a WATCH up to its
    /// transaction, which then needs no guard against other clients.
    pub is_bound: bool,
}

/// How the replies of a step affect the later steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// Not at all.
    Commands,
    /// It reads WATCH versions. If it is bound, a change to its keys aborts the transaction.
    Watch,
    /// It is the first attempt of a blocking command. If that finds nothing, no later step runs.
    Attempt,
}

impl Step {
    /// Returns a step that is not bound.
    #[must_use]
    pub fn new(batch: Batch, kind: StepKind) -> Self {
        Self { batch: Arc::new(batch), kind, is_bound: false }
    }

    /// Returns whether steps must be joined, or save a log entry that way. If not, the first one
    /// should be submitted alone, which needs no fork.
    #[must_use]
    pub fn should_join(steps: &[Self]) -> bool {
        steps.first().is_some_and(|first| first.is_bound)
            || steps.iter().filter(|step| step.batch.has_writes()).nth(1).is_some()
    }

    /// Returns the longest prefix of at most `count` steps that splits no WATCH block. It includes
    /// the first step or block in any case.
    #[must_use]
    pub fn prefix(steps: &[Self], count: usize) -> &[Self] {
        let is_end = |step: &Self| !step.is_bound;
        let last = steps[..count.min(steps.len())].iter().rposition(is_end);
        last.or_else(|| steps.iter().position(is_end)).map_or(steps, |last| &steps[..=last])
    }
}

impl Batch {
    /// Joins the steps of a pipeline. The result counts as a speculative write, and no command may
    /// be added to it. The store may answer only a prefix of its commands.
    #[must_use]
    pub fn join(steps: Vec<Step>) -> Self {
        let mut joined = Self::new();
        joined.properties.has_scripts_or_steps = true;
        joined.encoder.begin_entry();
        steps.iter().for_each(|step| joined.encoder.require(step.batch.required_level()));
        joined.set_steps(steps);
        joined
    }

    pub(in crate::keyspace::engine) fn set_steps(&mut self, steps: Vec<Step>) {
        self.encoder.len = steps.iter().map(|step| step.batch.len()).sum();
        // For the audit trail. Each step is authorized by its own caller.
        self.routing.caller = steps.first().and_then(|first| first.batch.routing.caller.clone());
        let extras = self.extras.get_or_insert_default();
        extras.step_bytes = steps.iter().map(|step| step.batch.size()).sum();
        extras.steps = steps;
    }

    /// Returns the steps of a joined batch. Any other batch has none.
    #[must_use]
    pub fn steps(&self) -> &[Step] {
        self.extras.as_deref().map_or(&[], |extras| &extras.steps)
    }

    /// Shortens a joined batch to [`Step::prefix`]. If those steps gain nothing from being joined,
    /// it becomes the ordinary batch of its first step.
    pub fn keep_steps(&mut self, count: usize) {
        let kept = Step::prefix(self.steps(), count);
        if Step::should_join(kept) {
            if kept.len() < self.steps().len() {
                self.set_steps(kept.to_vec());
            }
        } else if let Some(first) = kept.first() {
            let mut first = Self::clone(&first.batch);
            first.routing.inherit(&mut self.routing);
            if let Some(client) = self.client().filter(|_| first.needs_client()) {
                first.set_client(Arc::clone(client));
            }
            // An earlier attempt may have run more steps, so a retry is logged even if it reads.
            if first.has_writes() || self.is_retry() {
                first.inherit_dedup_id(self);
            }
            *self = first;
        }
    }
}

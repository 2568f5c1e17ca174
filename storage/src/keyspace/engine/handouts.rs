//! Circuit breaker for queues at `maxmemory`: withholds jobs that would only fail.
//!
//! The [`reserve`](super::reserve) lets a worker take a job, but the limit still refuses most of
//! the job's own writes. A whole backlog could then use up its attempts in seconds. So the leader
//! counts the *handouts* of each queue, which are the requests that take an element and return it.
//! It *withholds* a queue if the data has not shrunk, and its handouts are followed by refused
//! writes. A request that names the queue is a producer or a worker, so its refusal does not count.
//!
//! A handout from a withheld queue gets OOM, unless it shrinks the data. The queue is released when
//! the data is smaller than at any time since its first handout, and for another try after a wait.
//! That wait is short if the data was shrinking, because another queue may have grown meanwhile.
//!
//! Refused requests are not logged, so this state is not replicated. Only the leader uses it, to
//! decide what to propose.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::batch::Batch;
use super::blame::estimate_or;
use super::handout_rules::{Handout, HandoutRules, KeyId, Records};
use super::keyspace::Keyspace;
use super::reserve;
use crate::keyspace::primitives::hash;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::memory::Growth;

/// A refusal adds this much to a queue's score, and a handout subtracts one. The score therefore
/// rises if more than one job in eight fails.
const REFUSAL_SCORE: u32 = 8;
/// The score at which a queue is withheld. Workers that start together need some time to free
/// their first job, and unrelated writes may be refused meanwhile.
const WITHHELD_SCORE: u32 = 16 * REFUSAL_SCORE;
/// The most recent handouts of a queue that later refusals are attributed to.
const OPEN_HANDOUTS_MAX: u32 = 32;
/// The wait before a withheld queue gets another try. It doubles each time.
const FIRST_RETRY_MS: u64 = 60_000;
/// The first wait if the data shrank during the queue's last handouts.
const SHRINKING_RETRY_MS: u64 = 2_000;
/// The size of the data is compared after every this many handouts.
const SAMPLE_HANDOUTS: u32 = 8;
/// Further queues are not watched.
const QUEUES_MAX: usize = 1024;
/// The job records of at least this many handouts are remembered.
const RECORDS_MIN: usize = 2048;

#[derive(Debug, Default)]
struct Queue {
    /// The smallest size of the data since the first handout.
    lowest_bytes: u64,
    /// The handouts to which no refusal has been attributed.
    open: u32,
    score: u32,
    /// The time of the next try, while the queue is withheld.
    retry_at_ms: Option<u64>,
    retries: u32,
    /// The size of the data at the last sample, and the handouts since.
    sample: (u64, u32),
    /// Whether the last sample was smaller than the one before.
    is_shrinking: bool,
}

impl Queue {
    fn is_withheld(&self) -> bool {
        self.score >= WITHHELD_SCORE
    }

    fn new(used_bytes: u64) -> Self {
        Self { lowest_bytes: used_bytes, sample: (used_bytes, 0), ..Self::default() }
    }

    fn note_handout(&mut self, used_bytes: u64) {
        self.open = OPEN_HANDOUTS_MAX.min(self.open + 1);
        self.score -= u32::from(self.score > 0 && !self.is_withheld());
        self.sample.1 += 1;
        if self.sample.1 == SAMPLE_HANDOUTS {
            (self.is_shrinking, self.sample) = (used_bytes < self.sample.0, (used_bytes, 0));
        }
    }

    fn update(&mut self, used_bytes: u64, refusals: u32, now_ms: u64) {
        if used_bytes < self.lowest_bytes {
            *self = Self::new(used_bytes);
        }
        let attributed = refusals.min(self.open);
        self.open -= attributed;
        self.score = WITHHELD_SCORE.min(self.score + attributed * REFUSAL_SCORE);
        let wait_ms = match self.is_shrinking {
            true => SHRINKING_RETRY_MS,
            false => FIRST_RETRY_MS << self.retries.min(10),
        };
        if self.is_withheld() && now_ms >= *self.retry_at_ms.get_or_insert(now_ms + wait_ms) {
            (self.score, self.open) = (WITHHELD_SCORE - REFUSAL_SCORE / 2, 0);
            (self.retry_at_ms, self.retries) = (None, self.retries + 1);
            if std::mem::take(&mut self.is_shrinking) {
                self.lowest_bytes = used_bytes;
            }
        }
    }
}

/// How the leader is to run a write without scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoutRoute {
    /// As an ordinary log entry.
    Log,
    /// In a speculation, which shows whether the request makes a handout, or lets it record a job.
    Speculate,
    /// Not at all: each of its commands gets OOM.
    Refuse,
}

/// The queues that have handed out jobs since memory became full.
#[derive(Debug, Default)]
pub struct Handouts {
    queues: BTreeMap<KeyId, Queue>,
    /// These outlast a moment below the limit, because their jobs may still run.
    records: Option<Arc<Records>>,
}

impl Handouts {
    /// Returns whether any queue is watched.
    #[inline]
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Returns whether any queue is withheld.
    #[must_use]
    pub fn withholds_any(&self) -> bool {
        self.queues.values().any(Queue::is_withheld)
    }

    /// Returns the rules for a speculation that starts now.
    #[must_use]
    pub fn rules(&self) -> HandoutRules {
        let withheld = self.queues.iter().filter(|(_, queue)| queue.is_withheld());
        let withheld = withheld.map(|(id, _)| *id).collect();
        HandoutRules { withheld, records: self.records.clone(), made: Vec::new() }
    }

    /// Counts a handout that `keyspace` has not applied yet.
    pub fn note(&mut self, Handout { queue: id, records }: Handout, keyspace: &Keyspace) {
        if self.queues.len() < QUEUES_MAX || self.queues.contains_key(&id) {
            let used_bytes = keyspace.used_memory();
            self.queues.entry(id).or_insert(Queue::new(used_bytes)).note_handout(used_bytes);
        }
        for record in records {
            let [current, previous] = Arc::make_mut(self.records.get_or_insert_default());
            if current.len() >= RECORDS_MIN {
                *previous = std::mem::take(current);
            }
            current.insert(record, id);
        }
    }

    /// Follows the size of the data, and counts the refusals of requests that name no watched
    /// queue. `now_ms` is monotonic.
    pub fn update(&mut self, keyspace: &Keyspace, refusals: u32, now_ms: u64) {
        if !keyspace.is_full() {
            self.queues.clear();
        }
        for queue in self.queues.values_mut() {
            queue.update(keyspace.used_memory(), refusals, now_ms);
        }
    }

    /// Returns whether a new request names a watched queue.
    #[must_use]
    pub fn names_queue(&self, batch: &Batch) -> bool {
        estimate_or(false, || batch.commands(), || self.names_queue_unguarded(batch))
    }

    fn names_queue_unguarded(&self, batch: &Batch) -> bool {
        let mut call = Args::default();
        let batches = batch.steps().iter().map(|step| &*step.batch).chain([batch]);
        for mut commands in batches.map(Batch::written) {
            while let Ok(Some(spec)) = commands.next(&mut call) {
                let args = call.from(0);
                let mut keys = spec.keys(args).filter_map(|place| args.get(place));
                if keys.any(|key| self.queues.contains_key(&(commands.db(), hash::position(key)))) {
                    return true;
                }
            }
        }
        false
    }

    /// Decides how a write without scripts runs, and counts the handouts of its single commands.
    #[inline]
    pub fn route(&mut self, batch: &Batch, keyspace: &Keyspace) -> HandoutRoute {
        // Unapplied entries may fill the memory before a transaction runs.
        let is_single = || batch.len() == 1 && !batch.has_command_id();
        if batch.records_job() && (batch.is_atomic() || is_single() && keyspace.is_full()) {
            return HandoutRoute::Speculate;
        }
        if !keyspace.is_full() {
            return HandoutRoute::Log;
        }
        estimate_or(
            HandoutRoute::Log,
            || batch.commands(),
            || self.route_when_full(batch, keyspace),
        )
    }

    #[cold]
    fn route_when_full(&mut self, batch: &Batch, keyspace: &Keyspace) -> HandoutRoute {
        if batch.memory.growth < Growth::Arguments
            || keyspace.cache_bytes() > 0
            || !keyspace.cluster().level.has_drain_reserve()
        {
            return HandoutRoute::Log;
        }
        if batch.is_atomic() {
            let may_take_work = reserve::may_take_work(batch.written());
            return if may_take_work { HandoutRoute::Speculate } else { HandoutRoute::Log };
        }
        let (mut commands, mut call, mut withheld) = (batch.written(), Args::default(), 0);
        while let Ok(Some(spec)) = commands.next(&mut call) {
            let Some(queue) = reserve::source_of_move(spec, call.from(0), commands.db()) else {
                continue;
            };
            if self.queues.get(&queue).is_some_and(Queue::is_withheld) {
                withheld += 1;
            } else if keyspace.reader().select(commands.db()).get(call.at(0)).is_some() {
                self.note(Handout { queue, records: Vec::new() }, keyspace);
            }
        }
        // An earlier attempt may have run, and only the log can tell.
        let may_refuse = !batch.is_retry() && batch.idempotency_key().is_none();
        if withheld == batch.len() && may_refuse { HandoutRoute::Refuse } else { HandoutRoute::Log }
    }
}

//! The jobs that workers have just taken off lists, while memory is nearly full.
//!
//! Many workers pop a job, and record it as started or unacknowledged in a later request, often on
//! another connection. If `maxmemory` refused that request, the job would be lost. So the leader
//! remembers the elements that pops have returned. A request that stores one of them in hashes,
//! sets or sorted sets *records* that job, and may use the [`reserve`].
//!
//! This state is not replicated: the leader runs such a request on a fork, and logs its effects.

use std::collections::VecDeque;

use memchr::memmem::Finder;

use super::batch::Batch;
use super::blame::estimate_or;
use super::keyspace::Keyspace;
use super::{memory, reserve};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::memory::QueueRole;

/// The most jobs that are remembered. Each request that may be a record is compared with them all.
const JOBS_MAX: usize = 512;
/// A worker that has not recorded its job by then has failed.
const REMEMBERED_MS: u64 = 60_000;
/// A worker records a job in several steps. The bound keeps an equal value from other clients from
/// using the reserve for long.
const REQUESTS_PER_JOB: u8 = 8;
/// A job is identified by this many of its last bytes. Jobs often begin alike.
const JOB_TAIL_BYTES: usize = 32;
/// A shorter element would be found in unrelated requests.
const JOB_BYTES_MIN: usize = 4;
/// A record may wrap the job, so this many of the last bytes of each argument are searched.
const ARGUMENT_TAIL_BYTES: usize = 1 << 10;
/// The most bytes of one request that are searched.
const SEARCHED_BYTES_MAX: usize = 8 << 10;

#[derive(Debug)]
struct Job {
    tail: Finder<'static>,
    taken_ms: u64,
    requests_left: u8,
}

/// The latest jobs that pops have returned, oldest first.
#[derive(Debug, Default)]
pub struct TakenJobs(VecDeque<Job>);

impl TakenJobs {
    /// Returns whether writes may be refused soon, so that taken jobs must be remembered.
    #[inline]
    #[must_use]
    pub fn are_needed(keyspace: &Keyspace) -> bool {
        let limit = keyspace.cluster().maxmemory();
        limit > 0
            && keyspace.used_memory().saturating_add(2 * memory::slack(limit)) > limit
            && keyspace.cache_bytes() == 0
            && keyspace.cluster().level.has_drain_reserve()
    }

    /// Returns the commands of a request that may take jobs, with the positions of their replies.
    #[must_use]
    pub fn takes_of(batch: &Batch) -> Vec<(usize, &'static Spec)> {
        let (mut takes, mut position) = (Vec::new(), 0);
        let batches = [batch].into_iter().chain(batch.steps().iter().map(|step| &*step.batch));
        for mut commands in batches.flat_map(Batch::commands) {
            while let Ok(Some((spec, _))) = commands.skip() {
                takes.extend(is_take(spec).then_some((position, spec)));
                position += 1;
            }
        }
        takes
    }

    /// Remembers the jobs in a command's reply, if it has taken any. `now_ms` is monotonic.
    pub fn note(&mut self, spec: &Spec, reply: &Reply, now_ms: u64) {
        // A command that blocks, or pops from the first of several keys, also returns the key.
        let jobs = match reply {
            _ if !is_take(spec) => return,
            Reply::Array(items) => match &items[..] {
                [_, Reply::Array(jobs)] => &jobs[..],
                [_, job] if spec.blocks_on.is_some() => std::slice::from_ref(job),
                jobs => jobs,
            },
            job => std::slice::from_ref(job),
        };
        for job in jobs.iter().take(JOBS_MAX) {
            if let Reply::Bulk(job) = job
                && job.len() >= JOB_BYTES_MIN
            {
                if self.0.len() == JOBS_MAX {
                    self.0.pop_front();
                }
                let tail = Finder::new(tail(job, JOB_TAIL_BYTES)).into_owned();
                self.0.push_back(Job { tail, taken_ms: now_ms, requests_left: REQUESTS_PER_JOB });
            }
        }
    }

    /// Marks a new request if it records a taken job.
    pub fn mark(&mut self, batch: &mut Batch, now_ms: u64) {
        while self.0.pop_front_if(|job| job.taken_ms + REMEMBERED_MS < now_ms).is_some() {}
        if self.0.is_empty() {
            return;
        }
        let stored = estimate_or(Vec::new(), || batch.commands(), || stored_bytes(batch));
        if stored.is_empty() {
            return;
        }
        let is_recorded =
            |job: &&mut Job| job.requests_left > 0 && job.tail.find(&stored).is_some();
        if let Some(job) = self.0.iter_mut().rev().find(is_recorded) {
            job.requests_left -= 1;
            batch.set_records_job();
        }
    }
}

fn is_take(spec: &Spec) -> bool {
    spec.flags.contains(Flags::CAT_LIST)
        && matches!(spec.queue_role(&[]), QueueRole::Removes | QueueRole::Moves)
}

fn tail(bytes: &[u8], length: usize) -> &[u8] {
    &bytes[bytes.len().saturating_sub(length)..]
}

/// Returns the ends of the keys and values with which a request adds to possible job records.
fn stored_bytes(batch: &Batch) -> Vec<u8> {
    let (mut stored, mut call) = (Vec::new(), Args::default());
    let batches = batch.steps().iter().map(|step| &*step.batch).chain([batch]);
    for mut commands in batches.map(Batch::written) {
        while stored.len() < SEARCHED_BYTES_MAX
            && let Ok(Some(spec)) = commands.next(&mut call)
        {
            let args = call.from(0);
            if reserve::adds_to_record(spec, args) {
                let bytes = args.iter().flat_map(|arg| tail(arg, ARGUMENT_TAIL_BYTES));
                stored.extend(bytes.take(SEARCHED_BYTES_MAX - stored.len()));
            }
        }
    }
    stored
}

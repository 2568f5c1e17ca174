//! Script scheduling on the leader: batches with scripts run on a worker thread, in jobs.
//!
//! ```text
//! log   … 7 8 │ 9 10 │          8 is applied; 9 and 10 are not
//! job           fork at 8, apply 9 and 10, run scripts A, B and C
//! log   … 7 8   9 10 │ A C │    B only read: it replies after A commits and a ReadIndex round
//! ```
//!
//! A job's effects are valid only directly after the log that it saw, so other writes are held
//! until it ends. Heartbeats, replication and reads continue. Nothing of a job is in the log before
//! it ends, so a loss of leadership ends its requests as not done.
//!
//! A and C share one entry if they write different keys.
//!
//! After a long job, the next one waits for followers to confirm their woken clients (see
//! `wakeups`). Those clients' pops could otherwise be proposed only after two more jobs.
//!
//! If a job's effects are appended unchanged, the next job reuses its [`Fork`] of the keyspace.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use raftkv_raft::Raft;
use raftkv_storage::keyspace::command::{Access, Args, Batch, EntryHeader, Spec};
use raftkv_storage::keyspace::memory::{Handout, Handouts};
use raftkv_storage::keyspace::reshard::is_control;
use raftkv_storage::keyspace::script::{
    Evaluated, Interpreter, SharedEntry, Speculation, is_killed,
};
use raftkv_storage::keyspace::{Keyspace, Lookups, Reply, panics};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{EntryId, Index, NodeId, Payload};

use super::blocked::BlockedClients;
use super::loan::{Awaited, Loan};
use crate::state_machine::applier::{Applier, Fork};
use crate::state_machine::clock::Clock;
use crate::state_machine::context::ReplicaContext;
use crate::state_machine::outbox::{Outbox, RequestId};
use crate::state_machine::script_delay::ScriptDelay;

const JOB_REQUESTS_MAX: usize = 1024;
/// A job ends early once its effects and replies reach this size. No job starts while the
/// unapplied entries exceed it, which bounds both the log and the work of forking.
const JOB_BYTES_MAX: usize = 4 << 20;
/// The fork is dropped once no job has ended for this long.
const FORK_IDLE_MS: u64 = 500;
/// Clients may give up on a write that is held for longer than this.
const LONG_HOLD_TICKS: u64 = 100;
/// After a wait of this length for the script thread, a blocking command's client may have left.
const LATE_MS: u64 = 100;
/// A request that has not started by then is refused, before its client's own timeout.
pub const QUEUE_TIMEOUT_MS: u64 = 8_000;

/// Access to the running script from the event loop.
pub trait ScriptControl: fmt::Debug + Send + Sync {
    /// Answers a command that must not wait for the running script, such as SCRIPT KILL. Returns
    /// `None` for any other command.
    fn intercept(&self, spec: &'static Spec, args: &[&[u8]]) -> Option<Reply>;

    /// Returns how long ago a script last made a new change to the data, in milliseconds.
    fn time_since_progress_ms(&self) -> Option<u64> {
        None
    }
}

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) request: RequestId,
    pub(super) batch: Box<Batch>,
    pub(super) awaited: Awaited,
    since_ms: u64,
}

/// A job for the script thread.
#[derive(Debug)]
pub struct ScriptWork {
    job: u64,
    speculation: Box<Speculation>,
    unapplied: Vec<(Index, Bytes)>,
    /// The last entry of the leader's log.
    last: EntryId,
    started_ms: u64,
    requests: Vec<(Queued, EntryHeader)>,
    loan: Loan,
    has_blocked_clients: bool,
    entry_bytes_max: usize,
}

/// The result of [`ScriptWork::run`].
#[derive(Debug)]
pub struct ScriptsDone {
    job: u64,
    results: Vec<ScriptResult>,
    not_run: Vec<Queued>,
    fork: Option<Fork>,
    handouts: Vec<Handout>,
    /// The unapplied entry that has panicked on the fork, or zero.
    awaited: Index,
}

impl ScriptsDone {
    /// Returns whether the job has left requests for the next one.
    pub fn has_yielded(&self) -> bool {
        !self.not_run.is_empty()
    }
}

#[derive(Debug)]
pub(super) struct ScriptResult {
    pub(super) queued: Queued,
    /// The last entry that the request saw. The log must still end there.
    pub(super) after: EntryId,
    pub(super) stamp: EntryHeader,
    pub(super) evaluated: Evaluated,
    /// Whether its effects are in the entry `after`, which an earlier request has begun.
    pub(super) is_part: bool,
    pub(super) lookups: Lookups,
    /// The keys that it has used, for its read report.
    pub(super) accesses: Option<Vec<Access>>,
    /// The blocked clients that its effects serve.
    pub(super) served: Vec<(RequestId, Reply)>,
}

impl ScriptWork {
    /// Evaluates requests until `should_yield`, which is asked after each one. The rest return to
    /// the queue, so that a long job delays neither its first replies nor the held writes.
    /// `should_yield` gets the last speculative entry and the state after it, which applying the
    /// log must reproduce.
    #[must_use]
    pub fn run(
        self,
        interpreter: &mut dyn Interpreter,
        mut should_yield: impl FnMut(EntryId, &Keyspace) -> bool,
    ) -> ScriptsDone {
        let Self { job, mut speculation, unapplied, last, requests, mut loan, .. } = self;
        for (index, payload) in unapplied {
            // The keyspace reports the panic when it applies this entry.
            if panics::catch(|| speculation.apply(index, payload)).is_err() {
                let not_run = requests.into_iter().map(|(queued, _)| queued).collect();
                return ScriptsDone {
                    job,
                    results: Vec::new(),
                    not_run,
                    fork: None,
                    handouts: Vec::new(),
                    awaited: index,
                };
            }
        }
        let mut results: Vec<ScriptResult> = Vec::with_capacity(requests.len());
        let (mut tip, mut bytes, bytes_max) = (last, 0, self.entry_bytes_max);
        // The last entry, and the position of the result that holds its effects.
        let (mut entry, mut first) = (SharedEntry::new(bytes_max), 0);
        let (mut requests, mut prefetched) = (requests.into_iter(), 0);
        while let Some((queued, stamp)) = requests.next() {
            if prefetched == 0 {
                prefetched =
                    speculation.prefetch(requests.as_slice().iter().map(|it| &*it.0.batch));
            }
            prefetched -= 1;
            let (after, batch, is_last) = (tip, &queued.batch, requests.len() == 0);
            // An entry that serves blocked clients holds only one request.
            if !queued.awaited.is_empty() || is_last && self.has_blocked_clients {
                entry.close();
            }
            let next = (tip.index + 1, stamp);
            speculation.set_late(queued.since_ms + LATE_MS < self.started_ms);
            let ((mut evaluated, is_part), served) =
                loan.offer(&queued.awaited, &mut speculation, |speculation| {
                    speculation.evaluate_shared(batch, next, bytes_max, &mut entry, interpreter)
                });
            bytes += evaluated.effects.as_ref().map_or(0, Batch::size);
            if let Some(part) = evaluated.effects.take_if(|_| is_part) {
                let effects = results[first].evaluated.effects.as_mut();
                effects.expect("that request has begun the entry").append_part(&part, stamp.seed);
            } else if let Some(effects) = &evaluated.effects {
                (tip.index, first) = (tip.index + 1, results.len());
                if !is_last {
                    entry.begin(effects);
                }
            }
            let replies = evaluated.replies.iter().chain(served.iter().map(|(_, reply)| reply));
            bytes += replies.map(Reply::bytes).sum::<usize>();
            let (lookups, accesses) = (speculation.take_lookups(), speculation.take_accesses());
            results.push(ScriptResult {
                queued,
                after,
                stamp,
                evaluated,
                is_part,
                lookups,
                accesses,
                served,
            });
            if bytes > JOB_BYTES_MAX
                || speculation.is_broken()
                || should_yield(tip, speculation.tip())
            {
                break;
            }
        }
        let handouts = speculation.take_handouts();
        let fork = speculation.suspend().then_some(Fork { speculation, last: tip });
        let not_run = requests.map(|(queued, _)| queued).collect();
        ScriptsDone { job, results, not_run, fork, handouts, awaited: 0 }
    }
}

/// The requests that wait for the script thread, or because of it.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    queue: VecDeque<Queued>,
    /// The number of the running job, and its requests.
    running: Option<(u64, Vec<RequestId>)>,
    /// The requests of the running job that must not start if they return to the queue.
    withdrawn: BTreeSet<RequestId>,
    /// Until when the next job waits for woken clients, once it has begun to.
    yields_until_ms: Option<u64>,
    last_job: u64,
    last_job_started_ms: u64,
    last_job_ended_ms: u64,
    pub(super) delay: ScriptDelay,
    /// Whether the caller has a script thread, that is, has ever reported it idle.
    has_thread: bool,
    /// Whether the next job waits for entries to be applied. Writes are then held too, or they
    /// could starve it.
    is_stalled: bool,
    /// No job starts before this entry is applied, because it has panicked on a fork.
    awaited: Index,
    /// The writes that wait for a job, or for evictions.
    held_writes: VecDeque<(RequestId, Batch)>,
    /// The ticks for which the running job has held writes back.
    held_ticks: u64,
    /// The replies of scripts without effects, each with the last index that it saw.
    uncommitted_reads: VecDeque<(Index, RequestId, Vec<Reply>)>,
    control: Option<Arc<dyn ScriptControl>>,
}

impl Scripts {
    pub(super) fn set_control(&mut self, control: Arc<dyn ScriptControl>) {
        self.control = Some(control);
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether the last job ran so long that clients may have left meanwhile.
    pub(super) fn was_long(&self) -> bool {
        self.last_job_started_ms + LATE_MS < self.last_job_ended_ms
    }

    pub(super) fn has_thread(&self) -> bool {
        self.has_thread
    }

    pub(super) fn holds_writes(&self) -> bool {
        self.is_running() || self.is_stalled
    }

    pub(super) fn hold(&mut self, request: RequestId, batch: Batch) {
        self.held_writes.push_back((request, batch));
    }

    /// Takes the oldest held write that may be proposed now.
    pub(super) fn release_write(&mut self, cx: &ReplicaContext<'_>) -> Option<(RequestId, Batch)> {
        let at = self.held_writes.iter().position(|it| !cx.is_paused() || is_control(&it.1))?;
        if self.holds_writes() { None } else { self.held_writes.remove(at) }
    }

    /// Counts a tick. Once writes have been held for long, drops those that `withdraw` selects.
    pub(super) fn tick_held(&mut self, mut withdraw: impl FnMut(RequestId) -> bool) {
        self.held_ticks = if self.holds_writes() { self.held_ticks + 1 } else { 0 };
        if self.held_ticks >= LONG_HOLD_TICKS {
            self.held_writes.retain(|(request, _)| !withdraw(*request));
        }
    }

    pub(super) fn submit(
        &mut self,
        request: RequestId,
        batch: Batch,
        clock: &Clock,
        outbox: &mut Outbox,
    ) {
        let (awaited, since_ms) = (Awaited::default(), clock.monotonic_ms());
        let batch = Box::new(batch);
        match self.intercept(&batch) {
            Some(reply) => outbox.respond(request, Ok(vec![reply])),
            None => self.queue.push_back(Queued { request, batch, awaited, since_ms }),
        }
    }

    /// Refuses a request whose client has left, unless it has started.
    pub(super) fn withdraw(&mut self, request: RequestId, outbox: &mut Outbox) {
        if self.running.as_ref().is_some_and(|(_, requests)| requests.contains(&request)) {
            self.withdrawn.insert(request);
        } else if let Some(at) = self.queue.iter().position(|queued| queued.request == request) {
            self.queue.remove(at);
            outbox.respond(request, Err(Error::Unavailable(Unavailable::Busy)));
        } else if let Some(at) = self.held_writes.iter().position(|held| held.0 == request) {
            self.held_writes.remove(at);
            outbox.respond(request, Err(Error::Unavailable(Unavailable::Busy)));
        }
    }

    pub(super) fn held_write(&mut self, request: RequestId) -> Option<&mut Batch> {
        self.held_writes.iter_mut().find(|held| held.0 == request).map(|held| &mut held.1)
    }

    /// After a job, refuses the withdrawn requests, and those that repeat a killed one. A client
    /// that times out often sends its request again, and each attempt would need another kill.
    fn refuse_unwanted(&mut self, results: &[ScriptResult], outbox: &mut Outbox) {
        let killed = results.iter().filter(|it| it.evaluated.replies.iter().any(is_killed));
        let killed: Vec<_> = killed.map(|result| &*result.queued.batch).collect();
        let withdrawn = std::mem::take(&mut self.withdrawn);
        if killed.is_empty() && withdrawn.is_empty() {
            return;
        }
        self.queue.retain(|Queued { request, batch, .. }| {
            let is_unwanted =
                withdrawn.contains(request) || killed.iter().any(|it| batch.repeats(it));
            if is_unwanted {
                outbox.respond(*request, Err(Error::Unavailable(Unavailable::Busy)));
            }
            !is_unwanted
        });
    }

    /// Returns whether the next job waits for followers to confirm their woken clients. It waits
    /// at most half as long as the last job ran.
    fn yields_to_wakeups(&mut self, blocked: &BlockedClients, now_ms: u64) -> bool {
        let wait_ms = self.last_job_ended_ms.saturating_sub(self.last_job_started_ms) / 2;
        self.was_long()
            && blocked.wakeups.awaits_confirmation()
            && now_ms < *self.yields_until_ms.get_or_insert(now_ms + wait_ms)
    }

    fn intercept(&self, batch: &Batch) -> Option<Reply> {
        let control = self.control.as_ref().filter(|_| batch.len() == 1)?;
        let mut args = Args::default();
        let spec = batch.written().next(&mut args).ok()??;
        control.intercept(spec, args.from(0))
    }

    /// Refuses the requests that have waited too long. The progress of a long job gives them more
    /// time.
    pub(super) fn expire(&mut self, clock: &Clock, outbox: &mut Outbox) {
        let now_ms = clock.monotonic_ms();
        if self.is_running()
            && let Some(ago_ms) = self.control.as_ref().and_then(|it| it.time_since_progress_ms())
        {
            self.delay.note_progress(self.last_job_started_ms, now_ms.saturating_sub(ago_ms));
        }
        let timeout_ms = QUEUE_TIMEOUT_MS + self.delay.ms(now_ms);
        let is_late = |queued: &mut Queued| queued.since_ms + timeout_ms < now_ms;
        while let Some(late) = self.queue.pop_front_if(is_late) {
            outbox.respond(late.request, Err(Error::Unavailable(Unavailable::Busy)));
        }
        self.is_stalled &= !self.queue.is_empty();
    }

    /// Starts a job with the queued requests, unless too much of the log is unapplied.
    pub(super) fn start(
        &mut self,
        awaits_eviction: bool,
        blocked: &mut BlockedClients,
        handouts: &Handouts,
        cx: &mut ReplicaContext<'_>,
    ) -> Option<ScriptWork> {
        self.has_thread = true;
        let must_wait = awaits_eviction || self.is_running() || cx.raft.is_transferring();
        if self.queue.is_empty() || must_wait || cx.is_paused() {
            let idle_from_ms = self.last_job_ended_ms + FORK_IDLE_MS;
            cx.applier.fork.take_if(|_| cx.clock.monotonic_ms() >= idle_from_ms);
            return None;
        }
        if self.yields_to_wakeups(blocked, cx.clock.monotonic_ms()) {
            self.is_stalled = false;
            return None;
        }
        let unapplied = unapplied_commands(cx.raft, cx.applier);
        let unapplied = unapplied.filter(|it| it.first().is_none_or(|it| it.0 > self.awaited));
        self.is_stalled = unapplied.is_none();
        let (unapplied, last, entry_bytes_max) = (unapplied?, cx.raft.last(), cx.entry_bytes_max());
        let requests = self.queue.drain(..self.queue.len().min(JOB_REQUESTS_MAX));
        let mut requests: Vec<_> = requests.map(|queued| (queued, cx.stamp())).collect();
        for (queued, _) in &mut requests {
            queued.awaited.find(&queued.batch, blocked);
        }
        self.last_job += 1;
        (self.held_ticks, self.yields_until_ms) = (0, None);
        self.last_job_started_ms = cx.clock.monotonic_ms();
        let job = self.last_job;
        self.running = Some((job, requests.iter().map(|(queued, _)| queued.request).collect()));
        // Only another leader can have replaced entries that the fork reflects.
        let mut speculation =
            match cx.applier.fork.take().filter(|fork| fork.last.term == last.term) {
                Some(Fork { mut speculation, .. }) => {
                    speculation.resume(cx.applier.keyspace());
                    speculation
                }
                None => Box::new(Speculation::new(cx.applier.keyspace())),
            };
        speculation.follow_handouts(handouts);
        let loan = Loan::new(requests.iter().map(|(queued, _)| &queued.awaited), blocked);
        Some(ScriptWork {
            job,
            speculation,
            unapplied,
            last,
            started_ms: self.last_job_started_ms,
            requests,
            loan,
            has_blocked_clients: blocked.has_queued(),
            entry_bytes_max,
        })
    }

    /// Ends the running job and returns its results. An abandoned job has none.
    pub(super) fn finish(
        &mut self,
        done: ScriptsDone,
        handouts: &mut Handouts,
        cx: &mut ReplicaContext<'_>,
    ) -> Vec<ScriptResult> {
        if self.running.take_if(|(job, _)| *job == done.job).is_none() {
            // Drop the result on a worker: it may hold the last reference to keys deleted since.
            cx.outbox.discard(Box::new(done));
            return Vec::new();
        }
        (cx.applier.fork, self.last_job_ended_ms) = (done.fork, cx.clock.monotonic_ms());
        self.awaited = done.awaited;
        self.requeue(done.not_run.into_iter());
        self.refuse_unwanted(&done.results, cx.outbox);
        done.handouts.into_iter().for_each(|it| handouts.note(it, cx.applier.keyspace()));
        done.results
    }

    pub(super) fn abandon(&mut self, outbox: &mut Outbox) {
        for request in self.running.take().into_iter().flat_map(|(_, requests)| requests) {
            outbox.respond(request, Err(Error::Unavailable(Unavailable::Busy)));
        }
    }

    pub(super) fn requeue(&mut self, requests: impl DoubleEndedIterator<Item = Queued>) {
        requests.rev().for_each(|queued| self.queue.push_front(queued));
    }

    /// Holds the replies of a script without effects until the entries that it saw are applied.
    pub(super) fn await_commit(&mut self, index: Index, request: RequestId, replies: Vec<Reply>) {
        self.uncommitted_reads.push_back((index, request, replies));
    }

    pub(super) fn next_committed(&mut self, applied: Index) -> Option<(RequestId, Vec<Reply>)> {
        let read = self.uncommitted_reads.pop_front_if(|(index, ..)| *index <= applied);
        read.map(|(_, request, replies)| (request, replies))
    }

    pub(super) fn refuse_reads_from(&mut self, index: Index, outbox: &mut Outbox) {
        while let Some((_, request, _)) = self.uncommitted_reads.pop_back_if(|it| it.0 >= index) {
            outbox.respond(request, Err(Error::Unavailable(Unavailable::Busy)));
        }
    }

    /// Ends all requests as not done, after a loss of leadership.
    pub(super) fn redirect_all(&mut self, leader: Option<NodeId>, outbox: &mut Outbox) {
        let running = self.running.take().into_iter().flat_map(|(_, requests)| requests);
        let queued = self.queue.drain(..).map(|queued| queued.request);
        let held = self.held_writes.drain(..).map(|(request, _)| request);
        let reads = self.uncommitted_reads.drain(..).map(|(_, request, _)| request);
        for request in running.chain(queued).chain(held).chain(reads) {
            outbox.redirect(request, leader);
        }
        self.is_stalled = false;
    }
}

/// Returns the entries that a fork must apply, or `None` if that would be too much work. It also
/// waits for edits of long strings, which the keyspace could not make in place beside a fork.
fn unapplied_commands(raft: &Raft, applier: &Applier) -> Option<Vec<(Index, Bytes)>> {
    if applier.is_offloaded() {
        return None;
    }
    let (mut commands, mut bytes_left) = (Vec::new(), JOB_BYTES_MAX);
    for entry in applier.unapplied(raft) {
        if let Payload::Command(payload) = &entry.payload {
            bytes_left = bytes_left.checked_sub(payload.len())?;
            let is_new = applier.fork.as_ref().is_none_or(|fork| !fork.reflects(entry.id));
            if is_new && applier.keyspace().edits_long_string(payload) {
                return None;
            }
            commands.push((entry.id.index, payload.clone()));
        }
    }
    Some(commands)
}

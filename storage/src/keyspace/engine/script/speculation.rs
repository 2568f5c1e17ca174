//! Speculative execution: evaluates scripts, joined batches and the transactions that may reach a
//! limit, ahead of the commit index.
//!
//! One batch becomes at most one log entry, or a [part](super::sharing) of one. An aborted script
//! is rolled back by forking again and replaying the writes before it. A savepoint per script would
//! copy every value that it touches.
//!
//! The commands of a batch share a timestamp and a reply limit. A pipeline that outgrows either is
//! evaluated only in part, and its client submits the rest as a new batch ([`Batch::divisible`]).

use std::sync::Arc;

use bytes::Bytes;

use super::cursor::Cursor;
use super::host::{Aborted, Host};
use super::sharing::SharedEntry;
use super::waiters::Waiters;
use crate::keyspace::db::idempotency::KEY_OUT_OF_MEMORY;
use crate::keyspace::db::lookups::Lookups;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::engine::blame;
use crate::keyspace::engine::dedup::{self, RequestIds};
use crate::keyspace::engine::entry::{EntryHeader, Prelude};
use crate::keyspace::engine::execute::WHOLE_BYTES;
use crate::keyspace::engine::handout_rules::{Handout, HandoutRules};
use crate::keyspace::engine::handouts::Handouts;
use crate::keyspace::engine::keyspace::Keyspace;
use crate::keyspace::engine::logged_replies;
use crate::keyspace::engine::memory::has_refused_every_write;
use crate::keyspace::engine::prefetch::prefetch_requests;
use crate::keyspace::engine::read_report::{Access, AccessLog};
use crate::keyspace::primitives::panics::{self, NOT_EXECUTED, Panic, TRANSACTION_NOT_EXECUTED};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::supervisor::Supervisor;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::types::Index;

/// The part of a log entry that is reserved for its markers.
const MARKER_BYTES: usize = 64;
/// A suspended fork is dropped once it may hold this many bytes that the keyspace does not share.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Runs the [scripting commands](Spec::is_scripting). It need not be deterministic.
pub trait Interpreter {
    /// Announces the next request, which may hold many scripts, for limits on their total time.
    fn begin_request(&mut self) {}

    /// Returns whether the request has run for so long that its timestamp is outdated. A pipeline
    /// then ends before its next command.
    fn is_request_overdue(&self) -> bool {
        false
    }

    /// Returns the supervisor of the request's reads. Without one, they have no timeout.
    fn supervisor(&self) -> Option<Arc<dyn Supervisor>> {
        None
    }

    /// Runs one command. Its arity is checked, but not that of its subcommand. As in Redis, a
    /// script that ends with an error reply keeps its earlier writes.
    ///
    /// # Errors
    ///
    /// If the command's writes must be discarded. An error of the host must be passed on.
    fn execute(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        host: &mut Host<'_>,
    ) -> Result<Reply, Aborted>;
}

/// The result of a batch. It is valid only once the entries before it are committed.
#[derive(Debug)]
pub struct Evaluated {
    /// The entry to append, with the index and header of the evaluation. `None` if it only read.
    pub effects: Option<Batch>,
    /// The replies for the client, in place of those of the entry. A pipeline may get a prefix.
    pub replies: Vec<Reply>,
}

/// An entry that a rollback replays. Effects are encoded only if a rollback happens.
#[derive(Debug)]
enum Replayed {
    Payload(Bytes),
    Effects(Box<Batch>, EntryHeader),
}

/// A fork of the keyspace to which uncommitted entries are applied.
#[derive(Debug)]
pub struct Speculation {
    /// The keyspace before `entries`. `None` while the speculation is suspended.
    base: Option<Keyspace>,
    /// The entries that lead from `base` to `tip`.
    entries: Vec<(Index, Replayed)>,
    tip: Keyspace,
    /// The size of the data when it was forked, and the total size of the entries since.
    data_bytes: u64,
    entry_bytes: usize,
    lookups: Lookups,
    /// The accesses of the last request, if it wants a read report.
    accesses: Option<Box<AccessLog>>,
    waiters: Waiters,
    handouts: HandoutRules,
    is_late: bool,
    /// Whether the replies of the last request may depend on the index of its entry.
    has_seen_version: bool,
    /// Whether the last entry has expired hash fields. That gives their hashes its version.
    has_expired_fields: bool,
    /// Whether a rollback has panicked, so that the tip is unusable.
    is_broken: bool,
}

impl Speculation {
    /// Forks a keyspace in O(1).
    #[must_use]
    pub fn new(keyspace: &Keyspace) -> Self {
        Self {
            base: Some(keyspace.fork()),
            entries: Vec::new(),
            tip: keyspace.fork(),
            data_bytes: keyspace.used_memory(),
            entry_bytes: 0,
            lookups: Lookups::default(),
            accesses: None,
            waiters: Waiters::default(),
            handouts: HandoutRules::default(),
            is_late: false,
            has_seen_version: false,
            has_expired_fields: false,
            is_broken: false,
        }
    }

    /// Drops the state kept for rollbacks, so that the keyspace can apply the same entries in
    /// place. Returns whether this fork may be [resumed](Speculation::resume). If not, drop it.
    pub fn suspend(&mut self) -> bool {
        if self.is_broken {
            return false;
        }
        // A batch without effects advances imports on the fork only.
        let has_imports = self.base.iter().any(|base| !base.cluster().imports.is_empty());
        (self.base, self.entries) = (None, Vec::new());
        self.tip.changes().follow(false);
        let growth = self.tip.used_memory().saturating_sub(self.data_bytes) as usize;
        let own_bytes = self.tip.database.tables().rewritten_bytes().max(growth);
        own_bytes.max(self.entry_bytes) < KEPT_BYTES_MAX
            && !self.tip.database.has_patches
            && !has_imports
            && self.tip.cluster().imports.is_empty()
    }

    /// Resumes a suspended speculation. All its effects must be in the log unchanged, and
    /// `keyspace` must not be ahead of it. Then [apply](Speculation::apply) all unapplied entries.
    pub fn resume(&mut self, keyspace: &Keyspace) {
        self.base = Some(keyspace.fork());
    }

    /// Exchanges the blocked clients that the next batches serve. At first there are none. They
    /// need feature level 6.
    pub fn swap_waiters(&mut self, waiters: &mut Waiters) {
        std::mem::swap(&mut self.waiters, waiters);
    }

    /// Sets whether the next batches have waited so long that their clients may have left. Their
    /// blocking commands then take no element. A client that is still there asks again.
    pub fn set_late(&mut self, is_late: bool) {
        self.is_late = is_late;
    }

    /// Makes the next batches follow the leader's circuit breaker for queues.
    pub fn follow_handouts(&mut self, handouts: &Handouts) {
        self.handouts = handouts.rules();
    }

    /// Takes the handouts since [`Speculation::follow_handouts`], and ends its effect.
    pub fn take_handouts(&mut self) -> Vec<Handout> {
        std::mem::take(&mut self.handouts).made
    }

    /// Takes the hits and misses of the batches that were evaluated since the last call.
    pub fn take_lookups(&mut self) -> Lookups {
        std::mem::take(&mut self.lookups)
    }

    /// Takes the accesses of the last batch, if it wants a read report and they are complete.
    #[inline]
    pub fn take_accesses(&mut self) -> Option<Vec<Access>> {
        self.accesses.take()?.finish()
    }

    /// Returns the state after all entries so far.
    #[must_use]
    pub fn tip(&self) -> &Keyspace {
        &self.tip
    }

    /// Applies the next entry of the leader's log, unless the tip already reflects it.
    pub fn apply(&mut self, index: Index, payload: Bytes) {
        if index > self.tip.applied {
            self.tip.run(index, &payload, false, None);
            self.entry_bytes += payload.len();
        }
        self.entries.push((index, Replayed::Payload(payload)));
    }

    /// Loads keys of the next requests into the CPU cache. Returns how many requests that covers.
    pub fn prefetch<'a>(&self, requests: impl Iterator<Item = &'a Batch>) -> usize {
        prefetch_requests(requests, self.tip.database.tables())
    }

    /// Evaluates a batch as the entry at `index`. Later batches see its effects.
    pub fn evaluate(
        &mut self,
        batch: &Batch,
        index: Index,
        header: EntryHeader,
        entry_bytes_max: usize,
        interpreter: &mut dyn Interpreter,
    ) -> Evaluated {
        let expires_fields = self.tip.database.has_due_fields(self.tip.time_at(header));
        let evaluated = self.run_request(batch, index, header, entry_bytes_max, interpreter);
        if let Some(effects) = &evaluated.effects {
            self.push_entry(index, effects, header);
            self.has_expired_fields = expires_fields;
        }
        evaluated
    }

    /// Returns whether a panic has made this fork unusable. The earlier results still hold.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// As [`Speculation::evaluate`], but adds the effects to the entry before `index` if that is
    /// possible. The result is then true, and the caller must [append](Batch::append_part) them.
    pub fn evaluate_shared(
        &mut self,
        batch: &Batch,
        next: (Index, EntryHeader),
        entry_bytes_max: usize,
        entry: &mut SharedEntry,
        interpreter: &mut dyn Interpreter,
    ) -> (Evaluated, bool) {
        // A rollback applies effects, which is other code than the fork has run for them.
        let evaluate = || self.extend_or_evaluate(batch, next, entry_bytes_max, entry, interpreter);
        panics::catch(evaluate).unwrap_or_else(|panic| {
            (self.is_broken, self.waiters) = (true, Waiters::default());
            (not_executed(batch, &panic), false)
        })
    }

    fn extend_or_evaluate(
        &mut self,
        batch: &Batch,
        (index, header): (Index, EntryHeader),
        entry_bytes_max: usize,
        entry: &mut SharedEntry,
        interpreter: &mut dyn Interpreter,
    ) -> (Evaluated, bool) {
        if entry.admits(batch) && self.may_extend_entry(header) {
            let lookups = self.lookups;
            let evaluated =
                self.run_request(batch, index - 1, header, entry_bytes_max, interpreter);
            let Some(effects) = &evaluated.effects else { return (evaluated, false) };
            if let Some((_, Replayed::Effects(first, _))) = self.entries.last_mut()
                && entry.add(effects)
            {
                first.append_part(effects, header.seed);
                return (evaluated, true);
            }
            // The effects need the next index. A request that has seen the wrong one runs again.
            entry.give_up();
            if !self.has_seen_version {
                self.push_entry(index, effects, header);
                self.roll_back();
                return (evaluated, false);
            }
            self.lookups = lookups;
            self.roll_back();
        }
        (self.evaluate(batch, index, header, entry_bytes_max, interpreter), false)
    }

    /// Apply expires keys and advances imports once per entry, but the fork does so for each
    /// request. The two agree only if there is nothing of that kind to do.
    fn may_extend_entry(&self, header: EntryHeader) -> bool {
        let Some((_, Replayed::Effects(_, first))) = self.entries.last() else { return false };
        EntryHeader { seed: first.seed, ..header } == *first
            && self.tip.cluster().level.has_shared_entries()
            && self.tip.cluster().imports.is_empty()
            && !self.tip.has_deadline_by(self.tip.now)
            && !self.has_expired_fields
    }

    fn push_entry(&mut self, index: Index, effects: &Batch, header: EntryHeader) {
        self.entries.push((index, Replayed::Effects(Box::new(effects.clone()), header)));
    }

    /// Runs a batch on the tip, but does not keep its effects for rollbacks. After a panic outside
    /// its own commands, none of them is executed.
    fn run_request(
        &mut self,
        batch: &Batch,
        index: Index,
        header: EntryHeader,
        bytes_max: usize,
        interpreter: &mut dyn Interpreter,
    ) -> Evaluated {
        loop {
            let has_waiters = !self.waiters.is_empty();
            let run = || self.run_unguarded(batch, index, header, bytes_max, interpreter);
            let panic = match panics::catch(run) {
                Ok(evaluated) => return evaluated,
                Err(panic) => panic,
            };
            self.roll_back();
            // A blocked client's call may be the cause. Those clients are served after the entry.
            self.waiters = Waiters::default();
            if !has_waiters {
                return not_executed(batch, &panic);
            }
        }
    }

    fn run_unguarded(
        &mut self,
        batch: &Batch,
        index: Index,
        header: EntryHeader,
        entry_bytes_max: usize,
        interpreter: &mut dyn Interpreter,
    ) -> Evaluated {
        let time_before = self.tip.now;
        let now = self.tip.time_at(header);
        let mut ids = RequestIds { dedup_id: batch.dedup_id(), key: batch.idempotency_key() };
        let key_bytes = Prelude { idempotency_key: ids.key, ..Prelude::default() }.size();
        let bytes_max = entry_bytes_max.saturating_sub(MARKER_BYTES + key_bytes);
        let replayed = match ids.replay(self.tip.cluster(), now) {
            Some(replies) if ids.is_empty() => return Evaluated { effects: None, replies },
            replayed => replayed,
        };
        let reply_bytes = self.tip.cluster().scratch_bytes(WHOLE_BYTES);
        let mut cursor = Cursor::new(batch, reply_bytes, std::mem::take(&mut self.waiters));
        cursor.is_late = self.is_late;
        if let Some(replies) = replayed {
            cursor.end_with(replies);
        }
        // A script that has seen a key expire must log that, or a later read could see the key.
        let expires_keys = self.tip.has_deadline_by(now);
        let mut effects = self.run(&mut cursor, index, header, bytes_max, interpreter);
        let Cursor { mut replies, omitted, waiters, .. } = cursor;
        self.waiters = waiters;
        let has_effect = effects.len() > omitted.iter().filter(|(_, is_added)| *is_added).count();
        let mut omitted: Vec<_> = omitted.into_iter().map(|(omitted, _)| omitted).collect();
        let is_refused =
            |_: &mut _| !has_effect && has_refused_every_write(batch.written(), &replies);
        if ids.key.take_if(is_refused).is_some() {
            (replies, omitted) = (vec![KEY_OUT_OF_MEMORY], Vec::new());
        }
        if !has_effect && !expires_keys && !batch.is_retry() && ids.key.is_none() {
            self.tip.now = time_before;
            return Evaluated { effects: None, replies };
        }
        let (mut logged, mut list) = Default::default();
        if !ids.is_empty() {
            let mut recorded = dedup::encode(&replies);
            (logged, list) = match recorded.is_empty() || omitted.is_empty() {
                true => (recorded.clone(), Bytes::new()),
                false => logged_replies::encode(&replies, &omitted),
            };
            if effects.size() + logged.len() + list.len() > bytes_max {
                (recorded, logged, list) = Default::default();
            }
            ids.record(self.tip.database.cluster_mut(), (index, now), Some(recorded));
        }
        self.tip.database.cluster_mut().expire_idempotency_keys(now);
        if let Some(id) = ids.dedup_id {
            effects.set_dedup_id(id);
        }
        if let Some(key) = ids.key {
            effects.set_idempotency_key(key);
        }
        if self.tip.cluster().level.has_script_effects() {
            effects.set_effects(logged, list);
        }
        effects.set_origin(batch.origin());
        if let Some(caller) = batch.caller().filter(|_| effects.is_audited()) {
            effects.set_caller(caller.clone().into());
        }
        if let Some(client) = batch.client().filter(|_| effects.is_audited()) {
            effects.set_client(client.clone());
        }
        self.tip.applied = index;
        self.entry_bytes += effects.size();
        Evaluated { effects: Some(effects), replies }
    }

    /// Returns the tip to the state after the last entry.
    fn roll_back(&mut self) {
        self.tip = self.base.as_ref().expect("a suspended speculation must be resumed").fork();
        for (index, entry) in &self.entries {
            let payload = match entry {
                Replayed::Payload(payload) => Some(payload.clone()),
                Replayed::Effects(effects, header) => Batch::clone(effects).into_parts(*header).1,
            };
            self.tip.run(*index, &payload.expect("effects have a payload"), false, None);
        }
    }

    /// Runs the remaining commands of a batch on the tip. Returns their effects.
    fn run(
        &mut self,
        cursor: &mut Cursor<'_>,
        index: Index,
        header: EntryHeader,
        bytes_max: usize,
        interpreter: &mut dyn Interpreter,
    ) -> Batch {
        interpreter.begin_request();
        let (batch, no_payload) = (cursor.batch, Bytes::new());
        let writer = self.tip.begin_entry(index, header, &no_payload);
        let mut host = Host::new(writer, batch, &mut self.handouts, bytes_max);
        host.writer.lookups = Some(self.lookups);
        host.supervisor = interpreter.supervisor();
        host.accesses = batch.wants_read_report().then(Box::default);
        cursor.admit(&mut host);
        self.has_seen_version = false;
        while let Err(kept) = cursor.run_steps(&mut host, interpreter) {
            self.has_seen_version |= host.has_seen_version;
            let (effects, lookups, accesses) = (host.effects, host.writer.lookups, host.accesses);
            self.roll_back();
            let writer = self.tip.begin_entry(index, header, &no_payload);
            host = Host::new(writer, batch, &mut self.handouts, bytes_max);
            let (mut commands, mut args) = (effects.written(), Args::default());
            while host.effects.len() < kept
                && let Ok(Some(spec)) = commands.next(&mut args)
            {
                host.writer.db = commands.db();
                host.record(spec, &args);
            }
            // Set only now, because the repeated writes have been counted.
            (host.writer.lookups, host.accesses) = (lookups, accesses);
            host.supervisor = interpreter.supervisor();
        }
        host.quota.evict_excess(&mut host.writer);
        (self.lookups, self.accesses) = (host.writer.lookups.unwrap_or_default(), host.accesses);
        self.has_seen_version |= host.has_seen_version;
        host.effects
    }
}

/// Reports a panic, and returns the result of the batch that it has ended.
#[cold]
fn not_executed(batch: &Batch, panic: &Panic) -> Evaluated {
    let batches = batch.steps().iter().map(|step| &*step.batch).chain([batch]);
    blame::report(panic, &mut batches.flat_map(Batch::commands));
    let reply = if batch.is_atomic() { TRANSACTION_NOT_EXECUTED } else { NOT_EXECUTED };
    Evaluated { effects: None, replies: vec![reply; batch.len()] }
}

//! The progress of a speculation through one batch, or through the steps of a joined batch.

use super::host::{Aborted, Host, REPLY_BYTES_PER_ELEMENT};
use super::speculation::Interpreter;
use super::waiters::Waiters;
use super::watches::Watches;
use crate::keyspace::db::scratch;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::engine::batch::steps::{Step, StepKind, WATCHED_KEY_CHANGED};
use crate::keyspace::engine::blocking::waits::is_nothing;
use crate::keyspace::engine::entry::Commands;
use crate::keyspace::engine::execute::{SMALL_BYTES, replies_too_large};
use crate::keyspace::engine::logged_replies::Omitted;
use crate::keyspace::engine::memory::{
    Admission, OUT_OF_MEMORY, TRANSACTION_OUT_OF_MEMORY, is_out_of_memory,
};
use crate::keyspace::engine::own_limits;
use crate::keyspace::engine::reply_limits::ReplyLimits;
use crate::keyspace::engine::reserve::{self, Trial};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::memory::Growth;

/// A joined batch ends once its replies and effects reach this size. The rest then gets the limits
/// of a new request.
const JOINED_BYTES_MAX: usize = 2 << 20;
/// Longer replies stay out of the log, even at the cost of another request or a repeated slow read.
const LOGGED_BYTES_MAX: usize = 32 << 10;

/// The position in a batch, which survives a rollback.
pub(super) struct Cursor<'a> {
    request: &'a Batch,
    /// The batch, or that of the current step.
    pub(super) batch: &'a Batch,
    /// The leading reads of `batch`, then its other commands.
    remaining: [Commands<'a>; 2],
    step: Option<&'a Step>,
    later_steps: &'a [Step],
    /// The numbers of replies and of effects before `batch`.
    replies_before: usize,
    effects_before: usize,
    pub(super) replies: Vec<Reply>,
    reply_bytes: usize,
    reply_bytes_left: usize,
    reply_limits: ReplyLimits,
    /// The working memory that the reads of the current transaction hold.
    held_bytes: usize,
    /// The size of the replies of scripts without writes, which an entry would have to hold.
    script_read_bytes: usize,
    /// The replies that the entry omits. The flag marks a read that is logged only to compute its
    /// reply.
    pub(super) omitted: Vec<(Omitted, bool)>,
    /// Only a script or a heavy command can take long: the leader has checked the cost of the rest.
    may_be_overdue: bool,
    watches: Watches,
    pub(super) waiters: Waiters,
    /// Whether a blocked client could not be served, so that later commands would overtake it.
    has_left_waiter: bool,
    /// Whether `batch` is a transaction on trial for the memory reserve.
    is_on_trial: bool,
    /// Whether `batch` is a transaction that began below `maxmemory`.
    is_admitted: bool,
    /// See [`Speculation::set_late`](super::speculation::Speculation::set_late).
    pub(super) is_late: bool,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(batch: &'a Batch, reply_bytes_left: usize, waiters: Waiters) -> Self {
        Self {
            request: batch,
            batch,
            remaining: batch.commands(),
            step: None,
            later_steps: batch.steps(),
            replies_before: 0,
            effects_before: 0,
            replies: Vec::with_capacity(1),
            reply_bytes: 0,
            reply_bytes_left,
            reply_limits: batch.reply_limits(),
            held_bytes: 0,
            script_read_bytes: 0,
            omitted: Vec::new(),
            may_be_overdue: batch.steps().is_empty(),
            watches: Watches::default(),
            waiters,
            has_left_waiter: false,
            is_on_trial: false,
            is_admitted: false,
            is_late: false,
        }
    }

    /// Refuses a transaction that is about to start, if the memory limit requires it.
    pub(super) fn admit(&mut self, host: &mut Host<'_>) {
        self.is_admitted = self.batch.is_atomic()
            && !host.quota.refuses(Growth::Arguments, &host.writer)
            && host.level().has_script_effects();
        if !self.batch.is_atomic() || self.replies.len() != self.replies_before {
            return;
        }
        let records_job = self.request.records_job()
            && host.quota.offers_reserve(&host.writer)
            && reserve::only_adds_to_records(self.batch.written());
        let admission = match records_job {
            true => Admission::OnTrial,
            false => host.quota.admit_transaction(self.batch.written(), &host.writer),
        };
        match admission {
            Admission::Refused => self.refuse_transaction(TRANSACTION_OUT_OF_MEMORY),
            Admission::OnTrial => {
                let mut trial = Trial::begin(&host.writer);
                trial.records_job = records_job;
                (self.is_on_trial, host.trial) = (true, Some(trial));
            }
            Admission::Unchecked | Admission::WithSavepoint => {}
        }
    }

    /// Runs the remaining commands. If one is aborted, returns how many effects are to be kept.
    pub(super) fn run_steps<'h>(
        &mut self,
        host: &mut Host<'h>,
        interpreter: &mut dyn Interpreter,
    ) -> Result<(), usize>
    where
        'a: 'h,
    {
        self.follow(host);
        loop {
            (host.caller, host.is_admitted) = (self.batch.caller(), self.is_admitted);
            host.client = self.request.client();
            self.run(host, interpreter)?;
            if std::mem::take(&mut self.is_on_trial) && !host.end_trial() {
                self.refuse_transaction(TRANSACTION_OUT_OF_MEMORY);
                return Err(self.effects_before);
            }
            self.serve_waiters(host);
            let Some(step) = self.later_steps.split_off_first() else { return Ok(()) };
            // After a SWAPDB, all keys of its databases have this entry's WATCH version.
            let needs_entry = step.is_bound
                && host.writer.database.cluster().swapped_at.contains(&host.writer.index);
            let has_long_reads = self.script_read_bytes > LOGGED_BYTES_MAX;
            if self.may_end() && (needs_entry || has_long_reads || self.is_spent(host, interpreter))
            {
                return Ok(());
            }
            if self.is_late && step.kind == StepKind::Attempt && step.batch.has_writes() {
                self.replies.push(Reply::NullArray);
                return Ok(());
            }
            self.begin_step(step, host);
        }
    }

    fn begin_step(&mut self, step: &'a Step, host: &mut Host<'_>) {
        (self.step, self.batch, self.remaining) = (Some(step), &step.batch, step.batch.commands());
        (self.replies_before, self.effects_before) = (self.replies.len(), host.effects.len());
        self.held_bytes = 0;
        if !step.is_bound && self.watches.end(host) {
            self.refuse_transaction(WATCHED_KEY_CHANGED);
        }
        self.follow(host);
        self.admit(host);
    }

    /// Makes the fork report its changes while they are needed. A new fork needs this again.
    fn follow(&self, host: &mut Host<'_>) {
        host.writer.follow(!self.watches.is_empty() || !self.waiters.is_empty());
    }

    /// Takes the changes of a command that will not be rolled back.
    fn note_changes(&mut self, host: &mut Host<'_>) {
        while let Some((db, key)) = host.writer.next_followed() {
            if let Some(db) = db {
                self.watches.note_changes(db, &key);
            }
            self.waiters.note_change(key);
        }
    }

    /// Serves the clients that the commands so far have unblocked, and those that they unblock.
    fn serve_waiters(&mut self, host: &mut Host<'_>) {
        while let Some(key) = self.waiters.next_changed() {
            self.has_left_waiter |= !self.waiters.serve(&key, host);
            self.note_changes(host);
        }
    }

    /// Returns whether the rest may be left to another request, outside a transaction.
    fn may_end(&self) -> bool {
        !self.replies.is_empty() && self.step.is_none_or(|step| !step.is_bound)
    }

    fn is_spent(&self, host: &Host<'_>, interpreter: &dyn Interpreter) -> bool {
        self.reply_bytes_left == 0
            || self.has_left_waiter
            || host.quota.has_used_slack(&host.writer)
            || self.may_be_overdue && interpreter.is_request_overdue()
            || self.step.is_some() && self.reply_bytes + host.effects.size() >= JOINED_BYTES_MAX
    }

    /// Runs the remaining commands of `batch`.
    fn run(&mut self, host: &mut Host<'_>, interpreter: &mut dyn Interpreter) -> Result<(), usize> {
        let mut args = Args::default();
        while let Some((spec, db, is_leading)) =
            self.remaining.iter_mut().zip([true, false]).find_map(|(commands, is_leading)| {
                let spec = commands.next(&mut args).expect("a batch decodes its own encoding")?;
                Some((spec, commands.db(), is_leading))
            })
        {
            if !self.batch.is_atomic() {
                self.serve_waiters(host);
                if self.may_end() && self.is_spent(host, interpreter) {
                    self.stop();
                    break;
                }
            }
            host.writer.db = db;
            if let Some(log) = &mut host.accesses {
                log.command = self.replies.len();
            }
            self.may_be_overdue |= spec.is_scripting() || spec.is_heavy();
            host.read_bytes_max = self.read_bytes_max(spec, is_leading, host);
            let (kept, writes, seed) = (host.effects.len(), host.writes, host.writer.seed);
            let result = self.command(spec, args.from(0), host, interpreter);
            let has_written = host.writes > writes;
            match self.check_limits(spec, result, host, has_written) {
                // The command runs again, as the first of the next request.
                Ok(reply) if self.would_log_reads(spec, &reply, has_written, host) => {
                    self.stop();
                    if has_written {
                        return Err(kept);
                    }
                }
                Ok(reply) => {
                    let seed = (host.effects.len() > kept).then_some(seed);
                    self.omit_if_long(spec, &args, &reply, seed, host);
                    self.accept(spec, args.from(0), reply, host);
                }
                Err(Aborted(error)) if self.batch.is_atomic() && !is_killed(&error) => {
                    if error == OUT_OF_MEMORY {
                        self.refuse_transaction(TRANSACTION_OUT_OF_MEMORY);
                    } else {
                        self.end_transaction(own_limits::discard(&error, self.batch.len()));
                    }
                    return Err(self.effects_before);
                }
                Err(Aborted(reply)) => {
                    self.replies.push(reply);
                    if host.effects.len() > kept {
                        return Err(kept);
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the limit on the working memory of a command's reads. Scripts reserve none, so they
    /// get half of the node's limit. A transaction gets the same limit as without a fork.
    fn read_bytes_max(&self, spec: &Spec, is_leading: bool, host: &Host<'_>) -> Option<usize> {
        let node = self.request.memory_limit()?;
        if spec.is_scripting() || !self.batch.is_atomic() {
            return Some(node / 2);
        }
        let entry = host.writer.database.cluster().working_memory();
        let all = if is_leading || entry == usize::MAX { node } else { entry };
        Some(all.saturating_sub(self.held_bytes))
    }

    fn command(
        &self,
        spec: &'static Spec,
        args: &[&[u8]],
        host: &mut Host<'_>,
        interpreter: &mut dyn Interpreter,
    ) -> Result<Reply, Aborted> {
        let (is_full, is_atomic) = (self.reply_bytes_left == 0, self.batch.is_atomic());
        let refuse = |host: &mut Host<'_>| {
            host.note_limit(replies_too_large());
            Ok(replies_too_large())
        };
        if !spec.accepts(args.len()) {
            return Ok(spec.wrong_arity());
        } else if is_full && (spec.is_scripting() || spec.may_walk() || spec.is_heavy()) {
            return refuse(host);
        } else if spec.is_scripting() {
            let mut script = |host: &mut Host<'_>| interpreter.execute(spec, args, host);
            if !(self.is_on_trial || self.is_admitted)
                && host.quota.offers_reserve(&host.writer)
                && let Some(result) = host.run_on_trial(&mut script)
            {
                return result;
            }
            return script(host);
        }
        let growth = spec.growth(args);
        if !is_atomic && host.quota.refuses(growth, &host.writer) {
            let records_job = self.request.records_job()
                && reserve::adds_to_record(spec, args)
                && reserve::fits_record(&host.writer);
            return if records_job {
                host.call(spec, args)
            } else {
                host.call_with_reserve(spec, args)
            };
        }
        let reply = match host.call(spec, args) {
            // Match apply, where a transaction that lacks working memory gets the OOM error.
            Err(Aborted(error)) if is_atomic && error == scratch::NO_WORKING_MEMORY => {
                return Err(Aborted(OUT_OF_MEMORY));
            }
            result => result?,
        };
        // Only a batch with scripts has the higher ceiling of a script.
        let has_ceiling = (self.step.is_some() || !self.batch.is_speculative())
            && (is_atomic || growth == Growth::Derived);
        if (has_ceiling || self.is_on_trial)
            && host.quota.ends_transaction(growth, host.trial.as_deref_mut(), &host.writer)
        {
            return Err(Aborted(OUT_OF_MEMORY));
        }
        match reply {
            _ if spec.is_write() || !self.may_hold_copies() => Ok(reply),
            _ if is_full && reply.bytes() > SMALL_BYTES => refuse(host),
            // A slice would keep the whole string alive.
            Reply::Bulk(slice) if spec.memory.returns_slice => Ok(Reply::bulk(slice)),
            _ => Ok(reply),
        }
    }

    /// As at apply, replies that only share stored strings do not count against the limit.
    fn may_hold_copies(&self) -> bool {
        self.batch.is_speculative() || self.batch.memory.may_be_costly()
    }

    /// Aborts a transaction or a script that writes, if it has reached one of our own limits or
    /// its reply cannot be delivered.
    fn check_limits(
        &mut self,
        spec: &Spec,
        result: Result<Reply, Aborted>,
        host: &mut Host<'_>,
        has_written: bool,
    ) -> Result<Reply, Aborted> {
        let (reached, was_refused) =
            (host.reached_limit.take(), std::mem::take(&mut host.was_refused));
        let reply = result?;
        let is_writing_script = spec.is_scripting() && has_written;
        // Over `maxmemory` a script can publish before it is refused. Clients take OOM to mean that
        // nothing happened, so those effects are discarded.
        let is_refused = is_writing_script && was_refused && is_out_of_memory(&reply);
        let undeliverable = self.reply_limits.deduct(&reply).err();
        match reached.or(undeliverable) {
            Some(error) if self.batch.is_atomic() && self.batch.has_writes() => Err(Aborted(error)),
            Some(Reply::Error(text)) if is_writing_script => {
                let suffix = "; the script has ended, and none of its writes were applied";
                Err(Aborted(Reply::error_quoting("", &text, suffix)))
            }
            _ if is_refused => Err(Aborted(reply)),
            _ => Ok(reply),
        }
    }

    /// Adds up the replies of read-only scripts. Returns whether the request should end before the
    /// current command, because its writes would put too many bytes of those replies into the log.
    fn would_log_reads(
        &mut self,
        spec: &Spec,
        reply: &Reply,
        has_written: bool,
        host: &Host<'_>,
    ) -> bool {
        // Ending early does not help a request with an idempotency key: its replies are logged even
        // if it has no writes.
        let is_forwarded =
            self.request.dedup_id().is_some() && self.request.idempotency_key().is_none();
        if is_forwarded && spec.is_scripting() && !has_written {
            self.script_read_bytes += scratch::weight(reply);
        }
        self.script_read_bytes > LOGGED_BYTES_MAX
            && host.writes > 0
            && !self.batch.is_atomic()
            && self.may_end()
    }

    /// Omits a reply from the entry if it is longer than its command; replicas then compute it.
    /// `seed` is the command's random seed, if the command is already among the effects.
    fn omit_if_long(
        &mut self,
        spec: &'static Spec,
        args: &Args<'_>,
        reply: &Reply,
        seed: Option<u64>,
        host: &mut Host<'_>,
    ) {
        const OVERHEAD_BYTES: usize = 32;
        let is_recorded =
            self.request.dedup_id().is_some() || self.request.idempotency_key().is_some();
        if !is_recorded || spec.is_scripting() || !host.level().omits_long_replies() {
            return;
        }
        let (is_added, bytes) = (seed.is_none(), scratch::weight(reply));
        if bytes > OVERHEAD_BYTES + args.from(0).iter().map(|arg| arg.len()).sum::<usize>()
            && (!is_added || bytes > LOGGED_BYTES_MAX || host.is_cheap(spec, args))
            && let Some(seed) = seed.or_else(|| host.record_read(spec, args))
        {
            host.add_cost(bytes / REPLY_BYTES_PER_ELEMENT);
            let (command, place) = (host.effects.len() as u32 - 1, self.replies.len() as u32);
            self.omitted.push((Omitted { command, place, seed }, is_added));
        }
    }

    /// Takes the reply of a command that has run, and decides whether any later one may.
    fn accept(&mut self, spec: &Spec, args: &[&[u8]], reply: Reply, host: &mut Host<'_>) {
        self.note_changes(host);
        if spec.is_write() && spec.flags.contains(Flags::CAT_KEYSPACE) && !spec.takes_keys() {
            self.waiters.note_all();
        }
        match self.step.map(|step| (step.kind, step.is_bound)) {
            Some((StepKind::Watch, true)) => {
                self.watches.add(args, host);
                self.follow(host);
            }
            Some((StepKind::Attempt, _)) if is_nothing(&reply) => self.stop(),
            _ if spec.guards_entry && reply != Reply::Ok => self.stop(),
            _ => {}
        }
        let bytes = reply.bytes();
        self.reply_bytes = self.reply_bytes.saturating_add(bytes);
        if self.batch.is_atomic() && !spec.is_write() {
            self.held_bytes = self.held_bytes.saturating_add(scratch::held(&reply));
        }
        if self.may_hold_copies() || spec.is_write() || spec.may_walk() || spec.is_heavy() {
            self.reply_bytes_left = self.reply_bytes_left.saturating_sub(bytes);
        }
        self.replies.push(reply);
    }

    /// Gives every command of `batch` this reply, and skips those that remain.
    fn refuse_transaction(&mut self, reply: Reply) {
        self.end_transaction(std::iter::repeat_n(reply, self.batch.len()));
    }

    fn end_transaction(&mut self, replies: impl Iterator<Item = Reply>) {
        self.is_on_trial = false;
        self.omitted.retain(|(it, _)| (it.place as usize) < self.replies_before);
        self.replies.truncate(self.replies_before);
        self.replies.extend(replies);
        self.remaining = [Commands::new(&[]), Commands::new(&[])];
    }

    /// Answers the request without running any further command.
    pub(super) fn end_with(&mut self, replies: Vec<Reply>) {
        self.replies = replies;
        self.stop();
    }

    fn stop(&mut self) {
        (self.remaining, self.later_steps) = ([Commands::new(&[]), Commands::new(&[])], &[]);
    }
}

/// Returns whether this is the reply of a script that SCRIPT KILL or FUNCTION KILL has stopped. As
/// in Redis, that ends only the script, and not its transaction.
#[must_use]
pub fn is_killed(error: &Reply) -> bool {
    matches!(error, Reply::Error(text) if text.starts_with(b"ERR Script killed by user"))
}

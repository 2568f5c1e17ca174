//! The progress of a speculation through one batch, or through the steps of a joined batch.

use super::host::{Aborted, Host};
use super::speculation::Interpreter;
use super::waiters::Waiters;
use super::watches::Watches;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::engine::batch::steps::{Step, StepKind, WATCHED_KEY_CHANGED};
use crate::keyspace::engine::blocking::waits::is_nothing;
use crate::keyspace::engine::entry::Commands;
use crate::keyspace::engine::execute::replies_too_large;
use crate::keyspace::engine::memory::{Admission, OUT_OF_MEMORY, TRANSACTION_OUT_OF_MEMORY};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::memory::Growth;

/// A joined batch ends once its replies and effects reach this size. The rest then gets the limits
/// of a new request.
const JOINED_BYTES_MAX: usize = 2 << 20;

/// The position in a batch, which survives a rollback.
pub(super) struct Cursor<'a> {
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
    /// Only a script or a heavy command can take long: the leader has checked the cost of the rest.
    may_be_overdue: bool,
    watches: Watches,
    pub(super) waiters: Waiters,
    /// Whether a blocked client could not be served, so that later commands would overtake it.
    has_left_waiter: bool,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(batch: &'a Batch, reply_bytes_left: usize, waiters: Waiters) -> Self {
        Self {
            batch,
            remaining: batch.commands(),
            step: None,
            later_steps: batch.steps(),
            replies_before: 0,
            effects_before: 0,
            replies: Vec::new(),
            reply_bytes: 0,
            reply_bytes_left,
            may_be_overdue: batch.steps().is_empty(),
            watches: Watches::default(),
            waiters,
            has_left_waiter: false,
        }
    }

    /// Refuses a transaction that is about to start, if the memory limit requires it.
    pub(super) fn admit(&mut self, host: &Host<'_>) {
        if self.batch.is_atomic()
            && self.replies.len() == self.replies_before
            && let Admission::Refused =
                host.quota.admit_transaction(self.batch.written(), &host.writer)
        {
            self.refuse_transaction(TRANSACTION_OUT_OF_MEMORY);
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
            host.caller = self.batch.caller();
            self.run(host, interpreter)?;
            self.serve_waiters(host);
            let Some(step) = self.later_steps.split_off_first() else { return Ok(()) };
            // After a SWAPDB, all keys of its databases have this entry's WATCH version.
            let needs_entry = step.is_bound
                && host.writer.database.cluster().swapped_at.contains(&host.writer.index);
            if self.may_end() && (needs_entry || self.is_spent(host, interpreter)) {
                return Ok(());
            }
            self.begin_step(step, host);
        }
    }

    fn begin_step(&mut self, step: &'a Step, host: &mut Host<'_>) {
        (self.step, self.batch, self.remaining) = (Some(step), &step.batch, step.batch.commands());
        (self.replies_before, self.effects_before) = (self.replies.len(), host.effects.len());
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
        while let Some(key) = host.writer.next_followed() {
            self.watches.note_changes(&key);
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
            || self.may_be_overdue && interpreter.is_request_overdue()
            || self.step.is_some() && self.reply_bytes + host.effects.size() >= JOINED_BYTES_MAX
    }

    /// Runs the remaining commands of `batch`.
    fn run(&mut self, host: &mut Host<'_>, interpreter: &mut dyn Interpreter) -> Result<(), usize> {
        let mut args = Args::default();
        while let Some((spec, db)) = self.remaining.iter_mut().find_map(|commands| {
            let spec = commands.next(&mut args).expect("a batch decodes its own encoding")?;
            Some((spec, commands.db()))
        }) {
            if !self.batch.is_atomic() {
                self.serve_waiters(host);
                if self.may_end() && self.is_spent(host, interpreter) {
                    self.stop();
                    break;
                }
            }
            host.writer.db = db;
            self.may_be_overdue |= spec.is_scripting() || spec.is_heavy();
            let kept = host.effects.len();
            match self.command(spec, args.from(0), host, interpreter) {
                Ok(reply) => self.accept(spec, args.from(0), reply, host),
                Err(_) if self.batch.is_atomic() && !spec.is_scripting() => {
                    self.refuse_transaction(TRANSACTION_OUT_OF_MEMORY);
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

    fn command(
        &self,
        spec: &'static Spec,
        args: &[&[u8]],
        host: &mut Host<'_>,
        interpreter: &mut dyn Interpreter,
    ) -> Result<Reply, Aborted> {
        if !spec.accepts(args.len()) {
            Ok(spec.wrong_arity())
        } else if self.reply_bytes_left == 0 && (spec.is_scripting() || !spec.is_write()) {
            Ok(replies_too_large())
        } else if spec.is_scripting() {
            interpreter.execute(spec, args, host)
        } else if !self.batch.is_atomic()
            && host.quota.refuses(spec.growth(args), host.writer.used_memory())
        {
            Ok(OUT_OF_MEMORY)
        } else {
            let (reply, growth) = (host.call(spec, args)?, spec.growth(args));
            // A step has the ceiling that apply enforces, not the higher one of a script.
            let has_ceiling =
                self.step.is_some() && (self.batch.is_atomic() || growth == Growth::Derived);
            if has_ceiling && host.quota.is_overrun(growth, host.writer.used_memory()) {
                return Err(Aborted(OUT_OF_MEMORY));
            }
            Ok(reply)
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
        // As at apply, a reply that only shares a stored string does not count against the limit.
        let may_copy = self.batch.has_scripts() || self.batch.memory.may_be_costly();
        if may_copy || spec.is_write() || spec.may_walk() {
            self.reply_bytes_left = self.reply_bytes_left.saturating_sub(bytes);
        }
        self.replies.push(reply);
    }

    /// Gives every command of `batch` this reply, and skips those that remain.
    fn refuse_transaction(&mut self, reply: Reply) {
        self.replies.truncate(self.replies_before);
        self.replies.resize(self.replies_before + self.batch.len(), reply);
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

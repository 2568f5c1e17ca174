//! Command execution: runs the commands of a log entry or a read in order, within a reply budget.
//!
//! A short request can read a whole large collection, and a pipeline can repeat that thousands of
//! times. Once the budget is spent, a pipeline's remaining reads are left for the caller to
//! resubmit. A transaction cannot be split, so its remaining large reads get an error. If it also
//! writes, the leader finds that out first; see `own_limits`.

use raftkv_types::random::SplitMix64;

use super::blocking::serve::BlockedCalls;
use super::blocking::waits::is_nothing;
use super::cost::Meter;
use super::dedup::RequestIds;
use super::entry::{Commands, DecodeError, Prelude};
use super::logged_replies::LoggedReplies;
use super::memory::{
    Admission, OUT_OF_MEMORY, Quota, TRANSACTION_OUT_OF_MEMORY, has_refused_every_write,
};
use super::prefetch::{Prefetcher, prefetch_shared_entry};
use super::reads::Reads;
use super::reserve::{self, Trial};
use super::{dedup, hits, key_miss};
use crate::keyspace::commands::internal::{import, serve};
use crate::keyspace::db::dedup::NOT_RUN;
use crate::keyspace::db::idempotency::KEY_OUT_OF_MEMORY;
use crate::keyspace::db::lookups::Lookups;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::{self, NO_WORKING_MEMORY, Usage};
use crate::keyspace::db::writer::{Access, Writer};
use crate::keyspace::primitives::panics::{self, Point};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::supervisor::{Supervisor, Watchdog};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{Handler, Spec, checked};
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::users::caller::Caller;
use crate::keyspace::users::user::User;

/// The reply budget for one part of a pipeline, in bytes. The last reply may exceed it.
pub(super) const PART_BYTES: usize = 16 << 20;
/// The reply budget for an entry or a transaction, in bytes. The last reply may exceed it.
pub(super) const WHOLE_BYTES: usize = 256 << 20;
/// A reply up to this size is returned even beyond that budget.
pub(super) const SMALL_BYTES: usize = 1 << 10;

/// Runs the commands of a log entry. Returns their replies, then those of the blocked calls.
/// Without `wants_replies` it may skip reads and omit replies. A dry run stops at the first change,
/// and a run with a `meter` before the command that exceeds it.
pub(super) fn entry(
    writer: &mut Writer<'_>,
    mut commands: Commands<'_>,
    wants_replies: bool,
    is_transaction: bool,
    mut meter: Option<&mut Meter>,
) -> Result<Vec<Reply>, DecodeError> {
    let mut replies = Vec::new();
    loop {
        let (prelude, all_parts) = (commands.prelude()?, commands.clone());
        let later =
            if prelude.effects.is_some() { commands.split_off_later_parts()? } else { None };
        // Only the first request of a shared entry lacks a seed of its own.
        if later.is_some() && prelude.seed.is_none() {
            prefetch_shared_entry(all_parts, writer.database.tables());
        }
        writer.seed = prelude.seed.unwrap_or(writer.seed);
        let meter = meter.as_deref_mut();
        let own = request(writer, prelude, commands, wants_replies, is_transaction, meter)?;
        if replies.is_empty() {
            replies = own
        } else {
            replies.extend(own)
        }
        let Some(later) = later else { return Ok(replies) };
        if let Access::Apply(database) = &mut writer.database {
            database.recorder.changes.begin_part();
        }
        commands = later;
    }
}

/// Runs the commands of one request. Only an entry with effects may hold several requests.
fn request<'a>(
    writer: &mut Writer<'_>,
    prelude: Prelude<'a>,
    mut commands: Commands<'a>,
    wants_replies: bool,
    mut is_transaction: bool,
    meter: Option<&mut Meter>,
) -> Result<Vec<Reply>, DecodeError> {
    let budget = writer.database.cluster().scratch_bytes(WHOLE_BYTES);
    let mut ids = RequestIds { dedup_id: prelude.dedup_id, key: prelude.idempotency_key };
    let records_replies = !ids.is_empty() && prelude.effects.is_none();
    writer.usage = usage(writer, records_replies);
    let mut run = Run {
        replies: Replies::new(budget, if wants_replies { commands.rest } else { &[] }),
        blocked: None,
        quota: Quota::of(writer),
        trial: None,
        wants_replies: wants_replies || records_replies,
        records_replies,
        meter,
        effects: prelude.effects.map(|logged| LoggedReplies::new(logged, prelude.omitted)),
    };
    if let Some(rest) = commands.rest.strip_prefix(serve::TRANSACTION_MARKER) {
        (commands.rest, is_transaction) = (rest, true);
    } else if commands.peek_id() == Some(serve::SERVE) {
        let mut args = Args::default();
        commands.next(&mut args)?;
        let blocked = BlockedCalls::take(&args, &mut commands, writer)?;
        is_transaction = blocked.is_transaction();
        run.blocked = Some(blocked);
    }
    let request = commands.clone();
    let end = if let Some(replies) = ids.replay(writer.database.cluster(), writer.now) {
        run.replies.all = replies;
        RunEnd::Done
    } else if prelude.effects.is_some() {
        run.commands(writer, commands, Check::Nothing)?
    } else if is_transaction {
        run.transaction(writer, commands)?
    } else {
        run.commands(writer, commands, Check::EachCommand)?
    };
    import::leave(writer);
    // The client may repeat a refused request once there is memory.
    let is_refused =
        |_: &mut _| records_replies && has_refused_every_write(request, &run.replies.all);
    if ids.key.take_if(is_refused).is_some() {
        run.replies.all = vec![KEY_OUT_OF_MEMORY];
    }
    dedup::record(writer, ids, || match (run.effects, &run.replies.all[..]) {
        (Some(replies), _) => Some(replies.finish()),
        (None, [reply]) if prelude.is_blocking && (is_nothing(reply) || *reply == NOT_RUN) => None,
        (None, replies) => Some(dedup::encode(replies)),
    });
    if let Some(mut blocked) = run.blocked {
        if end == RunEnd::Done {
            blocked.serve_all(writer);
        }
        let served = blocked.end(writer);
        if wants_replies {
            run.replies.all.extend(served);
        }
    }
    run.quota.evict_excess(writer);
    dedup::end_entry(writer);
    Ok(run.replies.all)
}

/// Returns the working memory account of a new entry.
fn usage(writer: &Writer<'_>, records_replies: bool) -> Usage {
    let cluster = writer.database.cluster();
    // Recorded replies are replicated state, so older levels must keep theirs.
    let limits_reads = !records_replies || cluster.level.limits_working_memory();
    let read_bytes_left = limits_reads.then(|| cluster.working_memory());
    Usage { data_before: writer.used_memory(), replies: 0, read_bytes_left }
}

/// The execution of one entry.
struct Run<'a> {
    replies: Replies,
    blocked: Option<BlockedCalls>,
    quota: Quota,
    trial: Option<Box<Trial>>,
    wants_replies: bool,
    /// Whether the replies become replicated state.
    records_replies: bool,
    meter: Option<&'a mut Meter>,
    /// Present if the leader has already run the commands.
    effects: Option<LoggedReplies<'a>>,
}

/// How the memory limit applies to a run of commands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    /// A pipeline: each command is refused or accepted alone.
    EachCommand,
    /// A transaction with a savepoint: it ends at the ceiling.
    Ceiling,
    /// A transaction that cannot reach the ceiling, or effects that the leader has checked.
    Nothing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RunEnd {
    Done,
    /// A watched key has changed, a dry run has attempted a change, or the meter is exceeded.
    Stopped,
    OutOfMemory,
}

impl Run<'_> {
    /// Applies all of the commands or, if the memory limit refuses them, none.
    fn transaction(
        &mut self,
        writer: &mut Writer<'_>,
        mut commands: Commands<'_>,
    ) -> Result<RunEnd, DecodeError> {
        let admission = self.quota.admit_transaction(commands.clone(), writer);
        self.trial = matches!(admission, Admission::OnTrial).then(|| Trial::begin(writer));
        let end = match admission {
            Admission::Refused => RunEnd::OutOfMemory,
            Admission::Unchecked => self.commands(writer, commands.clone(), Check::Nothing)?,
            Admission::WithSavepoint | Admission::OnTrial => tentatively(writer, |writer| {
                let end = self.commands(writer, commands.clone(), Check::Ceiling);
                let has_failed = end == Ok(RunEnd::Done)
                    && self.trial.take().is_some_and(|trial| !trial.has_passed(writer));
                (end != Ok(RunEnd::OutOfMemory) && !has_failed).then_some(end)
            })
            .unwrap_or(Ok(RunEnd::OutOfMemory))?,
        };
        if end == RunEnd::OutOfMemory && self.wants_replies {
            self.replies.all.clear();
            while commands.skip()?.is_some() {
                self.replies.all.push(TRANSACTION_OUT_OF_MEMORY);
            }
        }
        Ok(end)
    }

    fn commands(
        &mut self,
        writer: &mut Writer<'_>,
        mut commands: Commands<'_>,
        check: Check,
    ) -> Result<RunEnd, DecodeError> {
        let (quota, is_pipeline) = (self.quota, check == Check::EachCommand);
        let mut args = Args::default();
        let mut prefetcher = Prefetcher::default();
        while let Some(spec) = prefetcher.next(&mut commands, &mut args, writer.store())? {
            writer.db = commands.db();
            let growth = spec.growth(args.from(0));
            if self.meter.as_mut().is_some_and(|it| !it.admit(&writer.reader(), spec, &args)) {
                return Ok(RunEnd::Stopped);
            }
            let mut id = commands.take_command_id();
            let reply = if let Some(reply) = id.and_then(|id| dedup::replay_command(writer, id)) {
                id = None;
                reply
            } else if is_pipeline
                && !quota.admit(growth, writer)
                && !reserve::admits_command(spec, args.from(0), writer)
            {
                OUT_OF_MEMORY
            } else if writer
                .database
                .abandon_if(|| spec.is_write() && !spec.may_be_no_op(args.from(0)))
            {
                return Ok(RunEnd::Stopped);
            } else if check != Check::Nothing && spec.lacks_working_memory(writer, args.from(0)) {
                NO_WORKING_MEMORY
            } else if is_pipeline && growth == Growth::Derived {
                tentatively(writer, |writer| {
                    let reply = self.command(writer, spec, &args);
                    (!quota.is_overrun(growth, writer.used_memory())).then_some(reply)
                })
                .unwrap_or(OUT_OF_MEMORY)
            } else if self.trial.is_some() {
                self.command_on_trial(writer, spec, &args)
            } else {
                self.command(writer, spec, &args)
            };
            if spec.is_write() {
                if check == Check::Ceiling
                    && (reply == NO_WORKING_MEMORY
                        || quota.ends_transaction(growth, self.trial.as_deref_mut(), writer))
                {
                    return Ok(RunEnd::OutOfMemory);
                }
                writer.usage.replies += scratch::weight(&reply);
                self.replies.may_hold_copies |= !is_pipeline && spec.copies();
            }
            id.into_iter().for_each(|id| dedup::record_command(writer, id, &reply));
            let is_abort = spec.guards_entry && reply != Reply::Ok
                || import::fails_on(writer, spec, &args, &reply);
            if self.wants_replies {
                self.replies.add(spec, reply);
            }
            if is_abort || writer.database.is_abandoned() {
                return Ok(RunEnd::Stopped);
            }
            if let Some(blocked) = &mut self.blocked {
                blocked.serve(writer);
            }
            writer.seed = next_seed(writer.seed);
        }
        Ok(RunEnd::Done)
    }

    #[cold]
    fn command_on_trial(&mut self, writer: &mut Writer<'_>, spec: &Spec, args: &Args<'_>) -> Reply {
        let mut trial = self.trial.take().expect("the transaction is on trial");
        let reply = trial.observe(spec, args.from(0), writer, |it| self.command(it, spec, args));
        self.trial = Some(trial);
        reply
    }

    fn command(&mut self, writer: &mut Writer<'_>, spec: &Spec, args: &Args<'_>) -> Reply {
        key_miss::notify(writer, spec, args.from(0));
        if let Some(effects) = &mut self.effects
            && let Some(omitted) = effects.next_command()
        {
            // The leader has checked the limits.
            writer.usage.read_bytes_left = None;
            let seed = std::mem::replace(&mut writer.seed, omitted.seed);
            let reply = call(writer, spec, args);
            writer.seed = seed;
            effects.insert(omitted, &reply);
            return reply;
        }
        match spec.handler {
            Handler::Read(_) if !self.wants_replies || self.effects.is_some() => Reply::Null,
            Handler::Read(_) if self.replies.refuses(spec) => replies_too_large(),
            Handler::Read(_) if !self.records_replies => call_contained(writer, spec, args),
            _ if matches!(writer.database, Access::DryRun(..)) => {
                call_contained(writer, spec, args)
            }
            _ => call(writer, spec, args),
        }
    }
}

/// As [`call`], for a command that cannot change replicated state. A panic becomes its reply.
#[inline(never)]
fn call_contained(writer: &mut Writer<'_>, spec: &Spec, args: &Args<'_>) -> Reply {
    panics::catch(|| call(writer, spec, args)).unwrap_or_else(|panic| panic.into_reply(spec.name))
}

/// Runs the handler of a data command.
pub(super) fn call(writer: &mut Writer<'_>, spec: &Spec, args: &Args<'_>) -> Reply {
    panics::attribute(spec.id, || call_supervised(writer, spec, args, None, None))
}

/// As [`call`], with a supervisor and a user. Only a read that no other replica executes may have
/// them.
pub(super) fn call_supervised(
    writer: &mut Writer<'_>,
    spec: &Spec,
    args: &Args<'_>,
    supervisor: Option<&dyn Supervisor>,
    user: Option<&User>,
) -> Reply {
    checked(spec, args, |args| match spec.handler {
        Handler::Write(_) if spec.id == serve::CALL => super::blocking::serve::call(writer, args),
        Handler::Write(handler) => {
            if spec.is_gated_at_apply {
                writer.database.cluster().level.require(spec.required_level(args.from(0)))?;
            }
            if let Some(mut lookups) = writer.lookups
                && spec.may_report_misses(args.from(0))
            {
                hits::count_keys(&mut lookups, &writer.reader(), spec, args.from(0));
                writer.lookups = Some(lookups);
            }
            if writer.database.tables().recency().is_some() {
                hits::note_write(writer, spec, args.from(0));
            }
            writer.begin_command();
            let result = import::observe(writer, spec, args, handler);
            panics::probe(Point::Changed, spec.name, args.from(0));
            if let Some(record) = spec.access.audit_record
                && result.is_ok()
                && let Access::Apply(database) = &mut writer.database
                && let Some(record) = record(args.from(0), writer.db)
            {
                database.audit_trail().push(record);
            }
            result
        }
        Handler::Read(handler) => {
            let memory_left = writer.usage.read_bytes_left.unwrap_or(usize::MAX);
            let reader = Reader { memory_left, supervisor, user, ..writer.reader() };
            spec.check_read(&reader, args.from(0))?;
            let reply = handler(&reader, args).unwrap_or_else(|error| error);
            if let Some(mut lookups) = writer.lookups {
                hits::count_read(&mut lookups, &reader, spec, args.from(0), &reply);
                writer.lookups = Some(lookups);
            }
            if let Some(left) = &mut writer.usage.read_bytes_left {
                *left = left.saturating_sub(scratch::held(&reply));
            }
            Ok(reply)
        }
        Handler::Session => unreachable!("session commands have no number in the log"),
    })
}

/// Runs `change`, and rolls it back if it returns `None`.
fn tentatively<R>(
    writer: &mut Writer<'_>,
    change: impl FnOnce(&mut Writer<'_>) -> Option<R>,
) -> Option<R> {
    let Access::Apply(database) = &mut writer.database else { return change(writer) };
    let savepoint = database.savepoint();
    let result = change(writer);
    let database = writer.database.change().expect("this is not a dry run");
    match result {
        Some(_) => database.commit(savepoint),
        None => database.roll_back(savepoint),
    }
    result
}

/// Runs reads outside the log. Also returns their hits and misses. A read that panics gets an
/// error.
pub(super) fn reads(reader: Reader<'_>, reads: &Reads, clock_ms: u64) -> (Vec<Reply>, Lookups) {
    // Catching each command's panic would slow down a pipeline, so only a second run does that.
    panics::catch(|| run_reads::<false>(reader, reads, clock_ms))
        .unwrap_or_else(|_| run_reads::<true>(reader, reads, clock_ms))
}

fn run_reads<const CATCHES: bool>(
    reader: Reader<'_>,
    reads: &Reads,
    clock_ms: u64,
) -> (Vec<Reply>, Lookups) {
    let Reader { cluster, now, .. } = reader;
    let user = reads.caller.as_deref().map(Caller::user);
    let (clock, seed, protocol) = (clock_ms.max(now), reads.seed, reads.protocol);
    let mut reader = Reader { clock, seed, user, protocol, ..reader };
    if let Some(entry_ms) = reads.next_entry_ms {
        let entry_ms = entry_ms.get().saturating_add_signed(cluster.clock_offset_ms);
        reader.expiry_time = reader.expiry_time.max(entry_ms);
    }
    let budget = if reads.is_atomic { cluster.scratch_bytes(WHOLE_BYTES) } else { PART_BYTES };
    let mut replies = Replies::new(budget, &reads.bytes);
    let limit = reads.memory_limit.unwrap_or(usize::MAX);
    // The earlier replies of a pipeline do not reduce what a read may use, until they fill a part.
    let mut memory_left = limit.saturating_add(if reads.is_atomic { 0 } else { PART_BYTES });
    let mut lookups = Lookups::default();
    let mut commands = reads.commands();
    let mut args = Args::default();
    let mut prefetcher = Prefetcher::default();
    while let Some(spec) = prefetcher
        .next(&mut commands, &mut args, reader.store)
        .expect("a batch decodes its own encoding")
    {
        reader = reader.select(commands.db());
        let Handler::Read(handler) = spec.handler else {
            unreachable!("the reads of a batch contain no writes")
        };
        if replies.is_full() && !reads.is_atomic {
            break;
        }
        reader.memory_left = memory_left.min(limit);
        let mut read = || {
            let reply = checked(spec, &args, |args| {
                if replies.refuses(spec) {
                    return Err(replies_too_large());
                }
                if spec.access.prefixes.is_some()
                    && let Some(caller) = reads.caller.as_deref()
                {
                    caller.user().authorize_prefixes(&reader, spec, args.from(0))?;
                }
                if reader.supervisor.is_some() && !replies.all.is_empty() {
                    Watchdog::new(reader.supervisor).poll()?;
                }
                spec.check_read(&reader, args.from(0))?;
                handler(&reader, args)
            });
            hits::count_read(&mut lookups, &reader, spec, args.from(0), &reply);
            reply
        };
        let reply = match CATCHES {
            true => panics::catch(read).unwrap_or_else(|panic| panic.into_reply(spec.name)),
            false => read(),
        };
        if reads.memory_limit.is_some() && !commands.rest.is_empty() {
            memory_left = memory_left.saturating_sub(scratch::held(&reply));
        }
        replies.add(spec, reply);
        reader.seed = next_seed(reader.seed);
    }
    (replies.all, lookups)
}

/// Returns the seed for the next command: different per command, and equal on all replicas.
pub(super) fn next_seed(seed: u64) -> u64 {
    seed.wrapping_add(SplitMix64::INCREMENT)
}

pub(super) fn replies_too_large() -> Reply {
    Reply::error("ERR transaction replies exceed the memory limit; read less data per transaction")
}

/// The replies so far, and the memory of those that may be large.
struct Replies {
    all: Vec<Reply>,
    bytes_left: usize,
    /// Set once a transaction may have copied a value. Until then, replies such as GET's only share
    /// stored data.
    may_hold_copies: bool,
}

impl Replies {
    /// Reserves space for about as many replies as there are encoded `commands`.
    fn new(bytes: usize, commands: &[u8]) -> Self {
        let all = Vec::with_capacity(commands.len().div_ceil(16).min(16));
        Self { all, bytes_left: bytes, may_hold_copies: false }
    }

    fn is_full(&self) -> bool {
        self.bytes_left == 0
    }

    /// Returns whether the budget is spent and the command's reply may be large.
    fn refuses(&self, spec: &Spec) -> bool {
        self.is_full() && (spec.may_walk() || spec.is_heavy())
    }

    #[inline(always)]
    fn add(&mut self, spec: &Spec, mut reply: Reply) {
        if spec.may_walk() || spec.is_heavy() || spec.is_write() {
            self.bytes_left = self.bytes_left.saturating_sub(reply.bytes());
        } else if self.may_hold_copies {
            if self.is_full() && reply.bytes() > SMALL_BYTES {
                reply = replies_too_large();
            } else if spec.memory.returns_slice
                && let Reply::Bulk(slice) = &reply
            {
                // A slice would keep the whole string alive.
                reply = Reply::bulk(slice);
            }
            self.bytes_left = self.bytes_left.saturating_sub(reply.bytes());
        }
        self.all.push(reply);
    }
}

//! Script host: runs a script's commands on a fork, and records its writes for the log.
//!
//! Applying the recorded entry must reproduce the fork exactly. So the random seed and the working
//! memory count advance only with recorded commands, as they will at apply.

use std::sync::Arc;

use crate::keyspace::commands::generic::KEYVERSION;
use crate::keyspace::commands::internal::serve::CALL;
use crate::keyspace::commands::scripting::CHANGE_STORE;
use crate::keyspace::commands::table::by_id;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::scratch::{self, NO_WORKING_MEMORY};
use crate::keyspace::db::scripts::{ScriptChange, ScriptStore};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::engine::blocking::serve::call_args;
use crate::keyspace::engine::blocking::waits::BlockedCall;
use crate::keyspace::engine::execute::{self, next_seed};
use crate::keyspace::engine::handout_rules::{Handout, HandoutRules};
use crate::keyspace::engine::memory::{OUT_OF_MEMORY, Quota};
use crate::keyspace::engine::read_report::AccessLog;
use crate::keyspace::engine::reserve::{self, Trial};
use crate::keyspace::engine::{cost, key_miss, own_limits};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::panics;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::supervisor::Supervisor;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::permission::{Denial, IndexPrefixes};
use crate::keyspace::users::caller::Caller;

/// The longest key, as in the frontends.
const KEY_BYTES_MAX: usize = 64 << 10;
/// The initial capacity of the effects: a few short commands and their markers.
const EFFECTS_BYTES: usize = 200;
/// From this size of the effects, deletions of missing keys are not recorded.
const LARGE_EFFECTS_BYTES: usize = 64 << 10;
/// Effects that visit more elements state their cost in the entry.
const CHEAP_ELEMENTS: usize = 1024;
/// In the cost of an entry, this many bytes of a reply that apply builds count as one element.
pub(super) const REPLY_BYTES_PER_ELEMENT: usize = 256;

/// Ends a script with this error reply, and discards all its writes. Lua code must not catch it.
#[derive(Clone, Debug, PartialEq)]
pub struct Aborted(pub Reply);

/// A script's access to the keyspace.
#[derive(Debug)]
pub struct Host<'a> {
    pub(super) writer: Writer<'a>,
    pub(super) quota: Quota,
    /// Present while a script or a transaction runs that may use the memory reserve.
    pub(super) trial: Option<Box<Trial>>,
    pub(super) handouts: &'a mut HandoutRules,
    /// The description of the client that has sent the request.
    pub(super) client: Option<&'a Arc<str>>,
    /// Whether a transaction runs that began below `maxmemory`. As in Redis, its later scripts are
    /// not refused if its earlier commands have reached the limit.
    pub(super) is_admitted: bool,
    pub(super) effects: Batch,
    pub(super) caller: Option<&'a Caller>,
    origin: u64,
    effects_bytes_max: usize,
    /// The working memory of each read of the current command or script.
    pub(super) read_bytes_max: Option<usize>,
    /// The first of our [own limits](own_limits) that the current command or script has reached.
    pub(super) reached_limit: Option<Reply>,
    /// Whether the memory limit has refused a call of the current script.
    pub(super) was_refused: bool,
    /// The number of effects that change keys or publish.
    pub(super) writes: usize,
    /// Whether a reply may depend on the index of the entry.
    pub(super) has_seen_version: bool,
    /// The elements that the effects visit.
    cost: usize,
    /// The seed of commands that are not recorded.
    read_seed: u64,
    /// Enforces the timeouts of the reads that are not logged as effects.
    pub(super) supervisor: Option<Arc<dyn Supervisor>>,
    /// Present if the request wants a read report.
    pub(super) accesses: Option<Box<AccessLog>>,
}

impl<'a> Host<'a> {
    pub(super) fn new(
        mut writer: Writer<'a>,
        batch: &'a Batch,
        handouts: &'a mut HandoutRules,
        effects_bytes_max: usize,
    ) -> Self {
        writer.usage.data_before = writer.used_memory();
        let effects = Batch::for_effects(EFFECTS_BYTES);
        let (quota, read_seed) = (Quota::of(&writer), !writer.seed);
        Self {
            writer,
            quota,
            trial: None,
            handouts,
            client: None,
            is_admitted: false,
            effects,
            caller: batch.caller(),
            origin: batch.origin(),
            effects_bytes_max,
            read_bytes_max: None,
            reached_limit: None,
            was_refused: false,
            writes: 0,
            has_seen_version: false,
            cost: 0,
            read_seed,
            supervisor: None,
            accesses: None,
        }
    }

    /// Returns the user whose permissions the interpreter must check for each call.
    #[must_use]
    pub fn caller(&self) -> Option<&'a Caller> {
        self.caller
    }

    /// Returns the reason, if [`Host::call`] would deny a call for the prefixes of a search index.
    #[must_use]
    pub fn index_denial(&self, spec: &Spec, args: &[&[u8]]) -> Option<Denial> {
        let indexes = || IndexPrefixes(self.writer.database.cluster().indexes.clone());
        self.caller?.user().authorize_index(indexes, self.writer.db, spec, args)?.err()
    }

    /// Returns the client that has sent the script; see [`Batch::set_origin`].
    #[must_use]
    pub fn origin(&self) -> u64 {
        self.origin
    }

    /// See [`Batch::set_client`].
    pub fn client(&self) -> Option<&'a Arc<str>> {
        self.client
    }

    /// Returns the cluster feature level.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.writer.database.cluster().level
    }

    /// Returns log time in Unix milliseconds. It stands still during a request, so no key expires.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.writer.now
    }

    /// Returns whether the data exceeds `maxmemory`, and none can be evicted. The interpreter
    /// decides what that forbids.
    #[must_use]
    pub fn is_out_of_memory(&self) -> bool {
        !self.is_admitted && self.quota.refuses(Growth::Arguments, &self.writer)
    }

    /// Returns a counter that rises with each change of a key.
    pub fn key_changes(&self) -> u64 {
        self.writer.database.changed()
    }

    /// Returns the size of the data, with the script's writes so far.
    pub fn data_bytes(&self) -> u64 {
        self.writer.used_memory()
    }

    /// Asks to go on although the memory limit would refuse the script. If this returns true and
    /// the script's effects are not those of a queue's worker, they are rolled back. The script
    /// then runs again, and this returns false.
    pub fn request_reserve(&mut self) -> bool {
        let Some(trial) = &mut self.trial else { return false };
        trial.needs_reserve = true;
        true
    }

    /// Returns the error for a call that the memory limit refuses. If the script then fails with
    /// OOM, its effects are discarded.
    pub fn refuse_for_memory(&mut self) -> Reply {
        self.was_refused = true;
        OUT_OF_MEMORY
    }

    /// Declares that the script is to run at `maxmemory`, even if it takes from a withheld queue.
    pub fn allow_oom(&mut self) {
        self.trial.iter_mut().for_each(|trial| trial.allows_oom = true);
    }

    /// Runs a single command that the memory limit would refuse, if it may use the reserve.
    #[cold]
    pub(super) fn call_with_reserve(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Result<Reply, Aborted> {
        if !reserve::admits_command(spec, args, &self.writer) {
            return Ok(OUT_OF_MEMORY);
        }
        let Some(queue) = reserve::source_of_move(spec, args, self.writer.db) else {
            return self.call(spec, args);
        };
        if self.handouts.is_withheld(&queue) {
            return Ok(OUT_OF_MEMORY);
        }
        let reply = self.call(spec, args)?;
        if matches!(reply, Reply::Bulk(_)) {
            self.handouts.made.push(Handout { queue, records: Vec::new() });
        }
        Ok(reply)
    }

    /// Runs a script on trial for the memory reserve. Rolls it back if it fails the trial, and
    /// returns `None` if it is then to run without the reserve. Refused producers keep trying, so
    /// this uses a savepoint, and replays nothing.
    #[cold]
    pub(super) fn run_on_trial(
        &mut self,
        script: impl FnOnce(&mut Self) -> Result<Reply, Aborted>,
    ) -> Option<Result<Reply, Aborted>> {
        let savepoint = self.writer.database.change()?.savepoint();
        let recorded = (self.effects.clone(), self.writes, self.cost);
        let Writer { db, seed, usage, lookups, .. } = self.writer;
        self.trial = Some(Trial::begin(&self.writer));
        let result = script(self);
        if result.is_err() {
            self.trial = None;
            return Some(result);
        }
        let is_withheld = self.is_withheld();
        if self.end_trial() {
            return Some(result);
        }
        let writer = &mut self.writer;
        writer.database.change()?.roll_back(savepoint);
        while writer.next_followed().is_some() {}
        (writer.db, writer.seed, writer.usage, writer.lookups) = (db, seed, usage, lookups);
        (self.effects, self.writes, self.cost) = recorded;
        self.reached_limit = None;
        // Without the reserve, a script whose first write adds no data would still take the job.
        is_withheld.then_some(Ok(OUT_OF_MEMORY))
    }

    fn is_withheld(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.is_withheld(self.handouts, &self.writer))
    }

    /// Returns whether the request on trial has passed. False if a rollback has dropped the trial.
    pub(super) fn end_trial(&mut self) -> bool {
        let is_withheld = self.is_withheld();
        let Some(trial) = self.trial.take().filter(|_| !is_withheld) else { return false };
        let has_passed =
            trial.has_passed(&self.writer) || trial.updates_job(self.handouts, &self.writer);
        if has_passed {
            self.handouts.made.extend(trial.handouts());
        }
        has_passed
    }

    /// Returns the replicated scripts and libraries.
    #[must_use]
    pub fn scripts(&self) -> &ScriptStore {
        &self.writer.database.cluster().scripts
    }

    /// Changes the replicated scripts or libraries.
    ///
    /// # Errors
    ///
    /// Below feature level 3, or if the store is full.
    pub fn change_scripts(&mut self, change: ScriptChange<'_>) -> Result<(), Aborted> {
        let spec = by_id(CHANGE_STORE).expect("internal commands are in the table");
        match self.call(spec, &change.args())? {
            Reply::Ok => Ok(()),
            error => Err(Aborted(error)),
        }
    }

    /// Returns the selected database.
    #[must_use]
    pub fn db(&self) -> DbIndex {
        self.writer.db
    }

    /// Selects a database until the script ends.
    pub fn select(&mut self, db: DbIndex) {
        self.writer.db = db;
    }

    /// Runs a data command, and returns its reply or error reply. A blocking command does not wait.
    ///
    /// # Errors
    ///
    /// If the writes exceed the size of a log entry or the memory of the nodes, or the command
    /// panics.
    pub fn call(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<Reply, Aborted> {
        // A write joins the effects before it runs, so the abort rolls back its partial changes.
        panics::catch(|| self.call_unguarded(spec, args))
            .unwrap_or_else(|panic| Err(Aborted(panic.into_reply(spec.name))))
    }

    fn call_unguarded(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<Reply, Aborted> {
        let changes_before = self.accesses.is_some().then(|| self.key_changes());
        let reply = match self.stored_keys(spec, args) {
            Some(keys) if keys.is_empty() => Reply::Integer(0),
            keys => self.run(spec, keys.as_deref().unwrap_or(args))?,
        };
        if own_limits::is_reached(&self.writer, spec, args, &reply) {
            self.note_limit(reply.clone());
        }
        if let Some(changes_before) = changes_before {
            self.record_accesses(spec, args, self.key_changes() != changes_before);
        }
        Ok(reply)
    }

    #[cold]
    fn record_accesses(&mut self, spec: &Spec, args: &[&[u8]], has_written: bool) {
        if let Some(log) = self.accesses.as_mut().filter(|_| spec.accepts(args.len())) {
            log.record(spec, args, has_written);
        }
    }

    /// Returns the arguments of a deletion without its missing keys, once the effects are large.
    /// A clean-up often names several optional keys for each one that exists, and those would fill
    /// the entry.
    fn stored_keys<'k>(&self, spec: &Spec, args: &[&'k [u8]]) -> Option<Vec<&'k [u8]>> {
        let may_omit = spec.only_deletes_keys
            && self.effects.size() > LARGE_EFFECTS_BYTES
            && self.check(spec, args).is_ok();
        let is_stored = |key: &&[u8]| self.writer.store().get(key).is_some();
        may_omit.then(|| args.iter().copied().filter(is_stored).collect())
    }

    /// Records the error of a limit that Redis lacks. The script may go on, but if it has any
    /// writes when it ends, they are discarded and this error is its reply.
    pub fn note_limit(&mut self, error: Reply) {
        self.reached_limit.get_or_insert(error);
    }

    fn run(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<Reply, Aborted> {
        if let Err(error) = self.check(spec, args) {
            return Ok(error);
        }
        self.has_seen_version |= spec.id == KEYVERSION
            || spec.flags.contains(Flags::INTERNAL)
                && spec.id != CHANGE_STORE
                && !spec.guards_entry;
        let spec = spec.in_effect(args);
        let call = Args::of(args);
        let is_write = spec.is_write() && !spec.guards_entry;
        if !is_write && !key_miss::notify(&mut self.writer, spec, args) {
            self.read_seed = next_seed(self.read_seed);
            let seed = std::mem::replace(&mut self.writer.seed, self.read_seed);
            let reply = self.execute(spec, &call, false);
            self.writer.seed = seed;
            return Ok(reply);
        }
        if !self.has_capacity(args) {
            return Err(Aborted(Reply::error(format!(
                "ERR the script's writes exceed the log entry limit of {} bytes (grows with \
                 --max-value-bytes); none were applied; to raise the limit, restart every node \
                 with a higher --max-value-bytes, up to 256mb",
                self.effects_bytes_max
            ))));
        }
        if spec.lacks_working_memory(&self.writer, args) {
            return Err(Aborted(NO_WORKING_MEMORY));
        }
        let reply = self.record(spec, &call);
        if reply == NO_WORKING_MEMORY {
            return Err(Aborted(reply));
        }
        if self.exceeds_memory(spec, args) { Err(Aborted(OUT_OF_MEMORY)) } else { Ok(reply) }
    }

    /// Runs a blocked client's call on one key. Returns `None` if the entry has no space for it.
    pub(super) fn serve(&mut self, blocked: &BlockedCall, key: &[u8]) -> Option<Reply> {
        let call = blocked.call.on(|waited| waited == key);
        let encoded = call_args(key, blocked.dedup_id, &call);
        let mut args = Args::default();
        encoded.iter().for_each(|arg| args.push(arg));
        if !self.has_capacity(args.from(0)) {
            return None;
        }
        self.writer.db = blocked.db;
        Some(self.record(by_id(CALL).expect("it is in the table"), &args))
    }

    /// Returns whether a command with these arguments fits into the entry.
    fn has_capacity(&self, args: &[&[u8]]) -> bool {
        // An ID, a database marker, and a length of up to five bytes per argument.
        let bytes = 10 + args.iter().map(|arg| 5 + arg.len()).sum::<usize>();
        self.effects.size() + bytes <= self.effects_bytes_max
    }

    pub(super) fn add_cost(&mut self, elements: usize) {
        self.cost = self.cost.saturating_add(elements);
        if self.cost > CHEAP_ELEMENTS && self.level().has_script_effects() {
            self.effects.set_cost(self.cost);
        }
    }

    /// Runs a command. A script converts each reply to Lua values before its next call, so every
    /// read gets the same working memory.
    fn execute(&mut self, spec: &Spec, args: &Args<'_>, is_recorded: bool) -> Reply {
        self.writer.usage.read_bytes_left = self.read_bytes_max;
        let supervisor = self.supervisor.as_deref().filter(|_| !is_recorded);
        let user = self.caller.filter(|_| !is_recorded).map(Caller::user);
        let run = |writer: &mut Writer<'_>| {
            execute::call_supervised(writer, spec, args, supervisor, user)
        };
        match &mut self.trial {
            Some(trial) => trial.observe(spec, args.from(0), &mut self.writer, run),
            None => run(&mut self.writer),
        }
    }

    /// Makes the checks that a frontend makes for a client's command.
    fn check(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        if spec.is_session() || spec.is_scripting() {
            return Err(Reply::error("ERR This Redis command is not allowed from script"));
        }
        if !spec.accepts(args.len()) {
            return Err(spec.wrong_arity());
        }
        let longest = args.iter().map(|arg| arg.len()).max().unwrap_or(0);
        let is_long = |at| args.get(at).is_some_and(|key: &&[u8]| key.len() > KEY_BYTES_MAX);
        if longest > KEY_BYTES_MAX && spec.keys(args).any(is_long) {
            return Err(Reply::error(format!("ERR key is longer than {KEY_BYTES_MAX} bytes")));
        }
        if spec.access.prefixes.is_some()
            && let Some(caller) = self.caller
        {
            caller.user().authorize_prefixes(&self.writer.reader(), spec, args)?;
        }
        self.level().require(spec.required_level(args))
    }

    /// Returns the size limit of an argument, which the interpreter must enforce.
    #[must_use]
    pub fn value_bytes_max(&self) -> usize {
        self.writer.value_bytes_max
    }

    /// Returns whether a read visits few elements.
    pub(super) fn is_cheap(&self, spec: &Spec, args: &Args<'_>) -> bool {
        let cost = |work| cost::of_call(&self.writer.reader(), spec, work, args, CHEAP_ELEMENTS);
        !spec.is_heavy() && spec.cost.work.map_or(0, cost) <= CHEAP_ELEMENTS
    }

    /// Adds the read that has just run to the effects, if it fits, and if replicas can compute its
    /// reply without knowing the user. Returns its seed.
    pub(super) fn record_read(&mut self, spec: &'static Spec, args: &Args<'_>) -> Option<u64> {
        let is_filtered =
            spec.access.names_keys && self.caller.is_some_and(|it| !it.user().sees_all_keys());
        (!is_filtered && self.has_capacity(args.from(0))).then(|| {
            self.push(spec.in_effect(args.from(0)), args);
            self.writer.seed = next_seed(self.writer.seed);
            self.read_seed
        })
    }

    fn push(&mut self, spec: &'static Spec, args: &Args<'_>) {
        self.writes += usize::from(spec.is_write() && spec.id != CHANGE_STORE);
        self.effects.select(self.writer.db);
        self.effects.push(spec, args.from(0));
        // The cost of a string edit depends on what shares the string when the entry is applied.
        if let Some(work) = spec.cost.work.filter(|_| spec.cost.edit_end.is_none()) {
            self.add_cost(cost::of_call(&self.writer.reader(), spec, work, args, CHEAP_ELEMENTS));
        }
    }

    /// Runs a command and adds it to the effects.
    pub(super) fn record(&mut self, spec: &'static Spec, args: &Args<'_>) -> Reply {
        self.push(spec, args);
        let reply = self.execute(spec, args, true);
        if spec.is_write() {
            self.writer.usage.replies += scratch::weight(&reply);
        }
        if spec.id == CALL {
            // The reply has every element that the blocked call has taken or copied.
            self.add_cost(scratch::weight(&reply) / REPLY_BYTES_PER_ELEMENT);
        }
        self.writer.seed = next_seed(self.writer.seed);
        reply
    }

    /// As in Redis, a script that has begun to write may pass `maxmemory`, here up to the capacity
    /// of the nodes. Below level 3 its effects are a transaction, which apply must accept.
    fn exceeds_memory(&mut self, spec: &Spec, args: &[&[u8]]) -> bool {
        let (growth, used) = (spec.growth(args), self.writer.used_memory());
        if self.level().has_script_effects() {
            let (growth, trial) = (growth.min(Growth::Bookkeeping), self.trial.as_deref_mut());
            return self.quota.ends_transaction(growth, trial, &self.writer)
                && !reserve::admits_command(spec, args, &self.writer);
        }
        self.quota.is_full(growth, self.writer.usage.data_before)
            || self.quota.is_overrun(growth, used)
    }
}

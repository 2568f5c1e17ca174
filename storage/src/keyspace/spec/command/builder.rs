//! The spec builder. Start with `read`, `write` or `session`, and set what differs from the
//! defaults.

use super::{
    AccessRules, BlocksOn, Condition, CostHints, ExactKeys, FindCursorOptions, FindPrefixes,
    FrontendRules, Gate, Handler, KeyFlags, MemoryUse, PatternOption, Secrets, SessionEffect, Spec,
    Validator,
};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::demand::Demand;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::keys::KeySpec;
use crate::keyspace::spec::memory::{Estimate, Growth, QueueRole};
use crate::keyspace::spec::permission::{Channels, Needs};
use crate::keyspace::spec::work::{DeliveryCount, EditEnd, ElementCount, WHOLE, WorkEstimate};

type ReadFn = fn(&Reader<'_>, &Args<'_>) -> Result<Reply, Reply>;
type WriteFn = fn(&mut Writer<'_>, &Args<'_>) -> Result<Reply, Reply>;

const FRONTEND_RULES: FrontendRules = FrontendRules {
    waits: false,
    stops_node: false,
    session_effect: SessionEffect::None,
    no_multi: false,
    no_async_loading: false,
    cluster_rule: None,
    opens_cursor: None,
    continues_cursor: false,
};

const COST_HINTS: CostHints = CostHints {
    work: None,
    edit_end: None,
    counted_by: None,
    search_length: None,
    extra_work: None,
    moves_values: false,
    dry_run_if: None,
    runs_alone: None,
    uses_key_order: false,
};

impl Spec {
    const fn new(id: u16, name: &'static str, arity: i16, handler: Handler) -> Self {
        Self {
            id,
            name,
            arity,
            flags: Flags::NONE,
            first_key: 0,
            last_key: 0,
            key_step: 0,
            key_flags: &["RO"],
            key_notes: "",
            more_keys: &[],
            group: "",
            since: "",
            tips: &[],
            subcommands: &[],
            counts_pairs: false,
            validator: None,
            blocks_on: None,
            reads_as: None,
            script_variant: None,
            reports_misses_if: None,
            null_if_missing: false,
            only_inspects: false,
            only_deletes_keys: false,
            lists_matching_keys: false,
            gate: None,
            is_gated_at_apply: true,
            appends_to_stream: false,
            always_adds_if: None,
            guards_entry: false,
            is_scripting: false,
            cost: COST_HINTS,
            memory: MemoryUse {
                grows: Growth::None,
                queue_role: QueueRole::None,
                multiplies_if: None,
                limited_if: None,
                scratch: None,
                delivery_scratch: None,
                demand: Demand::Small,
                deliveries: None,
                copies_value: false,
                returns_string_if: None,
                returns_slice: false,
            },
            access: AccessRules {
                key_flags_by: None,
                exact_keys: None,
                reads_any_key: None,
                prefixes: None,
                names_keys: false,
                channels: Channels::None,
                needs: Needs::Admin,
                secrets: None,
                is_audited: false,
                audit_record: None,
                is_cluster_action: false,
                reveals_data: false,
            },
            frontend: FRONTEND_RULES,
            handler,
        }
    }

    pub(crate) const fn read(id: u16, name: &'static str, arity: i16, handler: ReadFn) -> Self {
        Self::new(id, name, arity, Handler::Read(handler))
            .with(&[Flags::READONLY])
            .key_flags(&["RO access"])
    }

    pub(crate) const fn write(id: u16, name: &'static str, arity: i16, handler: WriteFn) -> Self {
        Self::new(id, name, arity, Handler::Write(handler))
            .with(&[Flags::WRITE])
            .key_flags(&["RW update"])
    }

    /// A read whose first argument is its key.
    pub(crate) const fn read_key(id: u16, name: &'static str, arity: i16, handler: ReadFn) -> Self {
        Self::read(id, name, arity, handler).keys_at(1, 1, 1)
    }

    /// A write whose first argument is its key.
    pub(crate) const fn write_key(
        id: u16,
        name: &'static str,
        arity: i16,
        handler: WriteFn,
    ) -> Self {
        Self::write(id, name, arity, handler).keys_at(1, 1, 1)
    }

    /// A command that the leader's script interpreter runs. It is routed like a write, but only its
    /// effects are logged.
    pub(crate) const fn scripting(id: u16, name: &'static str, arity: i16) -> Self {
        let handler = Handler::Write(|_, _| Err(Reply::error("ERR this store cannot run scripts")));
        Self { is_scripting: true, ..Self::new(id, name, arity, handler) }
    }

    /// A session command, or a subcommand.
    pub(crate) const fn session(name: &'static str, arity: i16) -> Self {
        Self::new(0, name, arity, Handler::Session)
    }

    pub(crate) const fn with(mut self, flags: &[Flags]) -> Self {
        let mut i = 0;
        while i < flags.len() {
            self.flags = self.flags.or(flags[i]);
            i += 1;
        }
        self
    }

    pub(crate) const fn flags_only(mut self, flags: &[Flags]) -> Self {
        self.flags = Flags::NONE;
        self.with(flags)
    }

    /// Sets the fixed key positions. Position 0 is the name, and -1 the last argument.
    pub(crate) const fn keys_at(mut self, first: i16, last: i16, step: i16) -> Self {
        self.first_key = first;
        self.last_key = last;
        self.key_step = step;
        self
    }

    /// Replaces the default key flags.
    pub(crate) const fn key_flags(mut self, flags: &'static [&'static str]) -> Self {
        self.key_flags = flags;
        self
    }

    /// Derives the key flags of a call from its arguments.
    pub(crate) const fn key_flags_by(mut self, flags: KeyFlags) -> Self {
        self.access.key_flags_by = Some(flags);
        self
    }

    /// Finds the keys for the permission check as the handler does. A search for a keyword is not
    /// safe: a client can repeat the keyword, or use it as a name.
    pub(crate) const fn exact_keys(mut self, keys: ExactKeys) -> Self {
        self.access.exact_keys = Some(keys);
        self
    }

    /// Declares options that need permission to read every key.
    pub(crate) const fn reads_any_key(mut self, option: PatternOption) -> Self {
        self.access.reads_any_key = Some(option);
        self
    }

    /// Declares that the reply has names of keys that the call does not name. The handler must omit
    /// those that [the user may not see](crate::keyspace::db::reader::Reader::shows).
    pub(crate) const fn names_keys(mut self) -> Self {
        self.access.names_keys = true;
        self
    }

    /// Declares that a call needs permission for all keys with the prefixes of a search index.
    pub(crate) const fn accesses_prefixes(mut self, find: FindPrefixes) -> Self {
        self.access.prefixes = Some(find);
        self
    }

    /// Declares the arguments that need permission for a channel.
    pub(crate) const fn channels(mut self, channels: Channels) -> Self {
        self.access.channels = channels;
        self
    }

    /// Sets the permission that an internal command needs.
    pub(crate) const fn needs(mut self, needs: Needs) -> Self {
        self.access.needs = needs;
        self
    }

    /// Explains the key flags.
    pub(crate) const fn key_notes(mut self, notes: &'static str) -> Self {
        self.key_notes = notes;
        self
    }

    /// Adds keys whose positions depend on the arguments.
    pub(crate) const fn more_keys(mut self, keys: &'static [KeySpec]) -> Self {
        self.more_keys = keys;
        self.with(&[Flags::MOVABLEKEYS])
    }

    /// Declares that each of the counted keys is followed by a value.
    pub(crate) const fn counts_pairs(mut self) -> Self {
        self.counts_pairs = true;
        self
    }

    /// Sets the Redis version that introduced the command.
    pub(crate) const fn since(mut self, version: &'static str) -> Self {
        self.since = version;
        self
    }

    /// Sets the Redis command group and version, for a spec whose table does not set the group.
    pub(crate) const fn doc(mut self, group: &'static str, since: &'static str) -> Self {
        self.group = group;
        self.since(since)
    }

    /// Rejects invalid arguments before they cost a log entry; see [`Spec::validate`].
    pub(crate) const fn validated_by(mut self, validator: Validator) -> Self {
        self.validator = Some(validator);
        self
    }

    /// Makes it a blocking command.
    pub(crate) const fn blocks_on(mut self, blocks_on: BlocksOn) -> Self {
        self.blocks_on = Some(blocks_on);
        self.with(&[Flags::BLOCKING])
    }

    /// Sets the work estimate of a command whose run time depends on the size of its keys.
    pub(crate) const fn work(mut self, work: WorkEstimate) -> Self {
        self.cost.work = Some(work);
        self
    }

    /// Declares an in-place edit of the string at the first key. The work estimate then applies
    /// only where the string is known to be shared, as in a script.
    pub(crate) const fn edits_string(mut self, end: EditEnd) -> Self {
        self.cost.edit_end = Some(end);
        self
    }

    /// Refines the work estimate for large keys, or for a command without keys. For a heavy
    /// command it is the only estimate, and lets a cheap call run without a worker thread.
    pub(crate) const fn counted_by(mut self, count: ElementCount) -> Self {
        self.cost.counted_by = Some(count);
        self
    }

    /// Declares a search that may visit its whole keys, but often ends much sooner. `length`
    /// returns the work of a search that ends soon, which any change of the keys may invalidate.
    pub(crate) const fn searches(mut self, length: ElementCount) -> Self {
        self.cost.search_length = Some(length);
        self.work(WHOLE)
    }

    /// Declares work beyond the command's values, such as building an index on first use.
    pub(crate) const fn extra_work(mut self, count: ElementCount) -> Self {
        self.cost.extra_work = Some(count);
        self
    }

    /// Declares that the command cheaply moves values of any size to another key or database, or
    /// otherwise invalidates the estimates of later commands on its keys.
    pub(crate) const fn moves_values(mut self) -> Self {
        self.cost.moves_values = true;
        self
    }

    /// Selects the calls of a write that a limit may refuse although Redis would run them. The
    /// limit's error must be listed in `engine::own_limits`.
    pub(crate) const fn limited_if(mut self, condition: Condition) -> Self {
        self.memory.limited_if = Some(condition);
        self
    }

    /// Runs the selected calls as the read with this ID, which needs no log entry.
    pub(crate) const fn reads_as(mut self, id: u16, is_read: Condition) -> Self {
        self.reads_as = Some((id, is_read));
        self
    }

    /// Sets the read that scripts run instead of this one; see [`Spec::in_script`].
    pub(crate) const fn script_variant(mut self, variant: &'static Spec) -> Self {
        self.script_variant = Some(variant);
        self
    }

    /// Selects calls that are often no-op writes, so that the leader tries a dry run first.
    pub(crate) const fn dry_run_if(mut self, condition: Condition) -> Self {
        self.cost.dry_run_if = Some(condition);
        self
    }

    /// Selects the calls that publish `keymiss` for each missing key. By default a read does so for
    /// all its keys, and a write for those flagged `RO`.
    pub(crate) const fn reports_misses_if(mut self, condition: Condition) -> Self {
        self.reports_misses_if = Some(condition);
        self
    }

    /// Declares that every argument is a key to delete, and that the reply counts the deleted keys.
    pub(crate) const fn only_deletes_keys(mut self) -> Self {
        self.only_deletes_keys = true;
        self
    }

    /// Declares that a read of one key replies with null only if the key is missing.
    pub(crate) const fn null_if_missing(mut self) -> Self {
        self.null_if_missing = true;
        self
    }

    /// Declares that a read does not protect its keys from eviction, as in Redis.
    pub(crate) const fn only_inspects(mut self) -> Self {
        self.only_inspects = true;
        self
    }

    /// Declares that a read covers only the keys that match its first argument, which is a pattern
    /// or a prefix.
    pub(crate) const fn lists_matching_keys(mut self) -> Self {
        self.lists_matching_keys = true;
        self
    }

    /// Selects the arguments that SLOWLOG and MONITOR hide.
    pub(crate) const fn secrets(mut self, secrets: Secrets) -> Self {
        self.access.secrets = Some(secrets);
        self
    }

    /// Declares that a session command waits on purpose. Its duration counts as zero.
    pub(crate) const fn waiting(mut self) -> Self {
        self.frontend.waits = true;
        self
    }

    /// Puts the command, or some of its options, behind a feature level.
    pub(crate) const fn gated(mut self, gate: Gate) -> Self {
        self.gate = Some(gate);
        self
    }

    /// As `gated`, for arguments that an older release logs and then refuses. The handler must
    /// check the level itself, so that such an entry gets the same error on every node.
    pub(crate) const fn gated_before_log(mut self, gate: Gate) -> Self {
        self.is_gated_at_apply = false;
        self.gated(gate)
    }

    /// Sets how the memory limit treats the command.
    pub(crate) const fn grows(mut self, growth: Growth) -> Self {
        self.memory.grows = growth;
        self
    }

    /// Declares how a worker uses the command on a queue.
    pub(crate) const fn on_queue(mut self, role: QueueRole) -> Self {
        self.memory.queue_role = role;
        self
    }

    /// Selects the calls of a `DENYOOM` command that can add many times the size of their
    /// arguments. They are rolled back at the ceiling, like [`Growth::Derived`].
    pub(crate) const fn multiplies_if(mut self, condition: Condition) -> Self {
        self.memory.multiplies_if = Some(condition);
        self
    }

    /// Declares a write that stores a result computed from whole keys, such as SUNIONSTORE.
    pub(crate) const fn stores_result(self) -> Self {
        self.with(&[Flags::DENYOOM]).grows(Growth::Derived).work(WHOLE)
    }

    /// Sets how much working memory a node reserves for a call.
    pub(crate) const fn demand(mut self, demand: Demand) -> Self {
        self.memory.demand = demand;
        self
    }

    /// Sets an estimate of its working memory that is also checked against the replicated budget.
    /// It replaces [`Spec::demand`].
    pub(crate) const fn scratch(mut self, estimate: Estimate) -> Self {
        self.memory.scratch = Some(estimate);
        self
    }

    /// Estimates the working memory of a command that delivers fewer stream entries when memory is
    /// short.
    pub(crate) const fn delivery_scratch(mut self, estimate: Estimate) -> Self {
        self.memory.delivery_scratch = Some(estimate);
        self
    }

    /// Gives the command a batch of its own in a pipeline; see [`Spec::runs_alone`].
    pub(crate) const fn alone(self) -> Self {
        self.alone_if(|_| true)
    }

    /// As [`Spec::alone`], for some calls.
    pub(crate) const fn alone_if(mut self, condition: Condition) -> Self {
        self.cost.runs_alone = Some(condition);
        self
    }

    /// Declares that the command delivers stream entries; see [`Spec::deliveries`].
    pub(crate) const fn delivers(mut self, count: DeliveryCount) -> Self {
        self.memory.deliveries = Some(count);
        self
    }

    /// Declares that a short call can copy a large stored value. [`Growth::Offset`] and
    /// [`Growth::Derived`] imply this.
    pub(crate) const fn copies_value(mut self) -> Self {
        self.memory.copies_value = true;
        self
    }

    /// Selects the calls whose reply shares the memory of a stored string.
    pub(crate) const fn returns_string_if(mut self, condition: Condition) -> Self {
        self.memory.returns_string_if = Some(condition);
        self
    }

    /// Declares that the reply is a slice of a stored string, and so keeps all of it alive.
    pub(crate) const fn returns_slice(mut self) -> Self {
        self.memory.returns_slice = true;
        self
    }

    /// Declares that a call adds one stream entry, which can unblock a client.
    pub(crate) const fn appends_to_stream(mut self) -> Self {
        self.appends_to_stream = true;
        self
    }

    /// Selects the calls that always add their elements; see [`Spec::always_adds_elements`].
    pub(crate) const fn always_adds_if(mut self, condition: Condition) -> Self {
        self.always_adds_if = Some(condition);
        self
    }

    /// Declares that any reply except OK skips the remaining commands of the log entry.
    pub(crate) const fn guards_entry(mut self) -> Self {
        self.guards_entry = true;
        self
    }

    /// Adds hints for clients.
    pub(crate) const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    /// Makes it a container.
    pub(crate) const fn contains(mut self, subcommands: &'static [Spec]) -> Self {
        self.subcommands = subcommands;
        self
    }

    /// Logs every call with its user.
    pub(crate) const fn audited(mut self) -> Self {
        self.access.is_audited = true;
        self
    }

    /// Logs the successful calls of a write when they are applied, with their user and log index.
    pub(crate) const fn audited_at_apply(mut self, record: super::AuditRecord) -> Self {
        self.access.audit_record = Some(record);
        self
    }

    /// Declares that it acts on the cluster outside a batch. Its calls are logged.
    pub(crate) const fn cluster_action(mut self) -> Self {
        self.access.is_cluster_action = true;
        self.audited()
    }

    /// See [`Spec::stops_node`].
    pub(crate) const fn stopping_node(mut self) -> Self {
        self.frontend.stops_node = true;
        self
    }

    /// Declares that a session command shows keys, values, channels, users or other clients.
    pub(crate) const fn reveals_data(mut self) -> Self {
        self.access.reveals_data = true;
        self
    }

    /// Declares the state that a session command concerns.
    pub(crate) const fn effect(mut self, effect: SessionEffect) -> Self {
        self.frontend.session_effect = effect;
        self
    }

    /// Refuses the command in a transaction.
    pub(crate) const fn no_multi(mut self) -> Self {
        self.frontend.no_multi = true;
        self
    }

    /// Selects the calls that ask for a cursor; see [`Spec::cursor_options`]. The first argument is
    /// the index. A frontend looks for the option only in a command that runs alone.
    pub(crate) const fn opens_cursor(mut self, options: FindCursorOptions) -> Self {
        self.frontend.opens_cursor = Some(options);
        self.alone()
    }

    /// Declares that a session command works on open cursors; see [`Spec::uses_cursor`].
    pub(crate) const fn continues_cursor(mut self) -> Self {
        self.frontend.continues_cursor = true;
        self.with(&[Flags::READONLY, Flags::NOSCRIPT]).no_multi().reveals_data()
    }

    /// Sets Redis' `no_async_loading` flag.
    pub(crate) const fn no_async_loading(mut self) -> Self {
        self.frontend.no_async_loading = true;
        self
    }

    /// Marks a heavy read that is faster with the ordered index, which its first call builds.
    pub(crate) const fn uses_key_order(mut self) -> Self {
        self.cost.uses_key_order = true;
        self
    }

    /// With strict slots, `rule` refuses the calls that reach beyond their slot or database 0.
    pub(crate) const fn in_cluster(mut self, rule: Validator) -> Self {
        self.frontend.cluster_rule = Some(rule);
        self
    }
}

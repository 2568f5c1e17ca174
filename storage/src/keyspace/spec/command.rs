//! The command spec: name, arity, flags, key positions, execution hints and handler.
//!
//! Anything that the engine does differently for a command is a field of [`Spec`], set by the
//! builder method that documents it. The public fields match `COMMAND INFO` in Redis 7.0.

mod builder;
mod key_positions;
mod presets;

use super::args::Args;
use super::demand::Demand;
use super::flags::Flags;
use super::keys::KeySpec;
use super::memory::{Estimate, Growth, POPPED_PAIR, QueueRole};
use super::permission::{Channels, Needs, Prefixes};
use super::work::{DeliveryCount, EditEnd, ElementCount, WorkEstimate};
use crate::keyspace::db::audit::Audited;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::ALWAYS_ALLOWED;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::panics::{self, Point};
use crate::keyspace::primitives::reply::{Reply, wrong_arity};
use crate::keyspace::search::catalog::Catalog;

/// A command spec: one entry of the command table.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The command's permanent ID in the log. IDs are never reused. Zero for session commands and
    /// subcommands, which have no ID.
    pub id: u16,
    /// The name, lower case. A subcommand's is that of `COMMAND INFO`: `object|encoding`.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative arity is a minimum.
    pub arity: i16,
    /// As in COMMAND INFO.
    pub flags: Flags,
    /// The position of the first key, zero for none.
    pub first_key: i16,
    /// The position of the last key; negative counts from the end.
    pub last_key: i16,
    /// The distance between keys.
    pub key_step: i16,
    /// Redis' key flags, for each key in order. The last one applies to all further keys.
    pub key_flags: &'static [&'static str],
    /// An explanation of the key flags, shown by COMMAND INFO.
    pub key_notes: &'static str,
    /// Keys outside the fixed range.
    pub more_keys: &'static [KeySpec],
    /// Redis' group: `string`, `generic`, `server`, `connection`, `cluster`.
    pub group: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// Hints for clients, as in COMMAND INFO.
    pub tips: &'static [&'static str],
    /// The subcommand specs of a container command.
    pub subcommands: &'static [Spec],
    counts_pairs: bool,
    validator: Option<Validator>,
    pub(crate) blocks_on: Option<BlocksOn>,
    pub(crate) reads_as: Option<(u16, Condition)>,
    pub(crate) script_variant: Option<&'static Spec>,
    reports_misses_if: Option<Condition>,
    pub(crate) null_if_missing: bool,
    pub(crate) only_inspects: bool,
    pub(crate) only_deletes_keys: bool,
    pub(crate) lists_matching_keys: bool,
    gate: Option<Gate>,
    pub(crate) is_gated_at_apply: bool,
    pub(crate) appends_to_stream: bool,
    always_adds_if: Option<Condition>,
    pub(crate) guards_entry: bool,
    is_scripting: bool,
    pub(crate) cost: CostHints,
    pub(crate) memory: MemoryUse,
    pub(crate) access: AccessRules,
    frontend: FrontendRules,
    /// The implementation.
    pub handler: Handler,
}

/// How long a call may take, and so where and in which batch it runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CostHints {
    pub(crate) work: Option<WorkEstimate>,
    pub(crate) edit_end: Option<EditEnd>,
    pub(crate) counted_by: Option<ElementCount>,
    pub(crate) search_length: Option<ElementCount>,
    pub(crate) extra_work: Option<ElementCount>,
    pub(crate) moves_values: bool,
    dry_run_if: Option<Condition>,
    runs_alone: Option<Condition>,
    pub(crate) uses_key_order: bool,
}

/// How a call grows the data, and the working memory that it needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryUse {
    pub(crate) grows: Growth,
    queue_role: QueueRole,
    multiplies_if: Option<Condition>,
    limited_if: Option<Condition>,
    pub(crate) scratch: Option<Estimate>,
    pub(crate) delivery_scratch: Option<Estimate>,
    pub(crate) demand: Demand,
    deliveries: Option<DeliveryCount>,
    copies_value: bool,
    returns_string_if: Option<Condition>,
    pub(crate) returns_slice: bool,
}

/// The permissions that a call needs, and how it is audited.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AccessRules {
    key_flags_by: Option<KeyFlags>,
    exact_keys: Option<ExactKeys>,
    pub(crate) reads_any_key: Option<PatternOption>,
    pub(crate) prefixes: Option<FindPrefixes>,
    pub(crate) names_keys: bool,
    pub(crate) channels: Channels,
    pub(crate) needs: Needs,
    secrets: Option<Secrets>,
    is_audited: bool,
    pub(crate) audit_record: Option<AuditRecord>,
    is_cluster_action: bool,
    reveals_data: bool,
}

/// How a frontend treats a command in its connection.
#[derive(Clone, Copy, Debug)]
struct FrontendRules {
    waits: bool,
    stops_node: bool,
    session_effect: SessionEffect,
    no_multi: bool,
    no_async_loading: bool,
    cluster_rule: Option<Validator>,
    opens_cursor: Option<FindCursorOptions>,
    continues_cursor: bool,
}

/// The state that a session command concerns, beyond its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionEffect {
    /// None, or state that is useful within one pipeline, such as the database.
    None,
    /// State that is useful only on a lasting connection, such as a subscription or a login.
    Connection,
    /// It changes the node or the cluster.
    Server,
    /// It opens a transaction.
    BeginsTransaction,
    /// It closes a transaction.
    EndsTransaction,
}

/// Checks arguments without reading the keyspace. It must give the same error as the handler.
pub(crate) type Validator = fn(&[&[u8]]) -> Result<(), Reply>;

/// Selects calls by their arguments.
type Condition = fn(&[&[u8]]) -> bool;

/// Returns the feature level that a call needs, by its arguments.
type Gate = fn(&[&[u8]]) -> FeatureLevel;

/// Returns the key flags of a call.
type KeyFlags = fn(&[&[u8]]) -> &'static str;

/// Returns the positions and flags of the keys that a handler will access.
type ExactKeys = fn(&[&[u8]]) -> Vec<(usize, &'static str)>;

/// Returns the option of a call that derives key names from stored data, if it has one.
type PatternOption = fn(&[&[u8]]) -> Option<&'static str>;

/// Returns the keys that a call accesses through a search index, if that exists.
type FindPrefixes = fn(&Catalog, DbIndex, &[&[u8]]) -> Option<Prefixes>;

/// Returns whether the argument at a position may be a secret.
type Secrets = fn(&[&[u8]], usize) -> bool;

/// Describes a call for the audit trail, if it belongs there.
type AuditRecord = fn(&[&[u8]], DbIndex) -> Option<Audited>;

/// Returns the COUNT and the MAXIDLE of a call, if it asks for a cursor.
type FindCursorOptions = fn(&[&[u8]]) -> Option<(Option<usize>, Option<usize>)>;

/// Selects every call.
pub(crate) const ANY: Condition = |_| true;

/// Calls with more arguments get no dry run.
const DRY_RUN_ARGS_MAX: usize = 64;

/// The implementation of a command.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Implemented by the frontend.
    Session,
    /// Reads the keyspace.
    Read(fn(&Reader<'_>, &Args<'_>) -> Result<Reply, Reply>),
    /// Changes the keyspace when its log entry is applied.
    Write(fn(&mut Writer<'_>, &Args<'_>) -> Result<Reply, Reply>),
}

impl Spec {
    /// Returns whether this many arguments, excluding the name, fit the arity.
    #[must_use]
    pub fn accepts(&self, args: usize) -> bool {
        let count = args.saturating_add(1);
        let arity = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { count >= arity } else { count == arity }
    }

    /// Validates the arguments of a write without the keyspace, so that an invalid call costs no
    /// log entry. The caller has checked the arity. Errors that depend on a key or on the time are
    /// found only at apply.
    ///
    /// # Errors
    ///
    /// The reply that applying the command would give.
    #[inline]
    pub fn validate(&self, args: &[&[u8]]) -> Result<(), Reply> {
        self.validator.map_or(Ok(()), |validator| validator(args))
    }

    /// Returns the cluster feature level that a call with these arguments needs.
    #[must_use]
    #[inline]
    pub fn required_level(&self, args: &[&[u8]]) -> FeatureLevel {
        self.gate.map_or(FeatureLevel::V1, |gate| gate(args))
    }

    /// Returns whether [`Spec::validate`] looks at the arguments.
    #[must_use]
    pub fn has_validator(&self) -> bool {
        self.validator.is_some()
    }

    /// Returns whether it changes the keyspace, and so goes through the log.
    #[must_use]
    pub fn is_write(&self) -> bool {
        matches!(self.handler, Handler::Write(_))
    }

    /// Returns whether the script interpreter runs it: EVAL, FCALL, SCRIPT and their relatives.
    #[must_use]
    pub fn is_scripting(&self) -> bool {
        self.is_scripting
    }

    /// Returns whether a call is worth a dry run.
    pub(crate) fn may_be_no_op(&self, args: &[&[u8]]) -> bool {
        args.len() <= DRY_RUN_ARGS_MAX
            && self.cost.dry_run_if.is_some_and(|condition| condition(args))
    }

    /// Returns whether the frontend executes it, without the keyspace.
    #[must_use]
    pub fn is_session(&self) -> bool {
        matches!(self.handler, Handler::Session)
    }

    /// Returns whether it can take seconds, like KEYS. A frontend keeps it apart from writes and
    /// scripts, because it would delay them on every node or on the script thread.
    #[must_use]
    pub fn is_heavy(&self) -> bool {
        self.flags.contains(Flags::HEAVY)
    }

    /// Returns whether it is heavy and has no estimate. It then runs on a worker thread, however
    /// small its keys are, and a frontend gives it a batch of its own.
    #[must_use]
    pub fn is_always_heavy(&self) -> bool {
        self.is_heavy() && self.cost.counted_by.is_none()
    }

    /// Returns whether it is a read whose run time depends on the size of its keys. A frontend
    /// batches such reads separately from writes, to keep them out of log entries.
    #[must_use]
    pub fn may_walk(&self) -> bool {
        self.cost.work.is_some() && !self.is_write()
    }

    /// Returns whether [`Spec::runs_alone`] holds for some calls.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.cost.runs_alone.is_some() || self.memory.deliveries.is_some()
    }

    /// Returns whether a pipeline should give the call a batch of its own. A short call can return
    /// megabytes, so this bounds the time and memory of each batch.
    #[must_use]
    #[inline]
    pub fn runs_alone(&self, args: &[&[u8]]) -> bool {
        self.cost.runs_alone.is_some_and(|condition| condition(args))
            || self.deliveries(args) > Self::BATCH_DELIVERIES_MAX
    }

    /// The most stream entries that the calls of one batch may deliver together, because they share
    /// a budget for working memory.
    pub const BATCH_DELIVERIES_MAX: usize = 100;

    /// Returns the most stream entries that a call delivers to a consumer.
    #[must_use]
    #[inline]
    pub fn deliveries(&self, args: &[&[u8]]) -> usize {
        self.memory.deliveries.map_or(0, |count| count(args))
    }

    /// Looks up a subcommand by its short name (`encoding`), ignoring case.
    #[must_use]
    #[inline]
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().find(|spec| spec.has_short_name(name))
    }

    #[inline(never)]
    fn has_short_name(&self, name: &[u8]) -> bool {
        let full = self.name.as_bytes();
        full.len()
            .checked_sub(name.len() + 1)
            .is_some_and(|bar| full[bar] == b'|' && full[bar + 1..].eq_ignore_ascii_case(name))
    }

    /// Returns the subcommand that a call names, or else this command.
    #[inline]
    fn leaf(&self, args: &[&[u8]]) -> &Self {
        args.first().and_then(|name| self.subcommand(name)).unwrap_or(self)
    }

    /// Returns the name without that of the container: `encoding` for `object|encoding`.
    #[must_use]
    pub fn short_name(&self) -> &'static str {
        self.name
            .bytes()
            .rposition(|byte| byte == b'|')
            .map_or(self.name, |bar| &self.name[bar + 1..])
    }

    /// Returns the error for a wrong number of arguments.
    #[must_use]
    pub fn wrong_arity(&self) -> Reply {
        wrong_arity(self.name)
    }

    /// Returns false if [`Spec::keys_reporting_misses`] is sure to be empty. It costs much less.
    #[inline]
    pub(crate) fn may_report_misses(&self, args: &[&[u8]]) -> bool {
        match self.reports_misses_if {
            Some(condition) => condition(args),
            None if self.is_write() => {
                !self.more_keys.is_empty() || self.key_flags.iter().any(|it| it.starts_with("RO"))
            }
            None => true,
        }
    }

    /// Returns the keys of a call that cause a `keymiss` notification if they are missing.
    pub(crate) fn keys_reporting_misses<'a>(
        &self,
        args: &[&'a [u8]],
    ) -> impl Iterator<Item = &'a [u8]> {
        let selected = self.reports_misses_if.map(|condition| condition(args));
        self.flagged_keys(args)
            .filter(move |(_, flags)| {
                selected.unwrap_or(!self.is_write() || flags.starts_with("RO"))
            })
            .filter_map(|(position, _)| args.get(position).copied())
    }

    /// Returns whether the command takes keys. A shard channel has a key's position, but is none.
    #[must_use]
    pub fn takes_keys(&self) -> bool {
        (self.first_key > 0 && self.key_flags != ["not_key"]) || !self.more_keys.is_empty()
    }

    /// Returns whether the command takes keys but may be called without any, like EVAL.
    #[must_use]
    pub fn has_optional_keys(&self) -> bool {
        self.is_scripting && self.takes_keys()
    }

    /// Returns whether every call is logged with its user.
    #[must_use]
    pub fn is_audited(&self) -> bool {
        self.access.is_audited
    }

    /// Returns whether SLOWLOG and MONITOR must hide the argument at `position`. For a container,
    /// ask the subcommand's spec. `args` exclude the command's name and include a subcommand's.
    #[must_use]
    pub fn is_secret(&self, args: &[&[u8]], position: usize) -> bool {
        self.access.secrets.is_some_and(|is_secret| is_secret(args, position))
    }

    /// Returns whether a session command waits on purpose, so that its run time is not latency.
    #[must_use]
    pub fn waits(&self) -> bool {
        self.frontend.waits
    }

    /// Returns whether the command acts on the cluster outside a batch, so that only the frontend
    /// checks its permission.
    #[must_use]
    pub fn is_cluster_action(&self) -> bool {
        self.access.is_cluster_action
    }

    /// Returns whether a session command reveals data or changes the node, so that the frontend
    /// must first confirm that it has the cluster's latest users.
    #[must_use]
    pub fn needs_current_users(&self) -> bool {
        self.access.reveals_data || self.changes_server()
    }

    /// Returns whether the command stops the node. A node without users runs it without a quorum,
    /// because the last nodes of a cluster that is being stopped have none.
    #[must_use]
    pub fn stops_node(&self) -> bool {
        self.frontend.stops_node
    }

    /// Returns whether the command is useful only on a lasting connection, so that HTTP refuses it.
    #[must_use]
    pub fn needs_connection(&self) -> bool {
        self.frontend.session_effect == SessionEffect::Connection
    }

    /// Returns whether a session command changes the node or the cluster. An idempotency key does
    /// not cover such a change.
    #[must_use]
    pub fn changes_server(&self) -> bool {
        self.frontend.session_effect == SessionEffect::Server
    }

    /// Returns whether the command opens a transaction.
    #[must_use]
    pub fn begins_transaction(&self) -> bool {
        self.frontend.session_effect == SessionEffect::BeginsTransaction
    }

    /// Returns whether the command closes a transaction.
    #[must_use]
    pub fn ends_transaction(&self) -> bool {
        self.frontend.session_effect == SessionEffect::EndsTransaction
    }

    /// Returns whether the command cannot be queued in a transaction.
    #[must_use]
    pub fn is_refused_in_multi(&self) -> bool {
        self.frontend.no_multi
    }

    /// Returns the rows per page and the idle timeout in milliseconds, as far as they are given, if
    /// a call asks for a cursor. The handler returns all rows, and the frontend pages them.
    #[must_use]
    pub fn cursor_options(&self, args: &[&[u8]]) -> Option<(Option<usize>, Option<usize>)> {
        self.frontend.opens_cursor?(args)
    }

    /// Returns whether a call opens, reads or deletes a cursor. A cursor is not replicated, so a
    /// transaction, a script or an idempotency key cannot cover the call.
    #[must_use]
    pub fn uses_cursor(&self, args: &[&[u8]]) -> bool {
        self.leaf(args).frontend.continues_cursor || self.cursor_options(args).is_some()
    }

    /// Returns Redis' `no_async_loading` flag, which only COMMAND INFO uses.
    #[must_use]
    pub fn is_refused_in_async_loading(&self) -> bool {
        self.frontend.no_async_loading
    }

    #[inline]
    pub(crate) fn growth(&self, args: &[&[u8]]) -> Growth {
        let spec = self.leaf(args);
        match spec.memory.grows {
            Growth::None if spec.flags.contains(Flags::DENYOOM) => {
                match spec.memory.multiplies_if {
                    Some(multiplies) if multiplies(args) => Growth::Derived,
                    _ => Growth::Arguments,
                }
            }
            growth => growth,
        }
    }

    pub(crate) fn queue_role(&self, args: &[&[u8]]) -> QueueRole {
        self.leaf(args).memory.queue_role
    }

    /// Returns whether the estimate of a write can exceed what is always allowed.
    pub(crate) fn may_be_costly(&self, args: &[&[u8]]) -> bool {
        self.memory.scratch.is_some()
            && self.is_write()
            && self
                .cost
                .work
                .is_some_and(|work| work(args, usize::MAX) > ALWAYS_ALLOWED / POPPED_PAIR)
    }

    /// Estimates the working memory of a call, in bytes.
    pub(crate) fn working_memory(&self, reader: &Reader<'_>, args: &[&[u8]]) -> usize {
        self.memory.scratch.and_then(|estimate| estimate(reader, args)).unwrap_or(0)
    }

    /// Returns whether the spec accounts for working memory that depends on the call. Every other
    /// command must need little, whatever its arguments and keys.
    #[must_use]
    pub fn has_memory_estimate(&self) -> bool {
        !matches!(self.memory.demand, Demand::Small)
            || self.memory.scratch.is_some()
            || self.memory.delivery_scratch.is_some()
    }

    /// Returns whether a call's working memory depends on its keys, and may be worth reserving.
    pub(crate) fn needs_estimate(&self, args: &[&[u8]]) -> bool {
        const FEW_DELIVERIES: usize = 16;
        match self.memory.demand {
            Demand::PerArgument(_) => false,
            Demand::Small if self.is_write() => {
                self.may_be_costly(args) || self.deliveries(args) > FEW_DELIVERIES
            }
            _ => self.has_memory_estimate(),
        }
    }

    /// Returns whether a limit that Redis lacks may refuse the call, other than the limits on the
    /// length of an edited string and on the working memory of a write.
    pub(crate) fn may_reach_own_limit(&self, args: &[&[u8]]) -> bool {
        if self.is_write() {
            self.memory.limited_if.is_some_and(|condition| condition(args))
        } else {
            self.may_walk() || self.is_heavy() || self.needs_estimate(args)
        }
    }

    /// Refuses a read that needs more working memory than the reader has.
    #[inline(always)]
    pub(crate) fn check_read(&self, reader: &Reader<'_>, args: &[&[u8]]) -> Result<(), Reply> {
        match self.memory.demand {
            Demand::Small => reader.check_read(self.working_memory(reader, args)),
            Demand::PerArgument(bytes) => reader.check_memory(args.len() * bytes),
            Demand::Estimated(estimate) => reader.check_memory(estimate(reader, args).unwrap_or(0)),
            Demand::Checked(_) | Demand::AtMost(_) => Ok(()),
        }
    }

    /// Returns whether a write exceeds the rest of its log entry's working memory budget.
    #[inline(always)]
    pub(crate) fn lacks_working_memory(&self, writer: &Writer<'_>, args: &[&[u8]]) -> bool {
        if !self.is_write() || (self.memory.scratch.is_none() && !self.copies()) {
            return false;
        }
        let left = writer.working_memory_left();
        (left == 0 && self.copies())
            || self.working_memory(&writer.reader(), args) > left.max(ALWAYS_ALLOWED)
    }

    /// Returns whether a short call can allocate a large value, which a reply may then keep alive.
    pub(crate) fn copies(&self) -> bool {
        self.memory.grows >= Growth::Offset || self.memory.copies_value
    }

    /// Returns whether the reply may hold a stored string.
    pub(crate) fn returns_string(&self, args: &[&[u8]]) -> bool {
        self.memory.returns_string_if.is_some_and(|condition| condition(args))
    }

    /// Returns whether a successful call always adds as many elements as
    /// [`Spec::unblocked_queues`] reports.
    #[must_use]
    pub fn always_adds_elements(&self, args: &[&[u8]]) -> bool {
        self.always_adds_if.is_some_and(|condition| condition(args))
    }
}

/// Checks the arity and runs a handler. A handler's `Err` is an early return, and becomes an
/// ordinary reply.
pub(crate) fn checked(
    spec: &Spec,
    args: &Args<'_>,
    handler: impl FnOnce(&Args<'_>) -> Result<Reply, Reply>,
) -> Reply {
    if !spec.accepts(args.len()) {
        return spec.wrong_arity();
    }
    panics::probe(Point::Start, spec.name, args.from(0));
    handler(args).unwrap_or_else(|error| error)
}

/// The argument layout of a blocking command: its keys and its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlocksOn {
    /// `key [key …] timeout`: on any of the keys.
    Keys,
    /// `source destination … timeout`: on the source.
    Source,
    /// `timeout count key [key …] …`: on any of the keys.
    Counted,
    /// `… BLOCK milliseconds … STREAMS key [key …] id [id …]`: on any of the streams.
    Streams,
}

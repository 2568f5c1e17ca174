//! The memory limit (`maxmemory`), enforced at apply.
//!
//! As in Redis, a write that may add data is refused once the data exceeds the *limit*, so the last
//! accepted write overshoots it. The *ceiling* bounds that overshoot: a transaction, or a command
//! that builds a value from other keys, is rolled back if it would pass the ceiling.
//!
//! Both figures and the count (`footprint`) are replicated, so all replicas refuse the same writes.
//! Workers that drain a queue may pass both figures; see [`reserve`].
//!
//! While a cache key exists, the limit refuses nothing, and the leader logs evictions. If the data
//! passes the limit by more than the [`excess_max`], an entry evicts as much as it has added. It
//! does so between the commands of a pipeline and at its end, so never within a transaction or a
//! script. Apply does not know which keys were read, so this is the last resort.

use std::borrow::Cow;

use super::entry::{Commands, EntryHeader};
use super::lru;
use super::reserve::{self, Trial};
use crate::keyspace::db::item::Item;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::tables::Tables;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::values::footprint;

/// The reply to a write that the memory limit refuses.
pub const OUT_OF_MEMORY: Reply =
    Reply::Error(Cow::Borrowed(b"OOM command not allowed when used memory > 'maxmemory'."));

/// The reply to EXEC when the limit refuses a transaction. The keyspace returns it for each command
/// from the first write on.
pub const TRANSACTION_OUT_OF_MEMORY: Reply = Reply::Error(Cow::Borrowed(
    b"EXECABORT Transaction discarded because of: \
      OOM command not allowed when used memory > 'maxmemory'.",
));

/// Returns whether the replies show that there are writes, and that the limit has refused them all.
pub(super) fn has_refused_every_write(mut commands: Commands<'_>, replies: &[Reply]) -> bool {
    let mut is_write = || matches!(commands.skip(), Ok(Some((spec, _))) if spec.is_write());
    let mut writes = replies.iter().filter(|_| is_write()).peekable();
    writes.peek().is_some() && writes.all(is_out_of_memory)
}

/// Returns whether a reply refuses a command, a script or a transaction for lack of memory.
#[must_use]
pub fn is_out_of_memory(reply: &Reply) -> bool {
    *reply == TRANSACTION_OUT_OF_MEMORY
        || matches!(reply, Reply::Error(text) if text.starts_with(b"OOM "))
}

/// Parses a size in Redis' units: `k`, `m` and `g` are powers of 1000; `kb`, `mb` and `gb` of 1024.
/// As in Redis, a missing number is zero and an overflow saturates.
#[must_use]
pub fn parse_size(value: &[u8]) -> Option<u64> {
    let digits = value.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (number, unit) = value.split_at(digits);
    let factor: u64 = match unit.to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1_000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    let add = |sum: u64, digit: &u8| sum.saturating_mul(10).saturating_add((digit - b'0').into());
    Some(number.iter().fold(0, add).saturating_mul(factor))
}

/// Returns the most data that one request may leave behind under a limit.
fn ceiling(limit: u64, value_bytes_max: usize) -> u64 {
    limit.saturating_add((limit / 8).max(2 * value_bytes_max as u64))
}

/// Returns how far the leader lets a burst of writes take a cache past the limit.
pub(super) fn slack(limit: u64) -> u64 {
    (limit / 16).max(8 << 20)
}

/// Returns how far a cache may pass the limit before apply evicts. From level 8 on, a small cache
/// may double: every older key then has to go, so the order of eviction no longer matters. A large
/// one may grow by a quarter, because its node may not have the memory for more.
fn excess_max(limit: u64, level: FeatureLevel) -> u64 {
    let large = limit.min(256 << 20).max(limit / 4);
    if level.defers_eviction() { slack(limit).max(large) } else { slack(limit) }
}

/// The thresholds for one log entry, in counted bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quota {
    limit: u64,
    excess_max: u64,
    ceiling: u64,
    bookkeeping_ceiling: u64,
}

/// How a transaction is to run.
pub(super) enum Admission {
    Refused,
    /// It cannot reach the ceiling.
    Unchecked,
    /// It may have to be rolled back. That costs a copy of whatever it changes.
    WithSavepoint,
    /// Memory is full, and its effects decide whether it may use the [`reserve`].
    OnTrial,
}

impl Quota {
    pub(super) fn of(writer: &Writer<'_>) -> Self {
        let cluster = writer.database.cluster();
        let limit = Some(cluster.maxmemory()).filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        let capacity = limit.max(cluster.default_maxmemory);
        // From level 6 on, a higher value limit does not let the data overshoot further.
        let value_bytes = match cluster.level.limits_working_memory() {
            true => writer.value_bytes_max.min(EntryHeader::VALUE_BYTES_MAX as usize),
            false => writer.value_bytes_max,
        };
        // A request may use working memory for the data that eviction frees at its end.
        let credit = match writer.database.tables().cache_bytes() {
            0 => 0,
            cache => {
                let excess = writer.used_memory().saturating_sub(limit);
                cache.min(cluster.working_memory() as u64) + excess
            }
        };
        Self {
            limit,
            excess_max: excess_max(limit, cluster.level),
            ceiling: ceiling(limit, value_bytes).saturating_add(credit),
            bookkeeping_ceiling: ceiling(capacity, value_bytes).saturating_add(credit),
        }
    }

    /// Returns whether `used` bytes leave no memory for a command.
    pub(super) fn is_full(self, growth: Growth, used: u64) -> bool {
        used > self.limit && (growth >= Growth::Arguments || self.is_overrun(growth, used))
    }

    /// Returns whether a command is refused before it runs.
    pub(super) fn refuses(self, growth: Growth, writer: &Writer<'_>) -> bool {
        self.is_full(growth, writer.used_memory()) && writer.database.tables().cache_bytes() == 0
    }

    /// Evicts any excess before a pipeline's next command, and returns whether that command may
    /// run.
    #[inline(always)]
    pub(super) fn admit(self, growth: Growth, writer: &mut Writer<'_>) -> bool {
        if writer.used_memory() <= self.limit {
            return true;
        }
        self.evict_excess(writer);
        !self.refuses(growth, writer)
    }

    /// Returns whether the entry has added so much data that the leader should evict before it adds
    /// more.
    pub(super) fn has_used_slack(self, writer: &Writer<'_>) -> bool {
        self.has_grown_past(slack(self.limit), writer)
    }

    /// Returns whether the entry has added data, and memory use exceeds the limit by more than the
    /// smaller of `excess` and the cache's size. False if the cache is empty.
    #[inline]
    fn has_grown_past(self, excess: u64, writer: &Writer<'_>) -> bool {
        let cache = writer.database.tables().cache_bytes();
        let allowed = || self.limit.saturating_add(excess.min(cache));
        cache > 0 && writer.used_memory() > allowed().max(writer.usage.data_before)
    }

    #[inline]
    pub(super) fn evict_excess(self, writer: &mut Writer<'_>) {
        if self.has_grown_past(self.excess_max, writer) {
            lru::evict_oldest(writer, |writer| self.has_grown_past(self.excess_max, writer));
        }
    }

    /// Returns whether a command has left more data than its ceiling allows.
    pub(super) fn is_overrun(self, growth: Growth, used: u64) -> bool {
        match growth {
            Growth::None => false,
            Growth::Bookkeeping => used > self.bookkeeping_ceiling,
            _ => used > self.ceiling,
        }
    }

    /// Returns whether a request that begins now gets a trial for the [`reserve`].
    pub(super) fn offers_reserve(self, writer: &Writer<'_>) -> bool {
        self.refuses(Growth::Arguments, writer)
            && writer.database.cluster().level.has_drain_reserve()
    }

    pub(super) fn admit_transaction(
        self,
        commands: Commands<'_>,
        writer: &Writer<'_>,
    ) -> Admission {
        match self.admit_without_reserve(commands.clone(), writer) {
            Admission::Unchecked => Admission::Unchecked,
            _ if self.offers_reserve(writer) && reserve::may_take_work(commands) => {
                Admission::OnTrial
            }
            admission => admission,
        }
    }

    /// Returns whether a transaction must be rolled back after one of its commands. On a `trial`,
    /// a command that the limit or the ceiling would refuse makes it depend on the reserve.
    pub(super) fn ends_transaction(
        self,
        growth: Growth,
        trial: Option<&mut Trial>,
        writer: &Writer<'_>,
    ) -> bool {
        let is_overrun = self.is_overrun(growth, writer.used_memory());
        let Some(trial) = trial else { return is_overrun };
        trial.needs_reserve |= is_overrun || growth >= Growth::Arguments;
        trial.is_overrun(writer)
    }

    fn admit_without_reserve(self, mut commands: Commands<'_>, writer: &Writer<'_>) -> Admission {
        // Covers a dense HyperLogLog, and a small collection that changes its encoding.
        const PER_COMMAND: usize = 32 << 10;
        const PER_ARGUMENT: usize = 256;
        let used = writer.used_memory();
        let mut at_most = used + 4 * commands.rest.len() as u64;
        let (mut args, mut grows) = (Args::default(), false);
        let (mut may_be_costly, mut copied) = (false, 0usize);
        // From level 6 on, edits are bounded more tightly than by the value limit. An edit's copy
        // takes working memory only if a reply holds the string.
        let limits_memory = writer.database.cluster().level.limits_working_memory();
        let mut holds_copies = !limits_memory;
        while let Ok(Some(spec)) = commands.next(&mut args) {
            let growth = spec.growth(args.from(0));
            if used > self.limit
                && self.refuses(growth, writer)
                && !reserve::only_replaces_fields(spec, args.from(0), writer)
            {
                return Admission::Refused;
            }
            may_be_costly |= spec.may_be_costly(args.from(0));
            if spec.copies() {
                copied = copied.saturating_add(writer.value_bytes_max);
            }
            holds_copies |=
                spec.returns_string(args.from(0)) || spec.copies() && spec.cost.edit_end.is_none();
            let end = spec.cost.edit_end.filter(|_| limits_memory && growth == Growth::Offset);
            let reach = end.map_or(usize::MAX, |end| end(args.from(0), 0));
            grows |= growth != Growth::None;
            at_most = at_most.saturating_add(match growth {
                Growth::None => PER_ARGUMENT as u64,
                Growth::Arguments => (PER_COMMAND + PER_ARGUMENT * args.len()) as u64,
                Growth::Offset => {
                    (PER_COMMAND + footprint::string(reach.min(writer.value_bytes_max))) as u64
                }
                Growth::Bookkeeping | Growth::Derived => u64::MAX,
            });
        }
        let budget = writer.database.cluster().working_memory();
        let may_exceed_budget =
            budget < usize::MAX && (may_be_costly || holds_copies && copied > budget);
        if may_exceed_budget || (grows && at_most > self.ceiling) {
            Admission::WithSavepoint
        } else {
            Admission::Unchecked
        }
    }
}

/// Estimates the bytes that commands add beyond their arguments: by writing at an offset, or by
/// copying from other keys in any database.
pub(super) fn estimate_indirect_growth(tables: &Tables, mut commands: Commands<'_>) -> usize {
    let (mut growth, mut here, mut call) = (0usize, commands.clone(), Args::default());
    // A command may copy what an earlier one has built.
    let mut largest = 0;
    while let Ok(Some((spec, _))) = commands.skip() {
        if spec.memory.grows >= Growth::Offset && here.next(&mut call).is_ok() {
            let (store, args) = (&tables.get(here.db()).store, call.from(0));
            let items = spec.keys(args).filter_map(|place| store.get(call.at(place)));
            let stored: usize = items.map(Item::footprint).sum();
            let edit = spec.cost.edit_end.map(|end| end(args, 0).saturating_sub(stored));
            let built = edit.unwrap_or(stored.max(largest));
            (growth, largest) = (growth.saturating_add(built), largest.max(built));
        }
        here = commands.clone();
    }
    growth
}

/// Estimates the work of the evictions that an entry makes itself, in elements.
pub(super) fn eviction_work(reader: &Reader<'_>, commands: Commands<'_>) -> usize {
    /// The work of evicting one key, including the sampling of candidates.
    const ELEMENTS_PER_KEY: usize = 8;
    let tables = reader.tables;
    let (cache @ 1.., limit @ 1..) = (tables.cache_bytes(), reader.cluster.maxmemory()) else {
        return 0;
    };
    let arguments = 2 * commands.rest.len();
    let growth = estimate_indirect_growth(tables, commands).saturating_add(arguments);
    let excess_max = excess_max(limit, reader.cluster.level);
    let free = limit.saturating_add(excess_max.min(cache)).saturating_sub(tables.used_memory());
    let mut excess = (growth as u64).saturating_sub(free).min(cache);
    // The allowed excess shrinks with a small cache, so all of the growth may be evicted.
    if excess > 0 && cache - excess < excess_max {
        excess = cache.min(growth as u64);
    }
    let keys: usize = tables.caches().map(|(_, cache)| cache.keys).sum();
    (excess / (cache / keys as u64)) as usize * ELEMENTS_PER_KEY
}

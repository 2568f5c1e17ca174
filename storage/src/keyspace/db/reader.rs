//! Read access for command handlers. Look-ups hide keys that have expired in log time.

use super::cluster_state::ClusterState;
use super::item::Item;
use super::scratch::{self, ALWAYS_ALLOWED, SORTED};
use super::tables::Tables;
use super::trie::Store;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::resp::Protocol;
use crate::keyspace::primitives::supervisor::Supervisor;
use crate::keyspace::search::catalog::{COMPLETE, Listing};
use crate::keyspace::search::index::Index as SearchIndex;
use crate::keyspace::users::user::User;
use crate::keyspace::values::collection::Kind;
use crate::keyspace::values::hash::{Hash, LiveHash};
use crate::keyspace::values::value::{Str, Value};
use crate::types::Index;

/// The context of a read handler.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    pub(crate) tables: &'a Tables,
    /// The selected database, and its keys.
    pub(crate) db: DbIndex,
    pub(crate) store: &'a Store,
    pub(crate) cluster: &'a ClusterState,
    /// Log time in Unix milliseconds.
    pub(crate) now: u64,
    /// A deadline at or before this time has expired. See [`Writer`](super::writer::Writer).
    pub(crate) expiry_time: u64,
    /// The later of wall-clock time and log time, for reporting TTLs and idle times.
    pub(crate) clock: u64,
    /// The random seed of this command.
    pub(crate) seed: u64,
    /// The index of the last entry that the keys reflect.
    pub(crate) applied: Index,
    /// The bytes of working memory that this command may use.
    pub(crate) memory_left: usize,
    /// Pauses or stops a long command. `None` while a log entry is applied.
    pub(crate) supervisor: Option<&'a dyn Supervisor>,
    /// The user for whom the command runs. `None` while a log entry is applied.
    pub(crate) user: Option<&'a User>,
    /// The protocol in which the command may encode its reply, if only a RESP client sees it.
    pub(crate) protocol: Option<Protocol>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(
        tables: &'a Tables,
        cluster: &'a ClusterState,
        db: DbIndex,
        now: u64,
        applied: Index,
    ) -> Self {
        let store = &tables.get(db).store;
        Self {
            tables,
            db,
            store,
            cluster,
            now,
            expiry_time: now,
            clock: now,
            seed: 0,
            applied,
            memory_left: usize::MAX,
            supervisor: None,
            user: None,
            protocol: None,
        }
    }

    /// Returns whether a reply may name a key. Below level 11, a forwarded request may lack its
    /// user's permissions.
    pub(crate) fn shows(&self, key: &[u8]) -> bool {
        self.shows_counting(key, &mut 0)
    }

    /// As [`Reader::shows`], and adds its glob steps to `steps`.
    pub(crate) fn shows_counting(&self, key: &[u8], steps: &mut u64) -> bool {
        self.restricted_user().is_none_or(|user| user.may_see_counting(key, steps))
    }

    /// Returns a function that gives the most glob steps of [`Reader::shows`] for a key.
    pub(crate) fn steps_to_show(&self) -> impl Fn(&[u8]) -> u64 + use<> {
        let (per_key, per_byte) = self.restricted_user().map_or((0, 0), User::steps_to_see);
        move |key| per_byte.saturating_mul(key.len() as u64).saturating_add(per_key)
    }

    fn restricted_user(&self) -> Option<&'a User> {
        self.user.filter(|user| self.cluster.level.hides_key_names() && !user.sees_all_keys())
    }

    /// Returns a reader of another database.
    pub(crate) fn select(self, db: DbIndex) -> Self {
        Self { db, store: &self.tables.get(db).store, ..self }
    }

    /// Returns the version that clients see for a key of the selected database. SWAPDB counts as a
    /// write to all keys, because the key that it brings in may be older than the one it replaces.
    pub(crate) fn version(&self, item: &Item) -> Index {
        match self.cluster.level.counts_swap_as_write() {
            true => item.version().max(self.cluster.swapped_at[usize::from(self.db.get())]),
            false => item.version(),
        }
    }

    /// Returns a key, unless it is missing or expired.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&'a Item> {
        self.store.get(key).filter(|item| item.is_live(self.expiry_time))
    }

    /// Returns [`Item::is_live`] as a filter for many keys. It reads their values only while the
    /// database has expired hash fields, which saves a cache miss per key.
    pub(crate) fn live_filter(&self) -> impl Fn(&Item) -> bool + use<> {
        let time = self.expiry_time;
        let has_expired_fields = self.tables.get(self.db).field_deadlines.is_due(time);
        move |item| match has_expired_fields {
            true => item.is_live(time),
            false => item.is_before_deadline(time),
        }
    }

    /// Returns the unexpired fields of the hash at a key, or WRONGTYPE.
    pub(crate) fn hash(&self, key: &[u8]) -> Result<Option<LiveHash<'a>>, Reply> {
        Ok(self.kind::<Hash>(key)?.map(|hash| hash.live(self.expiry_time)))
    }

    /// Returns the string at a key, or WRONGTYPE.
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<Str<'a>>, Reply> {
        self.get(key).map(|item| item.value().as_str()).transpose()
    }

    /// Returns the collection of type `T` at a key, or WRONGTYPE.
    pub(crate) fn kind<T: Kind>(&self, key: &[u8]) -> Result<Option<&'a T>, Reply> {
        self.get(key).map(|item| item.value().as_kind()).transpose()
    }

    /// Returns the search index with a name or an alias.
    pub(crate) fn index(&self, name: &[u8]) -> Option<&'a SearchIndex> {
        let listing = self.cluster.indexes.find(self.db, name)?;
        self.tables.get(self.db).indexes.get(listing.definition.name())
    }

    /// Returns the search index whose build continues next. Builds pause at the memory limit.
    pub(crate) fn next_build(&self) -> Option<(DbIndex, &'a Listing)> {
        let next = self.cluster.indexes.iter().find(|(_, listing)| listing.built_until < COMPLETE);
        next.filter(|_| !(1..self.tables.used_memory()).contains(&self.cluster.maxmemory()))
    }

    /// Returns the milliseconds until a deadline: zero if the clock has passed it before the log.
    pub(crate) fn left(&self, deadline: u64) -> u64 {
        deadline.saturating_sub(self.clock)
    }

    /// Refuses a read that needs more working memory than it has.
    pub(crate) fn check_memory(&self, cost: usize) -> Result<(), Reply> {
        if cost > self.memory_left.max(ALWAYS_ALLOWED) {
            return Err(scratch::read_too_large(cost, self.memory_left));
        }
        Ok(())
    }

    /// As [`Reader::check_memory`], for the reads that were limited to twice the replicated budget
    /// before feature level 6. Old log entries depend on that.
    pub(crate) fn check_read(&self, cost: usize) -> Result<(), Reply> {
        self.check_memory(cost)?;
        scratch::check(cost / 2, self.cluster.working_memory())
    }

    /// Collects a reply of unknown length. Once it is large, this runs `items` a second time to
    /// check the whole cost, and to allocate the rest at once.
    pub(crate) fn collect<I: Iterator>(
        &self,
        items: impl Fn() -> I,
        cost: impl Fn(&I::Item) -> usize,
        mut reply: impl FnMut(I::Item) -> Reply,
    ) -> Result<Vec<Reply>, Reply> {
        let (mut replies, mut unchecked) = (Vec::new(), Some(self.memory_left / 8));
        for item in items() {
            if let Some(left) = unchecked {
                unchecked = left.checked_sub(cost(&item));
                if unchecked.is_none() {
                    let add = |(count, bytes), item| (count + 1, bytes + cost(&item));
                    let (count, bytes): (usize, usize) = items().fold((0, 0), add);
                    self.check_memory(bytes)?;
                    replies.reserve_exact(count.saturating_sub(replies.len()));
                }
            }
            replies.push(reply(item));
        }
        Ok(replies)
    }

    /// Returns the number of elements in the collection at a key.
    pub(crate) fn elements(&self, key: &[u8]) -> Option<usize> {
        match self.get(key)?.value() {
            Value::Collection(collection) => Some(collection.content().len()),
            Value::Str(_) => None,
        }
    }

    /// Returns the cost of sorting and copying up to `count` elements of a key.
    pub(crate) fn sorting(&self, key: &[u8], count: usize) -> Option<usize> {
        let elements = self.elements(key)?;
        Some(count.min(elements) * (SORTED + self.get(key)?.footprint().checked_div(elements)?))
    }
}

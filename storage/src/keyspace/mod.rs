//! The keyspace: keys and their values, a pure function of the log.
//!
//! Every server applies the same entries in the same order, and so must come to the same keys, byte
//! for byte. That is why nothing here asks a clock, draws a random number, or walks a hash map:
//! time and chance come with the entry ([`Stamp`](command::Stamp)), and order is the order of fixed
//! hashes (`hash`). It is also why nothing here may fail: a command answers an error, or it is
//! done.
//!
//! - [`command`], `table`, `container`: what a command is, and which there are · `batch`: its
//!   bytes in the log · [`reply`]: answers
//! - `store`: the trie that freezes · `database`: keys and deadlines in step · `item`, `value`:
//!   what a key holds · `collection`, `sequence`: values of many entries, packed
//! - `strings` (`bitmaps`, `hyperloglog`), `hashes`, `lists`, `sets`, `zsets` (`geo`), `streams`;
//!   `generic`, `sort`, `rdb`, `scan`, `expire`, `locks`, `server`, [`http`], [`slots`], [`watch`]:
//!   rows and handlers · `session`: rows alone · [`waits`]: what commands wait for · `serve`: who
//!   gets it
//! - `idle`: writes that would change nothing, answered without an entry · `long`: what takes long
//! - [`memory`]: the memory limit · `footprint`: the bytes that count toward it
//! - `snapshot`: all of it as bytes, and its digest · [`changes`]: which keys an entry changed
//!
//! Only a clock reset ([`admin`]) moves log time back; else `now = max(now, entry's time)`. A key
//! is dead from `now ≥ deadline` on, for all commands at once. Only DBSIZE, [`View::len`] and
//! [`View::expiring`] count physically, as Redis does: they may for a few entries include dead keys
//! when thousands died together.

pub mod admin;
mod batch;
mod bitmaps;
pub mod changes;
mod cluster_state;
mod collection;
pub mod command;
mod container;
mod database;
mod deadlines;
mod decode;
mod execute;
mod expire;
mod flags;
mod float;
mod footprint;
mod generic;
mod geo;
pub mod glob;
mod hash;
mod hashes;
pub mod http;
mod hyperloglog;
mod idle;
mod item;
mod keys;
mod level;
mod lists;
mod locks;
mod long;
mod members;
pub mod memory;
mod number;
mod random;
mod rdb;
mod record;
pub mod reply;
mod scan;
mod scratch;
mod sequence;
mod serve;
mod server;
mod session;
mod sets;
pub mod slots;
mod snapshot;
mod sort;
mod store;
mod streams;
mod strings;
mod table;
mod timeout;
mod value;
mod varint;
pub mod waits;
pub mod watch;
mod zsets;

use std::io;

use bytes::{Bytes, BytesMut};

use crate::types::Index;
use changes::Changes;
pub use cluster_state::ClusterState;
use collection::Kind;
use command::{DecodeError, Reads, decode};
use database::Database;
pub use database::Garbage;
use idle::Access;
pub use idle::Foretold;
use item::{Item, Written};
pub use level::FeatureLevel;
pub use reply::Reply;
use store::Store;
use value::{Str, Value};
use waits::{Call, Lane, Waits};

/// Values from this size on are parts of their entry rather than copies, if most of it: whoever
/// hands out entries sees to it that these are not parts of something larger.
pub const SHARED_BYTES_MIN: usize = 1 << 20;

/// The keys and their values: a pure function of the log.
#[derive(Debug, Default)]
pub struct Keyspace {
    database: Database,
    /// The time in the log.
    now: u64,
    applied: Index,
}

impl Keyspace {
    /// Applies the payload of the committed entry at `index`, and returns the replies of its
    /// commands; of a transaction that is not to be carried out ([`watch::guard`]), only the first.
    ///
    /// # Panics
    ///
    /// If the payload cannot be understood, or the entry was applied before. Only a leader writes
    /// entries, so this is a bug of its program: every server stops here rather than go on with
    /// another keyspace.
    pub fn apply(&mut self, index: Index, payload: &Bytes) -> Vec<Reply> {
        self.run(index, payload, true)
    }

    /// As [`Keyspace::apply`], where nobody waits for the replies: what only reads is left out.
    pub fn apply_unheard(&mut self, index: Index, payload: &Bytes) {
        self.run(index, payload, false);
    }

    fn run(&mut self, index: Index, payload: &Bytes, is_heard: bool) -> Vec<Reply> {
        assert!(index > self.applied, "entry {index} applied after entry {}", self.applied);
        let (stamp, commands) = decode(payload).unwrap_or_else(|error| not_ours(index, error));
        self.now = self.now.max(stamp.time_ms);
        self.database.remove_dead(self.now);

        let database = &mut self.database;
        let mut writer = Writer {
            database: Access::Change(database),
            now: self.now,
            seed: stamp.seed,
            value_bytes_max: stamp.value_bytes_max as usize,
            payload,
            usage: scratch::Usage::default(),
            index,
        };
        let replies = execute::entry(&mut writer, commands, is_heard, false)
            .unwrap_or_else(|error| not_ours(index, error));
        (self.now, self.applied) = (writer.now, index);
        self.database.end_entry();
        replies
    }

    /// Returns a consistent view, for the cost of a pointer clone.
    #[must_use]
    pub fn view(&self) -> View {
        View {
            store: self.database.store().clone(),
            cluster: self.database.cluster().clone(),
            expiring: self.database.expiring(),
            changed: self.database.changed(),
            now: self.now,
            applied: self.applied,
        }
    }

    /// Carries out reads. `clock_ms` only says how long a key still has to live (TTL); whether it
    /// is dead, the log says. When the replies have become too many to be held, the last ones are
    /// missing; [`Batch::divisible`](command::Batch::divisible) asks for those.
    #[must_use]
    pub fn read(&self, reads: &Reads, clock_ms: u64) -> Vec<Reply> {
        execute::reads(self.database.store(), self.cluster(), self.now, reads, clock_ms)
    }

    /// Returns for how many of those who wait in a lane there may be something.
    ///
    /// # Errors
    ///
    /// If nothing can come any more: what all of them are to be told.
    pub fn there_is(&self, lane: &Lane) -> Result<usize, Reply> {
        lane.there_is(&self.reader())
    }

    fn reader(&self) -> Reader<'_> {
        let (store, cluster) = (self.database.store(), self.cluster());
        Reader { store, cluster, now: self.now, clock: self.now, seed: 0 }
    }

    /// Lends all that changes the keyspace, to have an entry applied elsewhere. What stays can be
    /// read as it was, and takes no entries: the one that was lent is to take its place.
    #[must_use]
    pub fn lend(&mut self) -> Self {
        Self { database: self.database.lend(), now: self.now, applied: self.applied }
    }

    /// Returns a call that waits as it is to be repeated: from what there is now.
    #[must_use]
    pub fn pinned(&self, call: &Call) -> Call {
        if call.spec.waits != Some(Waits::Streams) {
            return call.clone();
        }
        Call { spec: call.spec, args: streams::pinned(&self.reader(), &call.args()) }
    }

    /// Returns what keeps account of changed keys, while somebody wants to know them.
    pub fn changes(&mut self) -> &mut Changes {
        self.database.changes()
    }

    /// Returns the replicated state beside the keys.
    #[must_use]
    pub fn cluster(&self) -> &ClusterState {
        self.database.cluster()
    }

    /// Returns the time in the log, milliseconds since 1970.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.now
    }

    /// Returns the index of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Returns when the next key dies, if any has a deadline. In the past, while dead keys wait to
    /// be removed: another time entry removes more of them.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.database.next_deadline()
    }

    /// Returns what is gone and costly to drop, to be dropped on another thread: all keys after
    /// FLUSHALL, a large value. To be called until it returns `None`.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        self.database.take_garbage()
    }

    /// Rebuilds a keyspace from what [`View::write_to`] wrote. Needs no trust in the bytes: bad
    /// ones are an error.
    ///
    /// # Errors
    ///
    /// If the input ends early, is of another version, or is not in the one form that
    /// [`View::write_to`] gives.
    pub fn read_from(input: &mut impl io::Read) -> io::Result<Self> {
        snapshot::read_from(input)
    }
}

/// The keyspace as it was at one index. Clones and drops without touching the keys; never changes.
#[derive(Clone, Debug)]
pub struct View {
    store: Store,
    cluster: ClusterState,
    expiring: usize,
    changed: u64,
    now: u64,
    applied: Index,
}

impl View {
    /// As [`Keyspace::read`].
    #[must_use]
    pub fn read(&self, reads: &Reads, clock_ms: u64) -> Vec<Reply> {
        execute::reads(&self.store, &self.cluster, self.now, reads, clock_ms)
    }

    /// Returns the index of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Returns how many keys there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.store.len()
    }

    /// As [`Keyspace::used_memory`].
    #[must_use]
    pub fn used_memory(&self) -> u64 {
        self.store.used_memory()
    }

    /// Returns whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns how many keys have a deadline.
    #[must_use]
    pub fn expiring(&self) -> usize {
        self.expiring
    }

    /// Returns how often commands have changed keys since the keyspace began, or was read from a
    /// snapshot. Each server counts for itself.
    #[must_use]
    pub fn changed(&self) -> u64 {
        self.changed
    }

    /// Returns a digest of everything a client could see: equal on all servers at the same index.
    #[must_use]
    pub fn digest(&self) -> u128 {
        self.clone().into_digest()
    }

    /// As [`View::digest`], but releases each key once it is hashed, so that concurrent writes keep
    /// fewer old versions alive.
    #[must_use]
    pub fn into_digest(self) -> u128 {
        snapshot::digest(self)
    }

    /// Writes all of it, in an order that depends on nothing but the content. What was written is
    /// let go at once: the longer a view is held, the more old versions of keys it keeps.
    ///
    /// # Errors
    ///
    /// Whatever the output returns.
    pub fn write_to(self, output: &mut impl io::Write) -> io::Result<()> {
        snapshot::write_to(self, output)
    }
}

/// What a command that reads is given.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    store: &'a Store,
    cluster: &'a ClusterState,
    /// The time in the log: who is alive.
    now: u64,
    /// The time by the clock, or in the log where that is later: how long they have to live.
    clock: u64,
    /// Where chance comes from.
    seed: u64,
}

impl<'a> Reader<'a> {
    /// Returns a key that is alive.
    fn get(&self, key: &[u8]) -> Option<&'a Item> {
        self.store.get(key).filter(|item| item.is_live(self.now))
    }

    /// Returns the value of a key that must be a string if it is there.
    fn string(&self, key: &[u8]) -> Result<Option<Str<'a>>, Reply> {
        self.get(key).map(|item| item.value().as_str()).transpose()
    }

    /// Returns the value of a key that must be of a type of many entries if it is there.
    fn kind<T: Kind>(&self, key: &[u8]) -> Result<Option<&'a T>, Reply> {
        self.get(key).map(|item| item.value().as_kind()).transpose()
    }
}

/// What a command that writes is given.
#[derive(Debug)]
pub struct Writer<'a> {
    database: Access<'a>,
    /// The time in the log.
    now: u64,
    /// Where chance comes from.
    seed: u64,
    /// How long a string may become.
    value_bytes_max: usize,
    /// The entry, of which all arguments are parts.
    payload: &'a Bytes,
    /// The index of the entry.
    index: Index,
    usage: scratch::Usage,
}

impl Writer<'_> {
    /// Returns what a command sees that reads at this point of the entry.
    fn reader(&self) -> Reader<'_> {
        let (store, cluster) = (self.database.store(), self.database.cluster());
        Reader { store, cluster, now: self.now, clock: self.now, seed: self.seed }
    }

    /// Returns a key that is alive.
    fn get(&self, key: &[u8]) -> Option<&Item> {
        self.database.store().get(key).filter(|item| item.is_live(self.now))
    }

    /// Returns the value of a key that must be a string if it is there.
    fn string(&self, key: &[u8]) -> Result<Option<Str<'_>>, Reply> {
        self.get(key).map(|item| item.value().as_str()).transpose()
    }

    /// Returns the value of a key that must be of a type of many entries if it is there.
    fn kind<T: Kind>(&self, key: &[u8]) -> Result<Option<&T>, Reply> {
        self.get(key).map(|item| item.value().as_kind()).transpose()
    }

    /// Changes the value of a key that must be of a type of many entries if it is there; if it is
    /// not, begins with one that has none. `change` also says whether it has changed anything, and
    /// so whether the key counts as written. A value without entries does not stay. Where nothing
    /// may be changed, `change` is not called, and the error means nothing.
    fn edit<T: Kind, R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Result<R, Reply> {
        let is_there = self.kind::<T>(key)?.is_some();
        let database = self.database.change().ok_or(Reply::Null)?;
        if is_there {
            let result = database.edit_kind(key, self.index, change);
            return Ok(result.expect("the key was looked at"));
        }
        let mut value = T::default();
        let (result, has_changed) = change(&mut value);
        if has_changed && !value.is_gone() {
            let collection = value.into_collection();
            self.put(key, Value::Collection(&collection), None);
        }
        Ok(result)
    }

    /// Writes a key, whatever there was. A deadline that is reached already leaves no key.
    fn put(&mut self, key: &[u8], value: Value<'_>, deadline: Option<u64>) {
        if deadline.is_some_and(|deadline| deadline <= self.now) {
            self.remove(key);
        } else if let Some(database) = self.database.change() {
            database.put(key, Written { value, version: self.index, deadline });
        }
    }

    /// Writes an argument at a key, as [`Writer::put`] does. A large one is not copied, if it is so
    /// much of the entry that nothing else is kept with it.
    fn put_argument(&mut self, key: &[u8], value: &[u8], deadline: Option<u64>) {
        // Where nothing may be changed there is no entry yet.
        let is_small = value.len() < SHARED_BYTES_MIN || value.len() < self.payload.len() / 2;
        if is_small || self.database.change().is_none() {
            self.put(key, value.into(), deadline);
        } else {
            let shared = self.payload.slice_ref(value);
            self.put(key, Value::Str(Str::Long(&shared)), deadline);
        }
    }

    /// Writes a key; if it is alive, it keeps its deadline.
    fn put_keeping_deadline(&mut self, key: &[u8], value: Value<'_>) {
        let deadline = self.get(key).and_then(Item::deadline);
        self.put(key, value, deadline);
    }

    /// Changes the bytes of a key that must be a string if it is there; if it is not, begins with
    /// none. It counts as written.
    fn edit_str(&mut self, key: &[u8], change: impl FnOnce(&mut BytesMut)) {
        if self.get(key).is_some() {
            let Some(database) = self.database.change() else { return };
            database.edit_str(key, self.index, change);
        } else {
            let mut bytes = BytesMut::new();
            change(&mut bytes);
            self.put(key, Value::Str(Str::Long(&bytes.freeze())), None);
        }
    }

    /// Sets or clears the deadline of a living key. One that is reached already removes the key.
    fn set_deadline(&mut self, key: &[u8], deadline: Option<u64>) {
        if deadline.is_some_and(|deadline| deadline <= self.now) {
            self.remove(key);
        } else if self.get(key).is_some()
            && let Some(database) = self.database.change()
        {
            database.set_deadline(key, deadline);
        }
    }

    /// Removes a key, and returns it if it was alive.
    fn remove(&mut self, key: &[u8]) -> Option<Item> {
        self.database.remove(key).filter(|item| item.is_live(self.now))
    }
}

fn not_ours(index: Index, error: DecodeError) -> ! {
    panic!("entry {index} cannot be applied: {error}")
}

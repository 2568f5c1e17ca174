//! Tracking table for client-side caching: maps keys and prefixes to the clients to invalidate.
//!
//! ```text
//! GET k   tracked before it is submitted     keys:     k → clients that have read it
//! SET k   invalidates once, when applied     prefixes: p → BCAST clients subscribed to p
//! ```
//!
//! A read is tracked before it is submitted, so every change that its reply does not show is
//! reported. [`InFlight`] orders the report around the replies. Spurious invalidations are allowed;
//! missed ones are not.
//!
//! A node that loses its leadership or its leader would learn of changes too late, so it
//! invalidates everything.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use raftkv_storage::keyspace::changes::{Change, NOBODY};
use raftkv_storage::keyspace::command::{Flags, Spec};

use super::in_flight::{Due, InFlight, Timing};
use super::push;
use super::registry::Registry;
use crate::backend::Observer;
use crate::support::large;

/// The default of `tracking-table-max-keys`, as in Redis.
pub(crate) const KEYS_MAX: usize = 1_000_000;
/// The most bytes of the table: its keys, their overhead and their client IDs.
const TABLE_BYTES_MAX: usize = 256 << 20;
const KEY_COST_BYTES: usize = 96;
const ITEM_BYTES: usize = 8;
/// A table with more keys than this is dropped on a worker thread.
const DROPPED_KEYS_MAX: usize = 1024;
/// The table may exceed its limit by this many keys until the reads that added them are answered.
const EXCESS_KEYS_MAX: usize = 1024;
/// If a new limit would evict more keys than this, all caches are invalidated instead.
const EVICTED_KEYS_MAX: usize = 8192;

/// A client's options from CLIENT TRACKING.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mode {
    /// The ID of the redirect target; zero for none.
    pub(crate) redirect: u64,
    /// Whether the redirect target had disconnected when a message was due.
    pub(crate) is_broken: bool,
    /// BCAST: invalidate all keys with a prefix, rather than those that the client has read.
    pub(crate) is_broadcast: bool,
    pub(crate) prefixes: BTreeSet<Bytes>,
    /// NOLOOP: omit the invalidations for the client's own writes.
    pub(crate) is_noloop: bool,
    pub(crate) rule: Rule,
}

/// Which reads are tracked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rule {
    #[default]
    All,
    /// Only reads after CLIENT CACHING YES.
    OptIn,
    /// All reads except those after CLIENT CACHING NO.
    OptOut,
}

/// The tracking clients, and the keys that they have read.
#[derive(Debug)]
pub(crate) struct Tracking {
    registry: Arc<Registry>,
    is_used: AtomicBool,
    table: Mutex<TrackingTable>,
}

#[derive(Debug)]
struct TrackingTable {
    clients: BTreeMap<u64, Tracker>,
    keys: BTreeMap<Bytes, Vec<u64>>,
    prefixes: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The number of pairs of key and client.
    items: usize,
    /// The bytes of the keys, including their overhead.
    bytes: usize,
    keys_max: usize,
    /// The key at which the next eviction starts looking.
    eviction_cursor: Bytes,
}

#[derive(Debug, Default)]
struct Tracker {
    mode: Mode,
    in_flight: Option<InFlight>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TableSizes {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

impl Tracking {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        let table = TrackingTable {
            clients: BTreeMap::new(),
            keys: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            items: 0,
            bytes: 0,
            keys_max: KEYS_MAX,
            eviction_cursor: Bytes::new(),
        };
        Self { registry, is_used: AtomicBool::new(false), table: Mutex::new(table) }
    }

    /// Returns a client's options, if its tracking is on.
    pub(crate) fn mode(&self, client: u64) -> Option<Mode> {
        self.table.lock().clients.get(&client).map(|tracker| tracker.mode.clone())
    }

    pub(crate) fn sizes(&self) -> TableSizes {
        let table = self.table.lock();
        TableSizes {
            clients: table.clients.len(),
            keys: table.keys.len(),
            items: table.items,
            prefixes: table.prefixes.len(),
        }
    }

    /// Turns tracking on for a client, or changes its options.
    pub(crate) fn start(&self, client: u64, mode: Mode) {
        let mut table = self.table.lock();
        for prefix in &mode.prefixes {
            table.prefixes.entry(prefix.clone()).or_default().insert(client);
        }
        table.clients.entry(client).or_default().mode = mode;
        self.is_used.store(true, Ordering::SeqCst);
    }

    /// Ends tracking for a client. Its keys stay in the table until they change or are evicted.
    pub(crate) fn stop(&self, client: u64) {
        if !self.is_watching() {
            return;
        }
        let mut table = self.table.lock();
        let Some(mut tracker) = table.clients.remove(&client) else { return };
        self.send_due(client, &mut tracker, Due::AfterReplies);
        for prefix in &tracker.mode.prefixes {
            let is_last = table.prefixes.get_mut(prefix).is_some_and(|clients| {
                clients.remove(&client);
                clients.is_empty()
            });
            if is_last {
                table.prefixes.remove(prefix);
            }
        }
        if table.clients.is_empty() {
            // Changes are no longer observed, so the table would become stale.
            table.clear();
            self.is_used.store(false, Ordering::SeqCst);
        }
    }

    /// Closes all tracking clients and their redirect targets, so that they flush their caches.
    pub(super) fn disconnect_all(&self) {
        let mut table = self.table.lock();
        for (client, tracker) in std::mem::take(&mut table.clients) {
            let ids = [client, tracker.mode.redirect];
            ids.into_iter().filter_map(|id| self.registry.find(id)).for_each(|it| it.kill());
        }
        table.prefixes.clear();
        table.clear();
        self.is_used.store(false, Ordering::SeqCst);
    }

    /// Registers a data command that a tracking client is about to submit. With `is_tracked`, it
    /// also tracks its keys. [`Tracking::finish`] must follow the reply.
    pub(crate) async fn begin(&self, client: u64, spec: &Spec, args: &[&[u8]], is_tracked: bool) {
        let mut positions = spec.keys(args).peekable();
        loop {
            let group = positions.by_ref().take(large::ITEMS_AT_ONCE);
            self.note_keys(client, spec, is_tracked, group.filter_map(|at| args.get(at).copied()));
            if positions.peek().is_none() {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    fn note_keys<'a>(
        &self,
        client: u64,
        spec: &Spec,
        is_tracked: bool,
        keys: impl Iterator<Item = &'a [u8]>,
    ) {
        let table = &mut *self.table.lock();
        let keys = keys.map(|key| (key, is_tracked && table.track(client, key)));
        let keys: Vec<_> = keys.collect();
        if let Some(Tracker { mode, in_flight }) = table.clients.get_mut(&client) {
            let in_flight = in_flight.get_or_insert_default();
            in_flight.reads_any_key |= mode.is_broadcast && spec.is_scripting();
            in_flight.flushes |=
                keys.is_empty() && spec.is_write() && spec.flags.contains(Flags::CAT_KEYSPACE);
            let may_read = spec.is_scripting() || !spec.is_write();
            // A NOLOOP client may cache what it writes.
            if is_tracked || mode.is_noloop || mode.is_broadcast && may_read {
                keys.into_iter().for_each(|(key, is_new)| in_flight.note_key(key, !is_new));
            }
        }
        self.evict(table, EXCESS_KEYS_MAX);
    }

    /// Registers the destination key of the blocking move that has just begun.
    pub(crate) fn expect_move(&self, client: u64, destination: &[u8]) {
        let mut table = self.table.lock();
        if let Some(in_flight) = table.clients.get_mut(&client).and_then(|it| it.in_flight.as_mut())
        {
            in_flight.destination = Some(Bytes::copy_from_slice(destination));
        }
    }

    /// Queues the invalidations that are due at a point between a client's replies.
    pub(crate) fn release(&self, client: u64, point: Due) {
        if let Some(tracker) = self.table.lock().clients.get_mut(&client) {
            self.send_due(client, tracker, point);
        }
    }

    /// Queues the invalidations that have waited for a client's replies, which are now written.
    pub(crate) fn finish(&self, client: u64) {
        let mut table = self.table.lock();
        let Some(tracker) = table.clients.get_mut(&client) else { return };
        self.send_due(client, tracker, Due::AfterReplies);
        let in_flight = tracker.in_flight.take();
        self.evict(&mut table, 0);
        // Freeing many keys must not keep the event loop waiting for the lock.
        drop(table);
        drop(in_flight);
    }

    /// Sets the limit on tracked keys; zero means no limit.
    pub(crate) fn set_keys_max(&self, keys_max: usize) {
        let mut table = self.table.lock();
        table.keys_max = if keys_max == 0 { usize::MAX } else { keys_max };
        if table.is_over(EVICTED_KEYS_MAX) {
            self.invalidate_all(&mut table);
        }
        self.evict(&mut table, 0);
    }

    /// Invalidates keys until the table is at most `excess_keys` over its limit.
    fn evict(&self, table: &mut TrackingTable, excess_keys: usize) {
        while table.is_over(excess_keys)
            && let Some((key, clients)) = table.evict_next()
        {
            let message = push::invalidate([&*key].into_iter());
            for client in clients {
                self.notify_reader(table, client, &message, &key, NOBODY);
            }
        }
    }

    /// Clears the table, and invalidates every client's whole cache.
    fn invalidate_all(&self, table: &mut TrackingTable) {
        table.clear();
        let message = push::everything();
        for (client, tracker) in &mut table.clients {
            self.notify(*client, tracker, &message, [(None, NOBODY)]);
        }
    }

    /// Invalidates a key for the clients that have read it, and stops tracking it for them.
    fn invalidate_key(&self, table: &mut TrackingTable, key: &[u8], origin: u64) {
        let Some(mut clients) = table.untrack(key) else { return };
        let message = push::invalidate([key].into_iter());
        clients.retain(|client| {
            let is_own =
                *client == origin && table.clients.get(client).is_some_and(|it| it.mode.is_noloop);
            if !is_own {
                self.notify_reader(table, *client, &message, key, origin);
            }
            is_own
        });
        // A NOLOOP client that made this change must still be notified of the next one.
        for client in clients {
            table.track(client, key);
        }
    }

    fn notify_reader(
        &self,
        table: &mut TrackingTable,
        client: u64,
        message: &[u8],
        key: &[u8],
        by: u64,
    ) {
        if let Some(tracker) = table.clients.get_mut(&client).filter(|it| !it.mode.is_broadcast) {
            self.notify(client, tracker, message, [(Some(key), by)]);
        }
    }

    /// Sends or holds a message. `changes` are its keys, each with its origin.
    fn notify<'a>(
        &self,
        client: u64,
        Tracker { mode, in_flight }: &mut Tracker,
        message: &[u8],
        changes: impl IntoIterator<Item = (Option<&'a [u8]>, u64)>,
    ) {
        let mut broken = None;
        // Messages on another connection have no order relative to this client's replies.
        if mode.redirect != 0 && mode.redirect != client {
            if let Some(target) = self.registry.find(mode.redirect) {
                return target.push(message);
            }
            (mode.is_broken, broken) = (true, Some(push::redirect_broken(mode.redirect)));
        }
        let message = broken.as_deref().unwrap_or(message);
        let is_due = in_flight.as_mut().is_none_or(|in_flight| {
            let timings = changes.into_iter().map(|(key, by)| in_flight.timing(client, key, by));
            timings.reduce(Timing::merge).is_none_or(|timing| in_flight.admit(message, timing))
        });
        match self.registry.find(client) {
            Some(client) if is_due => client.push(message),
            // A blocked client releases its own writes' invalidations without a reply.
            Some(client) => client.notify(),
            None => {}
        }
    }

    fn send_due(&self, client: u64, tracker: &mut Tracker, point: Due) {
        let Some(in_flight) = &mut tracker.in_flight else { return };
        in_flight.release(point, |message| {
            if let Some(client) = self.registry.find(client) {
                client.push(message);
            }
        });
    }

    /// Notifies BCAST clients, with one message per prefix.
    fn broadcast(&self, table: &mut TrackingTable, changed: &BTreeMap<Bytes, Changed<'_>>) {
        for (prefix, keys) in changed {
            let Some(listeners) = table.prefixes.get(prefix) else { continue };
            let all = push::invalidate(keys.keys().copied());
            let changes = || keys.iter().map(|(key, origin)| (Some(*key), *origin));
            for client in listeners {
                let Some(tracker) = table.clients.get_mut(client) else { continue };
                if !tracker.mode.is_noloop {
                    self.notify(*client, tracker, &all, changes());
                } else if let Some(message) = of_others(keys, *client) {
                    let changes = changes().filter(|(_, origin)| origin != client);
                    self.notify(*client, tracker, &message, changes);
                }
            }
        }
    }
}

/// The keys, each with the origin of its last change.
type Changed<'a> = BTreeMap<&'a [u8], u64>;

fn of_others(keys: &Changed<'_>, client: u64) -> Option<BytesMut> {
    let keys = keys.iter().filter(|(_, origin)| **origin != client).map(|(key, _)| *key);
    let keys: Vec<_> = keys.collect();
    (!keys.is_empty()).then(|| push::invalidate(keys.into_iter()))
}

impl Observer for Tracking {
    fn is_watching(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    fn changed(&self, changes: &[Change]) {
        let mut table = self.table.lock();
        let mut broadcast = BTreeMap::<Bytes, Changed<'_>>::new();
        for Change { key, origin } in changes {
            let Some(key) = key else {
                self.invalidate_all(&mut table);
                continue;
            };
            for prefix in table.prefixes_of(key) {
                broadcast.entry(prefix).or_default().insert(key, *origin);
            }
            self.invalidate_key(&mut table, key, *origin);
        }
        self.broadcast(&mut table, &broadcast);
    }

    fn reply_overtakes_changes(&self, client: u64) {
        if let Some(tracker) = self.table.lock().clients.get_mut(&client) {
            // Another client may have made those changes.
            self.notify(client, tracker, &push::everything(), [(None, u64::MAX)]);
        }
    }
}

impl TrackingTable {
    /// Returns false if the key was tracked for the client already.
    fn track(&mut self, client: u64, key: &[u8]) -> bool {
        let clients = match self.keys.get_mut(key) {
            Some(clients) => clients,
            None => {
                self.bytes += key.len() + KEY_COST_BYTES;
                self.keys.entry(Bytes::copy_from_slice(key)).or_default()
            }
        };
        let Err(position) = clients.binary_search(&client) else { return false };
        clients.insert(position, client);
        self.items += 1;
        true
    }

    fn is_over(&self, excess_keys: usize) -> bool {
        self.keys.len() > self.keys_max.saturating_add(excess_keys)
            || self.bytes + self.items * ITEM_BYTES > TABLE_BYTES_MAX
    }

    fn untrack(&mut self, key: &[u8]) -> Option<Vec<u64>> {
        let clients = self.keys.remove(key)?;
        self.bytes -= key.len() + KEY_COST_BYTES;
        self.items -= clients.len();
        Some(clients)
    }

    /// Evicts one key, round-robin in key order.
    fn evict_next(&mut self) -> Option<(Bytes, Vec<u64>)> {
        let from = (Bound::Included(&self.eviction_cursor), Bound::Unbounded);
        let next = self.keys.range::<Bytes, _>(from).next().or_else(|| self.keys.iter().next());
        let key = next?.0.clone();
        let clients = self.untrack(&key)?;
        self.eviction_cursor = key.clone();
        Some((key, clients))
    }

    fn clear(&mut self) {
        (self.items, self.bytes) = (0, 0);
        let keys = std::mem::take(&mut self.keys);
        // Freeing a million keys would stall the event loop.
        if keys.len() > DROPPED_KEYS_MAX {
            large::free(keys);
        }
    }

    /// Returns the subscribed prefixes that match a key.
    ///
    /// The greatest prefix that is not above the key either matches, or bounds the length of any
    /// that does, because all matches sort at or before it.
    fn prefixes_of(&self, key: &[u8]) -> Vec<Bytes> {
        let mut found = Vec::new();
        let mut head = key;
        loop {
            let below = (Bound::Unbounded, Bound::Included(head));
            let Some((prefix, _)) = self.prefixes.range::<[u8], _>(below).next_back() else {
                return found;
            };
            let common = prefix.iter().zip(head).take_while(|(one, other)| one == other).count();
            if common < prefix.len() {
                head = &head[..common];
                continue;
            }
            found.push(prefix.clone());
            if common == 0 {
                return found;
            }
            head = &head[..common - 1];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(prefixes: &[&'static str]) -> TrackingTable {
        let tracking = Tracking::new(Arc::default());
        let prefixes = prefixes.iter().map(|prefix| Bytes::from(*prefix)).collect();
        tracking.start(1, Mode { is_broadcast: true, prefixes, ..Mode::default() });
        tracking.table.into_inner()
    }

    #[test]
    fn every_prefix_of_a_key_is_found() {
        let names = ["", "a", "ab", "abcde", "abd", "abz", "b", "aa", "abc:", "abcdf"];
        let table = table(&names);
        for key in ["", "a", "ab", "abc", "abcd", "abcde", "abcdef", "abx", "abzz", "b", "zz", "A"]
        {
            let mut expected: Vec<_> =
                names.iter().filter(|name| key.starts_with(**name)).collect();
            expected.sort_unstable_by(|one, other| other.cmp(one));
            let found = table.prefixes_of(key.as_bytes());
            assert!(
                found.iter().eq(expected.iter().map(|name| name.as_bytes())),
                "{key}: {found:?}"
            );
        }
    }

    #[tokio::test]
    async fn sizes_stay_consistent_through_eviction_and_invalidation() {
        let tracking = Tracking::new(Arc::default());
        tracking.start(1, Mode::default());
        tracking.start(2, Mode { is_noloop: true, ..Mode::default() });
        tracking.set_keys_max(3);
        let mget = raftkv_storage::keyspace::command::lookup(b"mget").unwrap();
        for key in ["d", "a", "c", "b", "e", "f"] {
            tracking.begin(1, mget, &[key.as_bytes()], true).await;
            tracking.begin(2, mget, &[key.as_bytes(), key.as_bytes()], true).await;
            [1, 2].into_iter().for_each(|client| tracking.finish(client));
        }
        let check = |keys: usize, items: usize| {
            let table = tracking.table.lock();
            let names: usize = table.keys.keys().map(|key| key.len() + KEY_COST_BYTES).sum();
            assert_eq!((table.keys.len(), table.items, table.bytes), (keys, items, names));
            assert_eq!(table.items, table.keys.values().map(Vec::len).sum::<usize>());
        };
        check(3, 6);
        let left: Vec<Bytes> = tracking.table.lock().keys.keys().cloned().collect();
        // Client 2 gets no invalidation for its own change, and stays registered for the next one.
        tracking.changed(&[Change { key: Some(left[0].clone()), origin: 2 }]);
        check(3, 5);
        tracking.changed(&[Change { key: Some(left[0].clone()), origin: 1 }]);
        check(2, 4);
        tracking.changed(&[Change { key: None, origin: 0 }]);
        check(0, 0);
        tracking.stop(1);
        tracking.begin(2, mget, &[b"k"], true).await;
        tracking.stop(2);
        check(0, 0);
        assert!(!tracking.is_watching());
    }
}

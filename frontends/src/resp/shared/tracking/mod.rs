//! Client-side caching: tells each tracking client of the first change after its read of a key.
//!
//! ```text
//! begin     a request is about to be submitted; changes are recorded from here on
//! applied   a change invalidates the key for the clients that track it
//! answer    the request's keys are tracked; those that have changed since its read are invalidated
//! finish    its replies are written, and the invalidations that follow them are queued
//! ```
//!
//! A missed invalidation is never allowed. If the order of a read and a change is unknown, the
//! client gets an invalidation and the key stays tracked.
//!
//! Some libraries take the message for all keys to mean FLUSHALL. So a node that cannot tell which
//! keys have changed names every tracked key. It closes the clients for which that is impossible.
//!
//! | Module | Job |
//! |---|---|
//! | `table` | The tracked keys and prefixes |
//! | `tracker` | One client's options, and the delivery of its messages |
//! | `request` | The keys of one request, and the rules for each of them |
//! | `recent` | The changes that arrive while requests are in flight |

mod recent;
mod request;
mod table;
mod tracker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv_storage::keyspace::changes::{Change, NOBODY, Span};
use raftkv_storage::keyspace::command::ReadReport;
use raftkv_storage::types::Index;

use super::in_flight::{Due, InFlight};
use super::push;
use super::registry::{Client, Registry};
use crate::large;
use recent::RecentChanges;
use request::{KeyUse, Reader};
use table::TrackingTable;
use tracker::{Receivers, Tracker};

pub(crate) use request::TrackedRequest;
pub(crate) use table::KEYS_MAX;
pub(crate) use tracker::{Closing, Mode, Rule};

/// If a new limit would evict more keys than this, all caches are invalidated instead.
const EVICTED_KEYS_MAX: usize = 8192;
/// Naming more pairs of key and client than this at once would stall the event loop.
const NAMED_ITEMS_MAX: usize = 200_000;

/// The tracking clients, and the keys that they have read.
#[derive(Debug)]
pub(crate) struct Tracking {
    receivers: Receivers,
    is_used: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    clients: BTreeMap<u64, Tracker>,
    table: TrackingTable,
    /// The number of clients with a request in flight. `recent` is fed only if there is one.
    requests: usize,
    recent: RecentChanges,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TableSizes {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

/// The clients and their requests.
impl Tracking {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        let receivers = Receivers { registry, pool: Arc::default() };
        Self { receivers, is_used: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Returns whether any client has tracking on.
    pub(super) fn is_watching(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Returns a client's options, if its tracking is on.
    pub(crate) fn mode(&self, client: u64) -> Option<Mode> {
        self.state.lock().clients.get(&client).map(|tracker| tracker.mode.clone())
    }

    pub(crate) fn sizes(&self) -> TableSizes {
        let State { clients, table, .. } = &*self.state.lock();
        TableSizes {
            clients: clients.len(),
            keys: table.keys.len(),
            items: table.items,
            prefixes: table.prefixes.len(),
        }
    }

    /// Turns tracking on for a client, or changes its options.
    pub(crate) fn start(&self, client: u64, mode: Mode) {
        let mut state = self.state.lock();
        for prefix in &mode.prefixes {
            state.table.prefixes.entry(prefix.clone()).or_default().insert(client);
        }
        state.clients.entry(client).or_insert_with(|| Tracker::new(client)).mode = mode;
        self.is_used.store(true, Ordering::SeqCst);
    }

    /// Ends tracking for a client. Its keys stay in the table until they change or are evicted.
    pub(crate) fn stop(&self, client: u64) {
        if !self.is_watching() {
            return;
        }
        let state = &mut *self.state.lock();
        self.end_request(state, client);
        let Some(tracker) = state.clients.remove(&client) else { return };
        for prefix in &tracker.mode.prefixes {
            let is_last = state.table.prefixes.get_mut(prefix).is_some_and(|clients| {
                clients.remove(&client);
                clients.is_empty()
            });
            if is_last {
                state.table.prefixes.remove(prefix);
            }
        }
        if state.clients.is_empty() {
            self.stop_watching(state);
        }
    }

    /// Closes all tracking clients and their redirect targets, so that they flush their caches.
    pub(super) fn disconnect_all(&self) {
        let state = &mut *self.state.lock();
        for tracker in std::mem::take(&mut state.clients).values() {
            tracker.close(&self.receivers, Closing::AtOnce);
        }
        state.table.prefixes.clear();
        state.requests = 0;
        self.stop_watching(state);
    }

    /// Clears the table, which would become stale while changes are not observed.
    fn stop_watching(&self, state: &mut State) {
        state.table.clear();
        state.recent.clear();
        self.is_used.store(false, Ordering::SeqCst);
    }

    /// Registers a request that a tracking client is about to submit. The replies to its earlier
    /// requests must have been written. [`Tracking::finish`] must follow this one's replies.
    pub(crate) fn begin(&self, client: u64, request: &TrackedRequest) {
        let state = &mut *self.state.lock();
        self.end_request(state, client);
        if let Some(tracker) = state.clients.get_mut(&client) {
            let (since, destination) = (state.recent.position(), request.destination.clone());
            tracker.in_flight = Some(InFlight::new(since, request.flushes, destination));
            state.requests += 1;
        }
    }

    /// Tracks the keys that the first `answered` commands of a request have read. Call it before
    /// any of their replies is written.
    pub(crate) async fn answer(
        &self,
        client: u64,
        request: TrackedRequest,
        answered: usize,
        report: Option<ReadReport>,
    ) {
        let mut report = report.unwrap_or_default();
        let mut keys = request.into_keys(answered, report.accesses.take()).await.peekable();
        loop {
            self.track(client, &report, keys.by_ref().take(large::ITEMS_AT_ONCE));
            if keys.peek().is_none() {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    fn track(&self, client: u64, report: &ReadReport, keys: impl Iterator<Item = (Bytes, KeyUse)>) {
        let state = &mut *self.state.lock();
        let Some(tracker) = state.clients.get_mut(&client) else { return };
        let Tracker { mode, in_flight: Some(in_flight), .. } = tracker else { return };
        let (is_noloop, was_notified) = (mode.is_noloop, in_flight.was_notified);
        let reader = Reader { client, is_noloop, was_notified, report };
        let mut stale = Vec::new();
        for (key, key_use) in keys {
            let verdict = key_use.verdict(reader, state.recent.since(in_flight.since, &key));
            if verdict.is_tracked && !mode.is_broadcast {
                state.table.track(client, &key);
            }
            let has_prefix = || mode.prefixes.iter().any(|prefix| key.starts_with(prefix));
            if verdict.is_stale && (!mode.is_broadcast || has_prefix()) {
                stale.push(push::invalidate([&*key].into_iter()));
            }
        }
        in_flight.is_answered = true;
        if !stale.is_empty() {
            in_flight.withdraw(&stale.iter().map(|message| &**message).collect());
        }
        if tracker.target(&self.receivers).is_some() {
            tracker.release(&self.receivers, Due::AfterReplies);
        }
        for message in stale {
            tracker.notify(&self.receivers, &message, [(None, NOBODY)]);
        }
        self.evict(state);
    }

    /// Queues the invalidations that are due at a point between a client's replies.
    pub(crate) fn release(&self, client: u64, point: Due) {
        if let Some(tracker) = self.state.lock().clients.get_mut(&client) {
            tracker.release(&self.receivers, point);
        }
    }

    /// Queues the invalidations that have waited for a client's replies, which are now written.
    pub(crate) fn finish(&self, client: u64) {
        self.end_request(&mut self.state.lock(), client);
    }

    fn end_request(&self, state: &mut State, client: u64) {
        if let Some(tracker) = state.clients.get_mut(&client) {
            tracker.release(&self.receivers, Due::AfterReplies);
            state.requests -= usize::from(tracker.in_flight.take().is_some());
        }
    }
}

/// Invalidations.
impl Tracking {
    /// Invalidates the keys that log entries have changed.
    pub(super) fn applied(&self, changes: &[Change], spans: &[Span]) {
        let state = &mut *self.state.lock();
        let (mut broadcast, mut start) = (BTreeMap::<Bytes, Changed<'_>>::new(), 0);
        for span in spans {
            for Change { key, origin } in &changes[start..span.end] {
                if state.requests > 0 {
                    state.recent.record(key.as_ref(), span.index, *origin);
                }
                match key {
                    Some(key) => {
                        for prefix in state.table.prefixes_of(key) {
                            let keys = broadcast.entry(prefix).or_default();
                            let known = keys.entry(key).or_insert(*origin);
                            *known = if known == origin { *origin } else { NOBODY };
                        }
                        self.invalidate_key(state, key, *origin);
                    }
                    None if span.has_flush => self.announce_flush(state),
                    None => self.invalidate_all(state, Closing::AfterReplies, |_| true),
                }
            }
            start = span.end;
        }
        self.broadcast(state, &broadcast);
    }

    /// Ends all caching, because this node does not learn of changes for now.
    pub(crate) fn end_caching(&self, closing: Closing) {
        let state = &mut *self.state.lock();
        state.recent.record(None, Index::MAX, NOBODY);
        self.invalidate_all(state, closing, |_| true);
    }

    /// Handles a reply that may show changes which this node has not applied. The node lags, so the
    /// other clients' keys are invalidated too. The table could not find one client's keys quickly.
    pub(super) fn reply_overtakes_changes(&self, client: u64) {
        let state = &mut *self.state.lock();
        if state.clients.contains_key(&client) {
            self.invalidate_all(state, Closing::AfterReplies, |other| other == client);
        }
    }

    /// Sets the limit on tracked keys; zero means no limit.
    pub(crate) fn set_keys_max(&self, keys_max: usize) {
        let state = &mut *self.state.lock();
        state.table.keys_max = if keys_max == 0 { usize::MAX } else { keys_max };
        if state.table.is_over(EVICTED_KEYS_MAX) {
            self.announce_flush(state);
        }
        self.evict(state);
    }

    /// Invalidates keys until the table is within its limits.
    fn evict(&self, state: &mut State) {
        while state.table.is_over(0)
            && let Some((key, clients)) = state.table.evict_next()
        {
            self.notify_readers(state, &key, clients, NOBODY);
        }
    }

    /// Clears the table, and sends every client the message for all keys.
    fn announce_flush(&self, state: &mut State) {
        state.table.clear();
        let message = push::everything();
        for tracker in state.clients.values_mut() {
            tracker.notify(&self.receivers, &message, [(None, NOBODY)]);
        }
    }

    /// Invalidates every tracked key by name. The keys of BCAST clients are unknown, so those that
    /// `closes` selects are closed. If the table is too large, so are all other clients.
    fn invalidate_all(&self, state: &mut State, closing: Closing, closes: impl Fn(u64) -> bool) {
        let is_too_large = state.table.items > NAMED_ITEMS_MAX;
        for (client, tracker) in &state.clients {
            if if tracker.mode.is_broadcast { closes(*client) } else { is_too_large } {
                tracker.close(&self.receivers, closing);
            }
        }
        while !is_too_large && let Some((key, clients)) = state.table.evict_next() {
            self.notify_readers(state, &key, clients, NOBODY);
        }
        state.table.clear();
    }

    /// Invalidates a key for the clients that have read it, and stops tracking it for them.
    fn invalidate_key(&self, state: &mut State, key: &[u8], origin: u64) {
        let Some(mut clients) = state.table.untrack(key) else { return };
        // A NOLOOP client that made this change must still be notified of the next one.
        if state.clients.get(&origin).is_some_and(|it| it.mode.is_noloop)
            && let Ok(position) = clients.binary_search(&origin)
        {
            state.table.track(clients.remove(position), key);
        }
        self.notify_readers(state, key, clients, origin);
    }

    fn notify_readers(&self, state: &mut State, key: &[u8], clients: Vec<u64>, origin: u64) {
        let message = push::invalidate([key].into_iter());
        for client in clients {
            if let Some(tracker) = state.clients.get_mut(&client).filter(|it| !it.mode.is_broadcast)
            {
                tracker.notify(&self.receivers, &message, [(Some(key), origin)]);
            }
        }
    }

    /// Notifies BCAST clients, with one message per prefix.
    fn broadcast(&self, state: &mut State, changed: &BTreeMap<Bytes, Changed<'_>>) {
        for (prefix, keys) in changed {
            let Some(listeners) = state.table.prefixes.get(prefix) else { continue };
            let all = push::invalidate(keys.keys().copied());
            let changes = || keys.iter().map(|(key, origin)| (Some(*key), *origin));
            for client in listeners {
                let Some(tracker) = state.clients.get_mut(client) else { continue };
                let Some(listener) = self.receivers.registry.find(*client) else { continue };
                let is_noloop = tracker.mode.is_noloop;
                if !is_noloop && listener.info().viewer().is_none() {
                    tracker.notify(&self.receivers, &all, changes());
                    continue;
                }
                let wanted = for_listener(keys, &listener, is_noloop);
                if !wanted.is_empty() {
                    let message = push::invalidate(wanted.iter().map(|(key, _)| *key));
                    let changes = wanted.into_iter().map(|(key, origin)| (Some(key), origin));
                    tracker.notify(&self.receivers, &message, changes);
                }
            }
        }
    }
}

/// The keys, each with the origin of all its changes, or [`NOBODY`] if those differ.
type Changed<'a> = BTreeMap<&'a [u8], u64>;

/// Returns the changes of the keys that a client may see, with NOLOOP only those by other clients.
fn for_listener<'a>(keys: &Changed<'a>, client: &Client, is_noloop: bool) -> Vec<(&'a [u8], u64)> {
    let info = client.info();
    let changes = keys.iter().map(|(key, origin)| (*key, *origin));
    changes
        .filter(|(key, origin)| !(is_noloop && *origin == client.id) && info.may_see(key))
        .collect()
}

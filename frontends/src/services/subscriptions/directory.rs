//! The [`Directory`] of subscriber counts, and its handles for sending and receiving them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv_storage::keyspace::pubsub::{Audience, ChannelKind};
use raftkv_storage::types::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::counts::{Count, Counts, ENTRY_BYTES, Topic};
use super::outbox::{Outbox, Update};
use super::patterns::PatternIndex;

/// How long a subscriber waits for the peers' acknowledgements.
pub(super) const SYNC_TIMEOUT: Duration = Duration::from_millis(250);
/// The most memory for the counts of one peer: more than a million typical names.
pub(super) const PEER_BYTES_MAX: usize = 256 << 20;

/// The nodes that a query covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// This node.
    Local,
    /// This node and its connected peers.
    Cluster,
}

/// The subscriber counts of this node and its peers.
#[derive(Debug, Default)]
pub struct Directory {
    state: Mutex<DirectoryState>,
    /// Whether there are local subscribers. Apply reads it without the lock.
    is_listening: AtomicBool,
    /// Whether a proxy has asked for a history of messages, and whether apply records them for it.
    wants_history: AtomicBool,
    keeps_history: AtomicBool,
    /// Wakes the feeds.
    changed: Notify,
    /// Wakes the callers of [`Directory::synced`].
    acknowledged: Notify,
}

#[derive(Debug, Default)]
struct DirectoryState {
    local: Counts,
    /// The number of changes to `local`.
    version: u64,
    /// Each peer's counts, with the id of the mirror that owns them.
    peers: BTreeMap<NodeId, (u64, Counts)>,
    patterns: PatternIndex,
    /// By the id of the feed.
    outboxes: BTreeMap<u64, Outbox>,
    /// The peers that subscribers do not wait for.
    learners: BTreeSet<NodeId>,
    last_id: u64,
}

impl Directory {
    /// Counts a new local subscriber.
    pub fn add(&self, topic: Topic, name: &[u8]) {
        self.adjust(topic, name, 1);
    }

    /// Undoes one [`Directory::add`].
    pub fn remove(&self, topic: Topic, name: &[u8]) {
        self.adjust(topic, name, -1);
    }

    /// Sets the members that do not vote.
    pub fn set_learners(&self, learners: BTreeSet<NodeId>) {
        self.state.lock().learners = learners;
        self.acknowledged.notify_waiters();
    }

    /// Returns whether a member is among [`Directory::set_learners`].
    pub(crate) fn is_learner(&self, member: NodeId) -> bool {
        self.state.lock().learners.contains(&member)
    }

    /// Waits until the connected voters know all local changes so far, for at most 250 ms. A voter
    /// that misses the deadline is not waited for again until it responds promptly.
    pub async fn synced(&self) {
        let version = self.state.lock().version;
        let all_acknowledged = async {
            loop {
                let acknowledged = self.acknowledged.notified();
                if self.state.lock().awaited(version).next().is_none() {
                    return;
                }
                acknowledged.await;
            }
        };
        if tokio::time::timeout(SYNC_TIMEOUT, all_acknowledged).await.is_err() {
            self.state.lock().awaited(version).for_each(|outbox| outbox.is_lagging = true);
            self.acknowledged.notify_waiters();
        }
    }

    /// Returns the number of subscribers to exactly this name.
    #[must_use]
    pub fn count(&self, scope: Scope, topic: Topic, name: &[u8]) -> usize {
        self.state.lock().count(scope, topic, name)
    }

    /// Finds out which peers have stopped responding, if a subscriber of one of these names may
    /// have moved and be counted on two nodes. That takes a round trip, or at most 250 ms.
    pub(crate) async fn probe_peers(&self, topic: Topic, names: &[&[u8]]) {
        if self.state.lock().needs_probe(topic, names) {
            // An update that changes nothing.
            self.adjust(topic, b"", 0);
        }
        self.synced().await;
    }

    /// As [`Directory::count`] for the cluster, but without the peers that have stopped responding.
    /// The subscribers of proxies have left such a peer, and would be counted twice.
    pub(crate) fn count_responsive(&self, topic: Topic, name: &[u8]) -> usize {
        let state = self.state.lock();
        let responds =
            |outbox: &&Outbox| !outbox.is_lagging || outbox.acknowledged == state.version;
        let outboxes = || state.outboxes.values().filter(responds);
        let peers = state.peers.iter().filter(|(id, _)| outboxes().any(|it| it.peer == Some(**id)));
        let tables = peers.map(|(_, (_, table))| table).chain([&state.local]);
        tables.map(|table| table.get(topic, name) as usize).sum()
    }

    /// Returns the names that have subscribers, sorted and without duplicates.
    #[must_use]
    pub fn names(&self, scope: Scope, topic: Topic) -> Vec<Bytes> {
        let state = self.state.lock();
        let counts = state.tables(scope).flat_map(|table| table.iter(topic));
        let mut names: Vec<_> = counts.map(|count| count.name).collect();
        drop(state);
        names.sort();
        names.dedup();
        names
    }

    /// Returns the number of distinct patterns that have subscribers.
    #[must_use]
    pub fn pattern_count(&self, scope: Scope) -> usize {
        match scope {
            Scope::Local => self.state.lock().local.len(Topic::Pattern),
            Scope::Cluster => self.state.lock().patterns.len(),
        }
    }

    /// Starts sending the local counts to a connected peer, which counts as a voter.
    #[must_use]
    pub fn feed(self: &Arc<Self>) -> Feed {
        self.add_feed(None)
    }

    /// As [`Directory::feed`], for a peer that may be among [`Directory::set_learners`].
    #[must_use]
    pub fn feed_to(self: &Arc<Self>, peer: NodeId) -> Feed {
        self.add_feed(Some(peer))
    }

    fn add_feed(self: &Arc<Self>, peer: Option<NodeId>) -> Feed {
        let mut state = self.state.lock();
        let id = state.next_id();
        state.outboxes.insert(id, Outbox::new(peer));
        Feed { directory: Arc::clone(self), id, sent_version: 0, sent_at: Instant::now() }
    }

    /// Starts receiving a peer's counts, replacing any earlier mirror of that peer.
    #[must_use]
    pub fn mirror(self: &Arc<Self>, peer: NodeId) -> Mirror {
        let mut state = self.state.lock();
        let id = state.next_id();
        state.peers.entry(peer).or_default().0 = id;
        Mirror { directory: Arc::clone(self), peer, id }
    }

    fn adjust(&self, topic: Topic, name: &[u8], change: i32) {
        let mut state = self.state.lock();
        let subscribers = state.local.get(topic, name).saturating_add_signed(change);
        let count = Count { topic, name: Bytes::copy_from_slice(name), subscribers };
        let DirectoryState { local, patterns, outboxes, version, .. } = &mut *state;
        store(local, patterns, &count);
        *version += 1;
        outboxes.values_mut().for_each(|outbox| outbox.push(&count));
        self.is_listening.store(local.bytes() > 0, Ordering::Release);
        drop(state);
        self.changed.notify_waiters();
    }
}

/// The history of messages, for the subscribers of proxies.
impl Directory {
    pub(crate) fn ask_for_history(&self) {
        self.wants_history.store(true, Ordering::Relaxed);
    }

    /// Begins the history if it is wanted and `may_begin` holds. Returns whether it has begun.
    #[inline]
    pub fn update_history(&self, may_begin: bool) -> bool {
        if may_begin && self.wants_history.load(Ordering::Relaxed) && !self.keeps_history() {
            self.keeps_history.store(true, Ordering::Release);
        }
        self.keeps_history()
    }
}

impl Audience for Directory {
    fn keeps_history(&self) -> bool {
        self.keeps_history.load(Ordering::Acquire)
    }

    fn is_listening(&self) -> bool {
        self.is_listening.load(Ordering::Acquire)
    }

    fn matching_steps(&self, channel: &[u8]) -> usize {
        self.state.lock().patterns.steps(channel)
    }

    fn receivers(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        let state = self.state.lock();
        let by_name = state.count(Scope::Cluster, kind.into(), channel);
        match kind {
            ChannelKind::Plain => by_name + state.patterns.subscribers(channel),
            ChannelKind::Shard => by_name,
        }
    }
}

impl DirectoryState {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the outboxes of the responsive voters that have not acknowledged a version.
    fn awaited(&mut self, version: u64) -> impl Iterator<Item = &mut Outbox> {
        let Self { outboxes, learners, .. } = self;
        outboxes.values_mut().filter(move |outbox| {
            let is_learner = outbox.peer.is_some_and(|peer| learners.contains(&peer));
            !is_learner && !outbox.is_lagging && outbox.acknowledged < version
        })
    }

    /// No probe is sent while a peer lags. It would make a peer that is only far away look as if it
    /// had stopped responding, because [`Directory::synced`] does not wait for such a peer.
    fn needs_probe(&self, topic: Topic, names: &[&[u8]]) -> bool {
        let nodes_with =
            |name| self.tables(Scope::Cluster).filter(|table| table.get(topic, name) > 0).count();
        !self.outboxes.values().any(|outbox| outbox.is_lagging)
            && names.iter().copied().any(|name| nodes_with(name) > 1)
    }

    fn tables(&self, scope: Scope) -> impl Iterator<Item = &Counts> {
        let peers = self.peers.values().filter(move |_| scope == Scope::Cluster);
        peers.map(|(_, table)| table).chain([&self.local])
    }

    fn count(&self, scope: Scope, topic: Topic, name: &[u8]) -> usize {
        self.tables(scope).map(|table| table.get(topic, name) as usize).sum()
    }
}

fn store(table: &mut Counts, patterns: &mut PatternIndex, count: &Count) {
    let previous = table.set(count);
    if count.topic == Topic::Pattern {
        patterns.adjust(&count.name, previous, count.subscribers);
    }
}

/// The source of updates for one peer. [`Directory::synced`] waits for it until it is dropped.
#[derive(Debug)]
pub struct Feed {
    directory: Arc<Directory>,
    id: u64,
    sent_version: u64,
    sent_at: Instant,
}

impl Feed {
    /// Waits for the next update. The first one holds all counts. Cancel safe.
    pub async fn next(&mut self) -> Update {
        loop {
            let changed = self.directory.changed.notified();
            if let Some((update, version)) = self.take() {
                (self.sent_version, self.sent_at) = (version, Instant::now());
                return update;
            }
            changed.await;
        }
    }

    /// Records that the peer has applied the last update.
    pub fn acknowledge(&self) {
        if let Some(outbox) = self.directory.state.lock().outboxes.get_mut(&self.id) {
            outbox.acknowledged = self.sent_version;
            // A change can wait for two round trips: the one in progress, and its own.
            outbox.is_lagging &= self.sent_at.elapsed() > SYNC_TIMEOUT / 2;
        }
        self.directory.acknowledged.notify_waiters();
    }

    fn take(&self) -> Option<(Update, u64)> {
        let DirectoryState { local, outboxes, version, .. } = &mut *self.directory.state.lock();
        Some((outboxes.get_mut(&self.id)?.take(local)?, *version))
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.directory.state.lock().outboxes.remove(&self.id);
        self.directory.acknowledged.notify_waiters();
    }
}

/// The reason why an update was not applied in full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MirrorError {
    /// Nothing was applied.
    #[error("the peer has opened a newer stream")]
    Replaced,
    /// New names were skipped. The other counts were applied.
    #[error("the peer's subscriptions exceed the limit of {} MiB", PEER_BYTES_MAX >> 20)]
    Full,
}

/// The local copy of one peer's counts. Dropping it removes them.
#[derive(Debug)]
pub struct Mirror {
    directory: Arc<Directory>,
    peer: NodeId,
    id: u64,
}

impl Mirror {
    /// Applies an update from the peer's [`Feed`].
    pub fn apply(&self, update: &Update) -> Result<(), MirrorError> {
        let DirectoryState { peers, patterns, .. } = &mut *self.directory.state.lock();
        let owned = peers.get_mut(&self.peer).filter(|(id, _)| *id == self.id);
        let (_, table) = owned.ok_or(MirrorError::Replaced)?;
        if update.is_reset {
            for count in std::mem::take(table).iter(Topic::Pattern) {
                patterns.adjust(&count.name, count.subscribers, 0);
            }
        }
        let mut result = Ok(());
        for count in &update.counts {
            let fits = table.bytes() + ENTRY_BYTES + count.name.len() <= PEER_BYTES_MAX;
            if fits || table.get(count.topic, &count.name) > 0 {
                store(table, patterns, count);
            } else {
                result = Err(MirrorError::Full);
            }
        }
        result
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        // A mirror that was replaced leaves the counts to its successor.
        let _ = self.apply(&Update { is_reset: true, counts: Vec::new() });
    }
}

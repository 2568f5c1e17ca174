//! Watch check: watchers see exactly the committed changes, in order.
//!
//! Each process has one watcher that reads everything at once. Others move between nodes, read
//! slowly, and resume from their last position, also within an entry. All must agree on every event
//! and on its successor, and the events must turn a listing into every later one.
//!
//! The check has its own random numbers and schedules no events, so it does not change a run.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;

use bytes::Bytes;
use raftkv_replica::Replica;
use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::feed::{Event, EventValue, Feed, Filter, Position, WatcherId};
use raftkv_test_support::keyspace::mirror::Mirror;
use raftkv_test_support::random::Random;

use super::violation;
use crate::applications::Coverage;

/// The databases of the watchers that move between nodes.
const ROAMING: [u8; 3] = [0, 0, 12];

/// The events that any watcher has seen.
#[derive(Debug, Default)]
struct Agreed {
    hashes: BTreeMap<Position, u64>,
    successors: BTreeMap<Position, Position>,
}

impl Agreed {
    fn observe(&mut self, previous: Option<Position>, event: Event<'_>) {
        let position = event.position;
        let mut hasher = DefaultHasher::new();
        let value = match event.value {
            EventValue::Inline(value) => value,
            EventValue::Shared(value) => value,
            EventValue::None | EventValue::Omitted => &[],
        };
        (event.kind as u8, event.key, event.type_name, value).hash(&mut hasher);
        if *self.hashes.entry(position).or_insert(hasher.finish()) != hasher.finish() {
            violation!("watch", "two watchers disagree on {event:?}");
        }
        let Some(previous) = previous else { return };
        let successor = *self.successors.entry(previous).or_insert(position);
        if successor != position {
            violation!("watch", "event {previous} is followed by {position}, and by {successor}");
        }
    }
}

/// A client's state between connections.
#[derive(Debug)]
struct Client {
    db: DbIndex,
    mirror: Mirror,
    position: Position,
    last_event: Option<Position>,
}

impl Client {
    fn list(replica: &Replica, db: DbIndex) -> Option<Self> {
        let (mirror, revision) = Mirror::list(&replica.view(), db)?;
        Some(Self { db, mirror, position: Position::end_of(revision), last_event: None })
    }

    fn connect(&self, feed: &mut Feed) -> WatcherId {
        feed.add(Filter { db: self.db, key: Bytes::new(), is_prefix: true }, self.position)
    }

    /// Reads at most `limit` events. Returns whether it is idle, or `None` if it must list again.
    fn read(
        &mut self,
        feed: &mut Feed,
        id: WatcherId,
        mut limit: u64,
        agreed: &mut Agreed,
    ) -> Option<bool> {
        let progress = feed.read(id, |event| {
            if event.position <= self.position {
                violation!("watch", "{event:?} was delivered after {}", self.position);
            }
            agreed.observe(self.last_event.replace(event.position), event);
            if !self.mirror.apply(event) {
                violation!("watch", "{event:?} removes a key that the watcher has not seen");
            }
            self.position = event.position;
            limit -= 1;
            if limit == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let progress = progress.ok()?;
        self.position = progress.position;
        Some(progress.is_idle)
    }

    fn compare(&self, replica: &Replica) {
        let listed = Mirror::list(&replica.view(), self.db);
        if let Some(difference) = listed.and_then(|(listed, _)| self.mirror.difference(&listed)) {
            violation!("watch", "at {}, {difference}", self.position);
        }
    }
}

/// The change feed of one process, and the watcher that stays connected to it (the resident).
#[derive(Debug)]
pub(crate) struct NodeFeed {
    feed: Feed,
    /// Identifies the process.
    serial: u64,
    resident: Option<(Client, WatcherId)>,
    is_resident_idle: bool,
}

#[derive(Debug, Default)]
struct Roamer {
    client: Option<Client>,
    /// The process to which it is connected.
    connection: Option<(u64, WatcherId)>,
}

#[derive(Debug)]
pub(crate) struct Watchers {
    random: Random,
    agreed: Agreed,
    roamers: [Roamer; ROAMING.len()],
    processes: u64,
}

impl Watchers {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: Random::for_part(seed, "watchers"),
            agreed: Agreed::default(),
            roamers: Default::default(),
            processes: 0,
        }
    }

    /// Turns on the feed of a process that is starting.
    pub(crate) fn start(&mut self, replica: &mut Replica) -> NodeFeed {
        let capacity = self.random.pick(&[256 << 10, 64 << 20]);
        replica.record_feed(capacity);
        self.processes += 1;
        NodeFeed {
            feed: Feed::new(capacity),
            serial: self.processes,
            resident: None,
            is_resident_idle: false,
        }
    }

    /// Publishes the events of a turn, and lets the watchers of this process read.
    pub(crate) fn end_turn(
        &mut self,
        node: &mut NodeFeed,
        replica: &mut Replica,
        coverage: &mut Coverage,
    ) {
        let (recorder, revision) = replica.feed();
        if revision == node.feed.revision() {
            return;
        }
        let resident = node.resident.as_ref().map(|(_, id)| *id);
        node.feed.publish(recorder, revision, |id| node.is_resident_idle &= Some(id) != resident);
        if !replica.has_data() {
            return;
        }
        self.serve_resident(node, replica);
        for at in 0..ROAMING.len() {
            self.serve_roamer(at, node, replica, coverage);
        }
    }

    /// The resident reads only when it is woken, as a real stream does.
    fn serve_resident(&mut self, node: &mut NodeFeed, replica: &Replica) {
        let NodeFeed { feed, resident, is_resident_idle, .. } = node;
        if resident.is_none() {
            *resident = Client::list(replica, DbIndex::ZERO).map(|client| {
                let id = client.connect(feed);
                (client, id)
            });
        }
        let Some((client, id)) = resident else { return };
        while !*is_resident_idle {
            let Some(is_idle) = client.read(feed, *id, u64::MAX, &mut self.agreed) else {
                feed.remove(*id);
                *resident = None;
                return;
            };
            *is_resident_idle = is_idle;
        }
        if self.random.one_in(64) {
            client.compare(replica);
        }
    }

    fn serve_roamer(
        &mut self,
        at: usize,
        node: &mut NodeFeed,
        replica: &Replica,
        coverage: &mut Coverage,
    ) {
        let (roamer, random) = (&mut self.roamers[at], &mut self.random);
        let id = roamer.connection.filter(|(serial, _)| *serial == node.serial).map(|(_, id)| id);
        if id.is_none() && !random.one_in(32) {
            return;
        }
        if roamer.client.is_none() {
            roamer.client = Client::list(replica, DbIndex::new(ROAMING[at]).unwrap());
        }
        // The read barrier of a real watch waits until the node has caught up.
        let is_known = |client: &&mut Client| client.position.revision <= node.feed.revision();
        let Some(client) = roamer.client.as_mut().filter(is_known) else { return };
        let id = id.unwrap_or_else(|| {
            let is_within_entry = client.position != Position::end_of(client.position.revision);
            coverage.split_entries += u64::from(is_within_entry);
            client.connect(&mut node.feed)
        });
        let is_idle = client.read(&mut node.feed, id, 1 + random.below_u64(12), &mut self.agreed);
        if is_idle == Some(true) && random.one_in(64) {
            client.compare(replica);
        }
        roamer.connection = Some((node.serial, id));
        if is_idle.is_none() || is_idle == Some(false) && random.one_in(8) {
            node.feed.remove(id);
            roamer.connection = None;
            roamer.client.take_if(|_| is_idle.is_none());
        }
    }
}

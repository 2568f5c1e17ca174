//! MONITOR clients: queues each line of the feed in their mailboxes, and disconnects slow ones.
//!
//! Lines show keys and values, and this node may have missed the revocation of a monitor's user. So
//! they are held until a read barrier has passed, which closes such a monitor first.
//!
//! A monitor of the whole cluster also gets the lines that the [`relay`] fetches from the other
//! members. A node passes on only its own lines, so each line arrives once.

mod backlog;
mod relay;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::User;
use raftkv_storage::keyspace::command::lookup;
use raftkv_storage::types::NodeId;
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::warn;

use super::mailbox::{Frame, OutputLimit};
use super::registry::Client;
use crate::backend::Backend;
use crate::login::freshness::{LONG_TIMEOUT, confirm};
use crate::services::access::Access;
use crate::services::metrics::monitor::Sink;
use crate::services::metrics::{Counter, Metrics};
use backlog::Backlog;
use relay::{Relay, Subscription};

/// The most unread bytes of one monitor.
const LIMIT: OutputLimit = OutputLimit { hard_bytes: 32 << 20, soft_bytes: 0, soft_seconds: 0 };
/// The most memory of the unread lines of all monitors.
const USAGE_BYTES_MAX: usize = 128 << 20;
/// How long another member's poll waits for a line. It is well below the timeout of a query.
const POLL_WAIT: Duration = Duration::from_millis(250);

/// The connections in MONITOR mode.
#[derive(Debug)]
pub(crate) struct Monitors {
    state: Mutex<MonitorTable>,
    /// Signalled when a line is held. Absent if no other node can change the users.
    has_held: Option<Notify>,
    /// Signalled when the backlogs get a line.
    has_backlog: Notify,
    pub(crate) relay: Relay,
    usage: Arc<AtomicUsize>,
    /// The monitors that were closed because their lines could not be delivered.
    pub(crate) disconnections: Counter,
    /// Weak, because the feed owns its sink.
    metrics: Weak<Metrics>,
}

#[derive(Debug, Default)]
struct MonitorTable {
    /// Each monitor by its client ID.
    clients: BTreeMap<u64, Monitor>,
    /// The lines that wait for a read barrier.
    held: VecDeque<Line>,
    held_bytes: usize,
    next_line: u64,
    /// This node's lines for each other member that has a monitor of the whole cluster.
    backlogs: BTreeMap<NodeId, Backlog>,
}

#[derive(Debug)]
struct Monitor {
    client: Arc<Client>,
    first_line: u64,
    /// Present if it monitors the whole cluster.
    subscription: Option<Subscription>,
}

#[derive(Debug)]
struct Line {
    number: u64,
    text: Vec<u8>,
    origin: Origin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    ThisNode,
    OtherMember,
}

impl Monitor {
    fn receives(&self, number: u64, origin: Origin) -> bool {
        self.first_line <= number && (origin == Origin::ThisNode || self.subscription.is_some())
    }
}

impl Monitors {
    pub(crate) fn new(metrics: &Arc<Metrics>, access: &Access) -> Self {
        let (state, has_backlog, relay, usage, disconnections) = Default::default();
        let has_held = access.is_replicated().then(Notify::new);
        let metrics = Arc::downgrade(metrics);
        Self { state, has_held, has_backlog, relay, usage, disconnections, metrics }
    }

    /// Adds a monitor. With a subscription, it also gets the other members' lines.
    pub(crate) fn add(self: &Arc<Self>, client: Arc<Client>, subscription: Option<Subscription>) {
        client.info().is_monitor = true;
        let mut state = self.lock();
        let first_line = state.next_line;
        state.clients.insert(client.id, Monitor { client, first_line, subscription });
        self.connect(Some(Arc::clone(self) as _));
    }

    /// Ends a client's MONITOR mode, if it is in it.
    pub(crate) fn remove(&self, client: &Client) {
        if std::mem::take(&mut client.info().is_monitor) {
            let mut state = self.lock();
            state.clients.remove(&client.id);
            self.stop_feed_if_unused(&state);
            client.mailbox.clear();
        }
    }

    /// Answers the poll of another member's relay, which wants the lines from number `next`.
    pub(crate) async fn answer_poll(self: &Arc<Self>, reader: NodeId, next: i64) -> Reply {
        let new_line = self.has_backlog.notified();
        let is_up_to_date = {
            let mut state = self.lock();
            if next == relay::START {
                state.backlogs.remove(&reader);
            }
            self.connect(Some(Arc::clone(self) as _));
            state.backlogs.entry(reader).or_insert_with(Backlog::new).acknowledge(next)
        };
        if is_up_to_date {
            let _ = timeout(POLL_WAIT, new_line).await;
        }
        let batch = self.lock().backlogs.get(&reader).map(Backlog::batch);
        batch.map_or(Reply::Null, relay::encode_batch)
    }

    /// Fetches the other members' lines whenever they are wanted, for as long as the server runs.
    pub(crate) async fn run_relay(self: &Arc<Self>, backend: &Backend) {
        let monitors = Arc::clone(self);
        let deliver = move |text| monitors.queue(&mut monitors.lock(), text, Origin::OtherMember);
        self.relay.run(backend, Arc::new(deliver)).await;
    }

    /// Releases held lines for as long as the server runs.
    pub(crate) async fn run(&self, access: &Access, backend: &Backend) {
        let Some(has_held) = &self.has_held else { return };
        loop {
            has_held.notified().await;
            let end = self.lock().next_line;
            if confirm(access, backend, LONG_TIMEOUT).await.is_err() {
                self.close_all(&mut self.lock(), "this node cannot confirm its users");
            }
            while self.release_one(end) {
                tokio::task::coop::consume_budget().await;
            }
        }
    }

    /// Sends the oldest held line if its number is below `end`, and returns whether it was.
    fn release_one(&self, end: u64) -> bool {
        let mut state = self.lock();
        let Some(line) = state.held.pop_front_if(|line| line.number < end) else { return false };
        state.held_bytes -= line.text.len();
        self.send(&state, line);
        true
    }

    /// Sends a line to this node's monitors, or holds it for the next read barrier.
    fn queue(&self, state: &mut MonitorTable, text: Vec<u8>, origin: Origin) {
        if state.clients.is_empty() {
            return;
        }
        let line = Line { number: state.next_line, text, origin };
        state.next_line += 1;
        let Some(has_held) = &self.has_held else { return self.send(state, line) };
        state.held_bytes += line.text.len();
        state.held.push_back(line);
        if state.held_bytes as u64 > LIMIT.hard_bytes {
            self.close_all(state, "too many lines wait for a read barrier");
        }
        has_held.notify_one();
    }

    fn send(&self, state: &MonitorTable, Line { number, text, origin }: Line) {
        let frame = Frame::status(text, state.clients.len(), &self.usage);
        let receivers = state.clients.values().filter(|monitor| monitor.receives(number, origin));
        let receivers = receivers.map(|monitor| &monitor.client);
        for client in receivers.clone() {
            if !client.deliver(&frame, LIMIT) {
                self.disconnect(client);
            }
        }
        if self.usage.load(Ordering::Relaxed) > USAGE_BYTES_MAX
            && let Some(slowest) = receivers.max_by_key(|client| client.mailbox.size().1)
        {
            self.disconnect(slowest);
        }
    }

    fn close_all(&self, state: &mut MonitorTable, reason: &str) {
        (state.held, state.held_bytes) = (VecDeque::new(), 0);
        for Monitor { client, .. } in state.clients.values() {
            if client.drop_subscriber() {
                self.disconnections.add(1);
                warn!(client = %client.peer, reason, "closing a MONITOR client");
            }
        }
    }

    fn stop_feed_if_unused(&self, state: &MonitorTable) {
        if state.clients.is_empty() && state.backlogs.is_empty() {
            self.connect(None);
        }
    }

    fn connect(&self, sink: Option<Arc<dyn Sink>>) {
        if let Some(metrics) = self.metrics.upgrade() {
            metrics.monitors.set_sink(sink);
        }
    }

    fn disconnect(&self, client: &Client) {
        let (_, unread_bytes) = client.mailbox.size();
        if client.drop_subscriber() {
            self.disconnections.add(1);
            warn!(
                client = %client.peer, unread_bytes,
                "closing a MONITOR client that reads too slowly"
            );
        }
    }

    fn lock(&self) -> MutexGuard<'_, MonitorTable> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sink for Monitors {
    fn deliver(&self, line: Vec<u8>) {
        let mut state = self.lock();
        if !state.backlogs.is_empty() {
            state.backlogs.retain(|_, backlog| !backlog.has_expired());
            let line = Bytes::copy_from_slice(&line);
            state.backlogs.values_mut().for_each(|backlog| backlog.push(line.clone()));
            self.has_backlog.notify_waiters();
            self.stop_feed_if_unused(&state);
        }
        self.queue(&mut state, line, Origin::ThisNode);
    }
}

/// Returns whether a user may run MONITOR, and so may stay in that mode.
pub(crate) fn is_permitted(user: &User) -> bool {
    user.authorize(lookup(b"monitor").expect("the table has MONITOR"), &[]).is_ok()
}

//! MONITOR clients: queues each line of the feed in their mailboxes, and disconnects slow ones.
//!
//! Lines show keys and values, and this node may have missed the revocation of a monitor's user. So
//! they are held until a read barrier has passed, which closes such a monitor first.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use raftkv_storage::keyspace::acl::User;
use raftkv_storage::keyspace::command::lookup;
use tokio::sync::Notify;
use tracing::warn;

use super::mailbox::{Frame, OutputLimit};
use super::registry::Client;
use crate::backend::Backend;
use crate::login::freshness::{LONG_TIMEOUT, confirm};
use crate::services::access::Access;
use crate::services::metrics::monitor::Sink;
use crate::services::metrics::{Counter, Metrics};

/// The most unread bytes of one monitor.
const LIMIT: OutputLimit = OutputLimit { hard_bytes: 32 << 20, soft_bytes: 0, soft_seconds: 0 };
/// The most memory of the unread lines of all monitors.
const USAGE_BYTES_MAX: usize = 128 << 20;

/// The connections in MONITOR mode.
#[derive(Debug)]
pub(crate) struct Monitors {
    state: Mutex<MonitorTable>,
    /// Signalled when a line is held. Absent if no other node can change the users.
    has_held: Option<Notify>,
    usage: Arc<AtomicUsize>,
    /// The monitors that were closed because their lines could not be delivered.
    pub(crate) disconnections: Counter,
    /// Weak, because the feed owns its sink.
    metrics: Weak<Metrics>,
}

#[derive(Debug, Default)]
struct MonitorTable {
    /// Each monitor by its client ID, with the number of its first line.
    clients: BTreeMap<u64, (Arc<Client>, u64)>,
    /// The lines that wait for a read barrier, with their numbers.
    held: VecDeque<(u64, Vec<u8>)>,
    held_bytes: usize,
    next_line: u64,
}

impl Monitors {
    pub(crate) fn new(metrics: &Arc<Metrics>, access: &Access) -> Self {
        let (state, usage, disconnections) = Default::default();
        let has_held = access.is_replicated().then(Notify::new);
        Self { state, has_held, usage, disconnections, metrics: Arc::downgrade(metrics) }
    }

    pub(crate) fn add(self: &Arc<Self>, client: Arc<Client>) {
        client.info().is_monitor = true;
        let mut state = self.lock();
        let first_line = state.next_line;
        state.clients.insert(client.id, (client, first_line));
        self.connect(Some(Arc::clone(self) as _));
    }

    /// Ends a client's MONITOR mode, if it is in it.
    pub(crate) fn remove(&self, client: &Client) {
        if std::mem::take(&mut client.info().is_monitor) {
            let mut state = self.lock();
            state.clients.remove(&client.id);
            if state.clients.is_empty() {
                self.connect(None);
            }
            client.mailbox.clear();
        }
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
        let Some((number, line)) = state.held.pop_front_if(|(number, _)| *number < end) else {
            return false;
        };
        state.held_bytes -= line.len();
        self.send(&state, number, line);
        true
    }

    fn send(&self, state: &MonitorTable, number: u64, line: Vec<u8>) {
        let frame = Frame::status(line, state.clients.len(), &self.usage);
        let receivers = state.clients.values().filter(|(_, first_line)| *first_line <= number);
        let receivers = receivers.map(|(client, _)| client);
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
        for (client, _) in state.clients.values() {
            if client.drop_subscriber() {
                self.disconnections.add(1);
                warn!(client = %client.peer, reason, "closing a MONITOR client");
            }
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
        let number = state.next_line;
        state.next_line += 1;
        let Some(has_held) = &self.has_held else { return self.send(&state, number, line) };
        state.held_bytes += line.len();
        state.held.push_back((number, line));
        if state.held_bytes as u64 > LIMIT.hard_bytes {
            self.close_all(&mut state, "too many lines wait for a read barrier");
        }
        has_held.notify_one();
    }
}

/// Returns whether a user may run MONITOR, and so may stay in that mode.
pub(crate) fn is_permitted(user: &User) -> bool {
    user.authorize(lookup(b"monitor").expect("the table has MONITOR"), &[]).is_ok()
}

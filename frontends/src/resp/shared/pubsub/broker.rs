//! Message broker: owns the subscription table, and schedules fan-out and clean-up.
//!
//! One slice of work runs in the caller, which is nearly always enough. [`Broker::run`] does the
//! rest in the background. Fan-out is faster than socket writes, so it stays at most two slices
//! ahead of the threads that serve the subscribers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftkv_proxy::protocol::MessagePosition;
use raftkv_storage::keyspace::pubsub::{Audience, Messages};
use raftkv_storage::types::Index;
use raftkv_support::contain;
use tokio::sync::Notify;
use tracing::warn;

use super::fanout::{Fanout, RECEIVERS_MIN, SLICE_BYTES};
use super::history::History;
use super::table::Table;
use crate::resp::options::Options;
use crate::resp::shared::mailbox::OutputLimit;
use crate::resp::shared::registry::Client;
use crate::resp::shared::runtimes::Runtimes;
use crate::services::subscriptions::Directory;

/// Writers on this node are throttled while the backlog is larger than this.
const CONGESTED_BYTES: usize = 4 << 20;
/// The longest delay of one batch.
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(1);
/// From this many subscribers on, their writes are coalesced.
const COALESCING_SUBSCRIBERS_MIN: usize = 32;
/// How many subscriptions of closed connections are removed in one slice.
const REMOVALS_PER_SLICE: usize = 1024;
/// How often the subscribers of proxies learn their position, although no message is for them.
const POSITION_INTERVAL: Duration = Duration::from_millis(250);

/// Delivers committed messages to this node's subscribers.
#[derive(Debug)]
pub(crate) struct Broker {
    state: Mutex<BrokerState>,
    runtimes: Arc<Runtimes>,
    /// The number of subscribers. They read it for every write, and must not wait for a slice.
    subscribers: AtomicUsize,
    backlog_bytes_max: usize,
    is_congested: AtomicBool,
    has_work: Notify,
    progressed: Notify,
    directory: Arc<Directory>,
    /// The messages up to this log entry have been accepted. Zero until the history has begun.
    applied: AtomicU64,
    history_begun: Notify,
}

#[derive(Debug)]
struct BrokerState {
    table: Table,
    fanout: Fanout,
    history: History,
    /// The number of messages that have entered the backlog.
    received: u64,
    /// Closed connections that may still have subscriptions.
    departed: Vec<u64>,
    /// The work of fan-out since the other threads last ran their subscribers.
    ahead_bytes: usize,
}

/// Closes every subscriber, and drops the undelivered messages.
fn close_subscribers(table: &Table, fanout: &mut Fanout, reason: &str) {
    let subscribers = table.clients().filter(|client| client.drop_subscriber()).count();
    if subscribers > 0 {
        warn!(subscribers, "closing all subscribers: {reason}");
    }
    fanout.clear();
}

impl Broker {
    pub(crate) fn new(
        directory: Arc<Directory>,
        runtimes: Arc<Runtimes>,
        options: &Options,
    ) -> Self {
        let bytes_max = usize::try_from(options.max_held_bytes / 2).unwrap_or(usize::MAX);
        let (table, fanout) =
            (Table::new(Arc::clone(&directory), bytes_max), Fanout::new(bytes_max));
        let history = History::new(bytes_max / 32);
        let state = BrokerState {
            table,
            fanout,
            history,
            received: 0,
            departed: Vec::new(),
            ahead_bytes: 0,
        };
        Self {
            state: Mutex::new(state),
            runtimes,
            subscribers: AtomicUsize::new(0),
            backlog_bytes_max: bytes_max,
            is_congested: AtomicBool::new(false),
            has_work: Notify::new(),
            progressed: Notify::new(),
            directory,
            applied: AtomicU64::new(0),
            history_begun: Notify::new(),
        }
    }

    /// Gives access to the subscriptions. No message is delivered meanwhile.
    pub(crate) fn with_table<T>(&self, access: impl FnOnce(&mut Table) -> T) -> T {
        let table = &mut self.state.lock().table;
        let result = access(table);
        self.count_subscribers(table);
        result
    }

    /// Accepts the messages of applied entries. Each of `entries` is an index and the end of its
    /// messages. Without them the messages have no position, and the history omits them.
    pub(crate) fn publish(&self, messages: Messages, entries: &[(Index, usize)]) {
        if messages.has_gap {
            return self.disconnect_all("messages were skipped by a snapshot or an overflow");
        }
        let mut state = self.state.lock();
        let is_overrun = state.fanout.backlog_bytes() > self.backlog_bytes_max;
        state.received += messages.list.len() as u64;
        let (mut entries, mut start) = (entries, 0);
        for (at, message) in messages.list.into_iter().enumerate() {
            while let [(_, end), later @ ..] = entries
                && *end <= at
            {
                (entries, start) = (later, *end);
            }
            let ordinal = (at - start) as u32;
            let position = entries.first().map(|&(index, _)| MessagePosition { index, ordinal });
            position.into_iter().for_each(|position| state.history.push(position, &message));
            state.fanout.enqueue(position.unwrap_or_default(), message);
        }
        if is_overrun {
            drop(state);
            return self.disconnect_all("messages arrive faster than this node can deliver them");
        }
        self.run_slice(&mut state);
    }

    /// Closes a connection, if it is still open, and ends its subscriptions.
    pub(crate) fn leave(&self, client: &Client) {
        let mut state = self.state.lock();
        client.drop_subscriber();
        if state.table.remove_any(client.id) {
            state.departed.push(client.id);
            self.has_work.notify_one();
        }
    }

    /// Closes every subscriber, which is how a client learns that it may have missed messages.
    pub(crate) fn disconnect_all(&self, reason: &str) {
        let state = &mut *self.state.lock();
        close_subscribers(&state.table, &mut state.fanout, reason);
        self.run_slice(state);
    }

    /// Continues work that did not fit into one slice. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            self.has_work.notified().await;
            let ahead_bytes = {
                let mut state = self.state.lock();
                self.run_slice(&mut state);
                state.ahead_bytes
            };
            tokio::task::yield_now().await;
            self.runtimes.poll_others().await;
            self.state.lock().ahead_bytes -= ahead_bytes;
        }
    }

    /// Waits until all messages accepted so far have left the backlog.
    pub(crate) async fn caught_up(&self) {
        let target = self.state.lock().received;
        let delivered = |state: &BrokerState| state.received - state.fanout.backlog_len() as u64;
        loop {
            let progressed = self.progressed.notified();
            if delivered(&self.state.lock()) >= target {
                return;
            }
            progressed.await;
        }
    }

    /// Returns whether writers should call [`Broker::throttle`].
    pub(crate) fn is_congested(&self) -> bool {
        self.is_congested.load(Ordering::Relaxed)
    }

    /// Applies backpressure to a writer. It waits for fan-out, never for a slow subscriber.
    pub(crate) async fn throttle(&self) {
        let _ = tokio::time::timeout(THROTTLE_TIME_MAX, self.caught_up()).await;
    }

    /// Returns how many bytes a subscriber may write before it yields. All subscribers together
    /// then keep up with the two slices of an event-loop iteration.
    pub(crate) fn write_quantum_bytes(&self) -> usize {
        2 * SLICE_BYTES / self.subscribers.load(Ordering::Relaxed).max(RECEIVERS_MIN)
    }

    /// Returns whether subscribers should let messages accumulate between two writes. With many of
    /// them, one system call each takes longer than committing the next message.
    pub(crate) fn coalesces_writes(&self) -> bool {
        self.subscribers.load(Ordering::Relaxed) >= COALESCING_SUBSCRIBERS_MIN
    }

    pub(crate) fn set_limit(&self, limit: OutputLimit) {
        self.state.lock().fanout.limit = limit;
    }

    /// Returns how many slow subscribers were disconnected.
    pub(crate) fn disconnections(&self) -> usize {
        self.state.lock().fanout.disconnections.load(Ordering::Relaxed)
    }

    pub(crate) fn reset_stats(&self) {
        self.state.lock().fanout.disconnections.store(0, Ordering::Relaxed);
    }

    fn run_slice(
        &self,
        BrokerState { table, fanout, departed, ahead_bytes, .. }: &mut BrokerState,
    ) {
        for _ in 0..REMOVALS_PER_SLICE {
            let Some(client) = departed.last() else { break };
            if !table.remove_any(*client) {
                departed.pop();
            }
        }
        self.count_subscribers(table);
        if *ahead_bytes < 2 * SLICE_BYTES {
            // The event loop runs this. After a panic, any subscriber may have missed a message.
            let work =
                contain::call("pub/sub delivery", || fanout.run(table)).unwrap_or_else(|| {
                    close_subscribers(
                        table,
                        fanout,
                        "a bug in raftkv has interrupted the delivery",
                    );
                    0
                });
            *ahead_bytes += if self.runtimes.has_others() { work } else { 0 };
        }
        self.is_congested.store(fanout.backlog_bytes() > CONGESTED_BYTES, Ordering::Relaxed);
        self.progressed.notify_waiters();
        if fanout.backlog_len() > 0 || !departed.is_empty() || *ahead_bytes >= SLICE_BYTES {
            self.has_work.notify_one();
        }
    }

    fn count_subscribers(&self, table: &Table) {
        self.subscribers.store(table.clients().len(), Ordering::Relaxed);
    }
}

/// The subscribers of proxies, which can continue on another node.
impl Broker {
    /// Records that all messages up to an entry have been passed to [`Broker::publish`].
    #[inline]
    pub(crate) fn note_applied(&self, index: Index, has_gap: bool) {
        if !self.directory.keeps_history() {
            return;
        }
        if has_gap || self.applied.load(Ordering::Relaxed) == 0 {
            self.state.lock().history.restart(MessagePosition { index: index + 1, ordinal: 0 });
            self.history_begun.notify_one();
        }
        self.applied.store(index, Ordering::Release);
    }

    /// Runs `send` with the position of the first message that has not reached all mailboxes.
    fn with_position(&self, send: impl FnOnce(&BrokerState, MessagePosition)) {
        // Read before the lock is taken, so that the backlog has received this entry's messages.
        let index = self.applied.load(Ordering::Acquire) + 1;
        let state = self.state.lock();
        let end = state.history.end().max(MessagePosition { index, ordinal: 0 });
        send(&state, state.fanout.next_position().unwrap_or(end));
    }

    /// Queues the current position behind a subscriber's messages.
    pub(crate) fn send_position(&self, client: &Client) {
        self.with_position(|state, at| state.fanout.send_position([client].into_iter(), at));
    }

    /// Keeps the positions of idle subscribers within the history of other nodes. Never returns.
    pub(crate) async fn send_positions(&self) {
        self.history_begun.notified().await;
        let mut last = MessagePosition::default();
        loop {
            tokio::time::sleep(POSITION_INTERVAL).await;
            self.with_position(|BrokerState { table, fanout, .. }, position| {
                if std::mem::replace(&mut last, position) != position {
                    fanout.send_position(table.clients().filter(|it| it.is_proxied()), position);
                }
            });
        }
    }

    /// Replaces a subscriber's queued messages by all of its messages from a position on. Returns
    /// false if the history lacks some of them.
    pub(crate) async fn resume(&self, client: &Client, from: MessagePosition) -> bool {
        loop {
            let progressed = self.progressed.notified();
            {
                let BrokerState { table, fanout, history, .. } = &*self.state.lock();
                if !fanout.is_within_message() {
                    client.mailbox.clear();
                    return history.since(from).is_some_and(|it| fanout.replay(table, client, it));
                }
            }
            progressed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::keyspace::pubsub::{ChannelKind, Message};

    use super::*;
    use crate::services::subscriptions::Topic;

    #[tokio::test(start_paused = true)]
    async fn fan_out_waits_for_the_thread_of_a_subscriber() {
        let runtimes = Arc::<Runtimes>::default();
        let stalled = tokio::runtime::Builder::new_current_thread().build().unwrap();
        std::thread::scope(|scope| {
            _ = scope.spawn(|| stalled.block_on(async { runtimes.register() }))
        });
        let broker = Broker::new(Arc::default(), runtimes, &Options::default());
        let client = Arc::new(Client::new(1, String::new(), String::new()));
        broker.with_table(|table| table.add(&client, Topic::Channel, b"c")).unwrap();
        let payload = bytes::Bytes::from(vec![0; 1 << 20]);
        for _ in 0..64 {
            let (kind, channel, payload) = (ChannelKind::Plain, "c".into(), payload.clone());
            let list = vec![Message { kind, channel, payload }];
            broker.publish(Messages { list, has_gap: false }, &[]);
        }
        assert!(!client.is_killed() && broker.is_congested());
        stalled.shutdown_background();
        broker.set_limit(OutputLimit { hard_bytes: 0, soft_bytes: 0, soft_seconds: 0 });
        tokio::select! {
            () = broker.run() => {}
            () = broker.caught_up() => {}
        }
        assert_eq!(client.mailbox.size().0, 64);
    }
}

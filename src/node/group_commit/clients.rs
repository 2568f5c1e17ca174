//! Closed-loop client detection: tracks which clients send a new request right after each reply.
//!
//! Group commit waits only for these. All other clients count as open-loop.

use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::Instant;

use crate::node::request::ClientKey;

/// A client returns promptly if it does so within twice the latency of its last request, which
/// scales with the machine, or within these minimums. Waiting for slower clients would cost more
/// than batching saves. Reads are faster, so their window is shorter.
const WRITER_WINDOW_MIN: Duration = Duration::from_millis(3);
const READER_WINDOW_MIN: Duration = Duration::from_micros(300);
/// The upper bound of the window, whatever the latency.
const WINDOW_MAX: Duration = Duration::from_millis(50);
/// The consecutive prompt returns that make a client closed-loop. A late return resets the count.
const CLOSED_LOOP_RETURNS: u32 = 8;

/// Tracks clients between a reply and their next request.
#[derive(Debug, Default)]
pub(super) struct ClientTracker {
    /// Recently answered clients with no new request. Ids are assigned by the nodes, so the hash
    /// need not resist collisions.
    idle: FxHashMap<ClientKey, IdleClient>,
    /// The number of idle closed-loop clients whose last request was a write, or a read.
    writers: usize,
    readers: usize,
    /// The latency of the last write.
    latency: Duration,
    /// When that write was answered.
    write_answered: Option<Instant>,
}

#[derive(Debug)]
struct IdleClient {
    client: Client,
    since: Instant,
    /// The end of the window for a prompt return.
    until: Instant,
}

/// A client's history. It travels with the request and returns to the tracker with the reply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Client {
    /// `None` for control requests, such as a status query.
    id: Option<ClientKey>,
    /// Whether the current request appended a log entry.
    writes: bool,
    /// Consecutive prompt returns.
    returns: u32,
}

impl Client {
    /// Records whether the current request appended a log entry.
    pub(crate) fn with_writes(self, writes: bool) -> Self {
        Self { writes, ..self }
    }

    pub(super) fn is_closed_loop(self) -> bool {
        self.returns >= CLOSED_LOOP_RETURNS
    }
}

impl ClientTracker {
    /// Returns whether any closed-loop writer (or reader, if `writers` is false) is yet to return.
    pub(super) fn are_expected(&self, writers: bool) -> bool {
        let expected = if writers { self.writers } else { self.readers };
        expected > 0
    }

    /// Returns whether any recently answered client is idle, and so might send a request soon.
    pub(super) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Returns how long a write takes.
    pub(super) fn write_latency(&self) -> Duration {
        self.latency
    }

    /// Returns when a write was answered last.
    pub(super) fn write_answered(&self) -> Option<Instant> {
        self.write_answered
    }

    /// Records a request, and returns the client's updated history.
    pub(super) fn record_request(&mut self, client_id: ClientKey, now: Instant) -> Client {
        let idle = self.idle.remove(&client_id);
        if let Some(idle) = &idle {
            *self.expected_like(idle.client) -= usize::from(idle.client.is_closed_loop());
        }
        let idle = idle.filter(|idle| now < idle.until);
        let returns = idle.map_or(0, |idle| idle.client.returns.saturating_add(1));
        Client { id: Some(client_id), returns, writes: false }
    }

    /// Records the reply to a request that was submitted at `since`.
    pub(super) fn record_reply(&mut self, client: Client, since: Instant, now: Instant) {
        let Some(id) = client.id else { return };
        let latency = now - since;
        // A request answered in the same iteration (a lease read or a rejection) gains nothing from
        // batching.
        if latency.is_zero() {
            return;
        }
        if client.writes {
            self.latency = latency;
            self.write_answered = Some(now);
        }
        let window_min = if client.writes { WRITER_WINDOW_MIN } else { READER_WINDOW_MIN };
        let until = now + (latency * 2).clamp(window_min, WINDOW_MAX);
        *self.expected_like(client) += usize::from(client.is_closed_loop());
        if let Some(before) = self.idle.insert(id, IdleClient { client, since: now, until }) {
            *self.expected_like(before.client) -= usize::from(before.client.is_closed_loop());
        }
    }

    fn expected_like(&mut self, client: Client) -> &mut usize {
        if client.writes { &mut self.writers } else { &mut self.readers }
    }

    /// Forgets the clients whose window has passed.
    pub(super) fn expire(&mut self, now: Instant) {
        self.forget(|idle| idle.until <= now);
    }

    /// Forgets the writers (or readers) that have been idle for `timeout`, after a batch timed out
    /// waiting for them. They count as open-loop again.
    pub(super) fn forget_timed_out(&mut self, writers: bool, timeout: Duration, now: Instant) {
        self.forget(|idle| idle.client.writes == writers && idle.since + timeout <= now);
    }

    fn forget(&mut self, is_gone: impl Fn(&IdleClient) -> bool) {
        self.idle.retain(|_, idle| !is_gone(idle));
        let clients = self.idle.values().filter(|idle| idle.client.is_closed_loop());
        self.writers = clients.clone().filter(|idle| idle.client.writes).count();
        self.readers = clients.count() - self.writers;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Records a write and its reply after `latency`.
    pub(crate) fn serve(
        clients: &mut ClientTracker,
        client_id: u64,
        now: Instant,
        latency: Duration,
    ) {
        let client = clients.record_request(ClientKey(client_id), now);
        clients.record_reply(Client { writes: true, ..client }, now, now + latency);
    }

    /// Returns a tracker with the closed-loop clients `1..=count`, all idle since `now`.
    pub(crate) fn clients(
        count: u64,
        writes: bool,
        now: Instant,
        latency: Duration,
    ) -> ClientTracker {
        let mut clients = ClientTracker::default();
        (1..=count).for_each(|client_id| clients.add(client_id, writes, now, latency));
        clients
    }

    impl ClientTracker {
        /// Adds a closed-loop client that has been idle since `now`.
        pub(crate) fn add(
            &mut self,
            client_id: u64,
            writes: bool,
            now: Instant,
            latency: Duration,
        ) {
            for _ in 0..=CLOSED_LOOP_RETURNS {
                let client =
                    Client { writes, ..self.record_request(ClientKey(client_id), now - latency) };
                self.record_reply(client, now - latency, now);
            }
        }
    }

    #[test]
    fn client_is_closed_loop_after_consecutive_prompt_returns() {
        let mut now = Instant::now();
        let mut clients = ClientTracker::default();
        for expected in [0; CLOSED_LOOP_RETURNS as usize].into_iter().chain([1, 1]) {
            serve(&mut clients, 1, now, MS);
            assert_eq!(clients.writers, expected);
            now += MS;
        }
        serve(&mut clients, 1, now + WRITER_WINDOW_MIN, MS);
        assert_eq!(clients.writers, 0, "one late return resets the count");
    }

    #[test]
    fn readers_have_a_shorter_return_window() {
        for (writes, expected) in [(true, true), (false, false)] {
            let mut now = Instant::now();
            let mut clients = ClientTracker::default();
            for _ in 0..=CLOSED_LOOP_RETURNS {
                let client = Client { writes, ..clients.record_request(ClientKey(1), now) };
                clients.record_reply(client, now, now + READER_WINDOW_MIN / 10);
                now += READER_WINDOW_MIN * 2;
            }
            assert_eq!(clients.are_expected(writes), expected);
        }
    }

    #[test]
    fn return_window_scales_with_latency_up_to_a_limit() {
        let mut now = Instant::now();
        let mut clients = ClientTracker::default();
        for expected in [0; CLOSED_LOOP_RETURNS as usize].into_iter().chain([1, 1]) {
            serve(&mut clients, 1, now, WRITER_WINDOW_MIN * 2);
            assert_eq!(clients.writers, expected);
            now += WRITER_WINDOW_MIN * 5;
        }
        serve(&mut clients, 1, now, WINDOW_MAX);
        now += WINDOW_MAX * 2;
        clients.expire(now);
        assert_eq!(clients.writers, 0);
    }

    #[test]
    fn only_clients_that_timed_out_are_forgotten() {
        let now = Instant::now();
        let mut clients = clients(2, true, now, MS);
        serve(&mut clients, 1, now, MS);
        clients.forget_timed_out(false, MS, now + MS * 2);
        assert_eq!(clients.writers, 2, "only readers are forgotten");
        clients.forget_timed_out(true, MS, now + MS);
        assert_eq!((clients.writers, clients.idle.len()), (1, 1));
        clients.forget_timed_out(true, MS, now + MS * 2);
        assert!(!clients.are_expected(true) && clients.idle.is_empty());
    }

    #[test]
    fn control_requests_and_immediate_replies_are_not_tracked() {
        let now = Instant::now();
        let mut clients = ClientTracker::default();
        for _ in 0..=CLOSED_LOOP_RETURNS {
            clients.record_reply(Client::default().with_writes(true), now, now + MS);
            serve(&mut clients, 1, now, Duration::ZERO);
            assert!(!clients.are_expected(true) && clients.idle.is_empty());
        }
    }
}

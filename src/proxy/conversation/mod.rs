//! One client's commands and replies, through a series of streams to nodes.
//!
//! ```text
//! Down ──► Greeting ──► Restoring ──► Up ── stream lost, or a planned move ──► Down
//! ```
//!
//! # Invariants
//!
//! - One request is in flight, and the next is sent only after all of its replies have arrived.
//! - A request that may write and has lost its stream is *in doubt*. It is not run again until a
//!   node has settled it: that node repeats the recorded replies, or fences the request.
//! - The client gets only whole values, each once. If a part of one has been passed on when the
//!   stream is lost, or if the outcome cannot be found, the conversation ends.
//! - No command is sent again for a client that has left.

mod moves;
mod reload;
mod replies;

use bytes::BytesMut;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::types::Index;
use serde::{Deserialize, Serialize};

use crate::nodes::Rank;
use crate::protocol::{COMMANDS_MAX, Greeting, Header, SessionState};
use crate::queue::{Command, Group, Kind, Queue, shrink};
use crate::session::Session;
use moves::MovePlan;
pub use reload::Suspended;
use replies::{Held, Reader};

/// After a move, PUBSUB waits this long for the subscribers of all proxies to move too. Libraries
/// such as socket.io wait for one answer from each subscriber that it counts.
const SUBSCRIBERS_MOVE_MS: u64 = 500;
/// A client that ends its input before it has waited this long for a reply has not given up.
/// Otherwise its node is told once a request has taken this long, and decides as for its own
/// clients.
const LONG_WAIT_MS: u64 = 100;
/// A client whose input has ended is taken to have left, if a request has taken this long.
const GIVEN_UP_MS: u64 = 1_000;
/// A node that has kept a blocking command for this long has served its client.
const BLOCKED_MS: u64 = 200;
/// A proxy that stops still serves a new client until it has been connected for this long. Such a
/// client is about to send a login and a command, and would take the close for a refusal.
const NEW_CLIENT_MS: u64 = 400;
/// Replies may wait for the client up to this size, or up to that of its waiting commands. The
/// latter lets a client send a whole pipeline before it reads.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// The reason for which the client's connection closes, after the replies so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The client or a node wants it, or the proxy stops.
    Closed,
    /// The proxy cannot continue the session, for this reason.
    Broken(&'static str),
}

/// The action that the caller must take on the stream, once it has sent [`Conversation::to_node`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamAction {
    Keep,
    /// Shut down its write side.
    HalfClose,
    /// Close it at once, and report that with [`Conversation::disconnect`].
    Close,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stream {
    Down,
    Greeting,
    Restoring,
    Up,
    HalfClosed,
    /// The node has broken the protocol, cannot continue the subscriptions, or may miscount them.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Input {
    Open,
    /// The client has sent its last command without waiting. All commands run, up to the first
    /// that would block.
    Finished,
    /// The client has closed its side after a wait. It may have given up, or may still wait.
    Ended,
    /// The proxy stops. The commands that it has read still run, unless they would block.
    Stopping,
    /// No further request is sent. One that is in doubt is still settled.
    Abandoned,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    InDoubt,
    Settling,
}

/// The request in flight. Its commands stay in the queue until they are answered.
#[derive(Debug)]
struct Request {
    group: Group,
    /// Present if it may write.
    id: Option<DedupId>,
    phase: Phase,
    sent_ms: u64,
    /// Present unless each value is the reply to one command. All values then wait for its end.
    held: Option<Held>,
    /// The replies that the client has, and those of them that the node is yet to repeat.
    delivered: usize,
    repeats: usize,
}

/// The state of one client connection.
#[derive(Debug)]
pub struct Conversation {
    /// The bytes that the caller must send. It removes those that it has.
    pub to_client: BytesMut,
    pub to_node: BytesMut,
    queue: Queue,
    request: Option<Request>,
    session: Session,
    reader: Reader,
    stream: Stream,
    opened_ms: u64,
    /// Whether the current stream has answered a command.
    has_answered: bool,
    /// The number of streams that have restored the session.
    served_streams: u64,
    input: Input,
    /// Whether the client's connection has failed, so that it gets no further reply.
    is_unreachable: bool,
    /// Whether the client may have left long ago, so that no blocking command may take a job.
    may_be_gone: bool,
    last_id: DedupId,
    /// The most commands in the next request. It shrinks if nodes answer only short prefixes.
    window: usize,
    /// When the first command of the queue was first sent.
    first_sent_ms: Option<u64>,
    /// Whether a stream has ended while that command was in flight. A read may be the cause.
    has_lost_read: bool,
    /// Since when the client has been without service.
    failing_ms: Option<u64>,
    timeout_ms: u64,
    /// Since when the client has waited for its next reply.
    waiting_ms: Option<u64>,
    /// Since when no node has had a leader.
    outage_ms: Option<u64>,
    plan: MovePlan,
    /// Until when the client counts as new, and whether the proxy stops.
    new_until_ms: u64,
    is_stopping: bool,
    /// Since when the proxy has waited to suspend the conversation for a reload.
    suspending_ms: Option<u64>,
    /// The number of nodes in a row that have lacked the client's messages.
    gaps: u32,
    /// Whether the client lacks a reply, or the end of one, that it will never get.
    is_cut: bool,
    ending: Option<Ending>,
}

/// The client's side.
impl Conversation {
    /// `last_id` comes from [`Slots`](crate::Slots). The conversation ends if no node has served it
    /// for `timeout_ms`.
    #[must_use]
    pub fn new(last_id: DedupId, timeout_ms: u64, now_ms: u64) -> Self {
        Self {
            to_client: BytesMut::new(),
            to_node: BytesMut::new(),
            queue: Queue::default(),
            request: None,
            session: Session::default(),
            reader: Reader::default(),
            stream: Stream::Down,
            opened_ms: now_ms,
            has_answered: false,
            served_streams: 0,
            input: Input::Open,
            is_unreachable: false,
            may_be_gone: false,
            last_id,
            window: COMMANDS_MAX,
            first_sent_ms: None,
            has_lost_read: false,
            failing_ms: Some(now_ms),
            timeout_ms,
            waiting_ms: None,
            outage_ms: None,
            plan: MovePlan::default(),
            new_until_ms: now_ms + NEW_CLIENT_MS,
            is_stopping: false,
            suspending_ms: None,
            gaps: 0,
            is_cut: false,
            ending: None,
        }
    }

    /// Adds a command, encoded as a RESP array of these words.
    pub fn push(&mut self, encoded: &[u8], words: &[&[u8]]) {
        if !words.is_empty() {
            self.queue.push(encoded, words);
        }
    }

    /// Returns whether further commands of the client should be read.
    #[must_use]
    pub fn takes_input(&self) -> bool {
        self.input == Input::Open && self.ending.is_none()
    }

    /// Reports that the client has closed its side of the connection.
    pub fn end_input(&mut self, now_ms: u64) {
        let has_lasted =
            |since_ms: Option<u64>| since_ms.is_some_and(|it| now_ms - it >= LONG_WAIT_MS);
        // A library that has given up repeats its command on another connection.
        self.input = self.input.max(match has_lasted(self.waiting_ms) {
            true if has_lasted(self.failing_ms) => Input::Abandoned,
            true => Input::Ended,
            false => Input::Finished,
        });
    }

    /// Reports that no further command can be read, after a protocol error.
    pub fn finish_input(&mut self) {
        self.input = self.input.max(Input::Finished);
    }

    /// Reports that the client's connection has failed. That also happens to a client that closes
    /// without reading its replies, so its commands still run, up to the first that would block.
    pub fn note_unreachable(&mut self) {
        (self.is_unreachable, self.may_be_gone) = (true, true);
        self.drop_output();
    }

    /// Sends no further command of this client.
    pub fn abandon(&mut self) {
        self.input = Input::Abandoned;
    }

    /// Reports that the proxy reads no further commands, and ends after those that it has.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Ends the conversation at once.
    pub fn end(&mut self, ending: Ending) {
        self.ending.get_or_insert(ending);
    }

    /// Discards the replies that the client has not taken.
    pub fn drop_output(&mut self) {
        self.is_cut |= !self.to_client.is_empty();
        self.to_client = BytesMut::new();
    }

    /// Returns whether an error of the proxy may follow the output. It must not appear within a
    /// reply, or in place of the reply to a command that may have run.
    #[must_use]
    pub fn has_whole_output(&self) -> bool {
        self.queue.is_empty() && !self.is_cut && self.reader.is_streaming != Some(true)
    }

    /// Forgets the cached keys, the open transaction and the subscriptions, if they take more than
    /// `bytes_max` each. A move then invalidates all keys, or is not possible.
    pub fn limit_session(&mut self, bytes_max: usize) {
        self.session.limit_memory(bytes_max);
    }

    #[must_use]
    pub fn ending(&self) -> Option<Ending> {
        self.ending
    }

    #[must_use]
    pub fn last_id(&self) -> DedupId {
        self.last_id
    }

    /// Returns whether the client has too many unread replies for the proxy to take further ones.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.to_client.len() > OUTPUT_BYTES_MAX.max(self.queue.memory_bytes())
    }

    /// Returns the size of the commands that are not answered.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.queue.memory_bytes()
    }

    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let held = self.request.as_ref().and_then(|it| it.held.as_ref()).map_or(0, Held::bytes);
        let buffers = self.to_client.len() + self.to_node.len() + self.reader.input.len();
        buffers + held + self.queue.memory_bytes() + self.session.memory_bytes()
    }

    /// Frees the empty buffers that have grown.
    pub fn shrink(&mut self) {
        [&mut self.to_client, &mut self.to_node, &mut self.reader.input]
            .into_iter()
            .for_each(shrink);
        self.queue.shrink();
    }
}

/// The nodes' side.
impl Conversation {
    /// Begins a stream. The last one must have been [disconnected](Conversation::disconnect).
    pub fn connect(&mut self, greeting: Greeting, now_ms: u64) {
        assert_eq!(self.stream, Stream::Down, "a conversation has one stream");
        (self.stream, self.opened_ms, self.plan) = (Stream::Greeting, now_ms, MovePlan::default());
        self.has_answered = false;
        Greeting { resends_read: self.has_lost_read, ..greeting }.encode(&mut self.to_node);
    }

    /// Returns whether the current stream has restored the session.
    #[must_use]
    pub fn is_up(&self) -> bool {
        matches!(self.stream, Stream::Up | Stream::HalfClosed)
    }

    /// Returns whether the current stream has answered a command.
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Sets the rank of the current node, which still answers.
    pub fn plan_move(&mut self, rank: Rank, now_ms: u64) {
        self.plan.set_rank(rank, now_ms);
    }

    /// Sets whether any node has a leader. A node without one may keep a request for longer than
    /// the timeout.
    pub fn note_service(&mut self, has_service: bool, now_ms: u64) {
        self.outage_ms = (!has_service).then(|| self.outage_ms.unwrap_or(now_ms));
    }

    /// Reports that the stream is closed, for any reason.
    pub fn disconnect(&mut self, now_ms: u64) {
        if self.stream == Stream::Down {
            return;
        }
        if self.reader.is_raw {
            self.end(Ending::Closed);
        } else if let Some(reason) = self.obstacle() {
            let has_left = self.input == Input::Abandoned;
            self.end(if has_left { Ending::Closed } else { Ending::Broken(reason) });
        }
        self.is_cut |= self.reader.is_streaming == Some(true);
        let has_blocked = |it: &Request| {
            (it.group.whole.kind, it.phase) == (Kind::Waiting, Phase::Running)
                && now_ms - it.sent_ms >= BLOCKED_MS
        };
        if self.is_up() && self.request.as_ref().is_none_or(has_blocked) {
            self.failing_ms = None;
        }
        self.failing_ms.get_or_insert(now_ms);
        let has_left = match self.stream {
            Stream::HalfClosed => self.request.is_some(),
            _ => self.input == Input::Ended,
        };
        if has_left {
            self.input = Input::Abandoned;
        }
        let was_up = self.is_up();
        (self.stream, self.reader) = (Stream::Down, Reader::default());
        self.to_node.clear();
        if let Some(mut request) = self.request.take() {
            let delivered = self.queue.first(request.delivered).map(|(_, encoded)| encoded);
            self.session.note_reads(delivered);
            let is_unanswered = request.delivered < request.group.commands;
            if request.id.is_some() && is_unanswered {
                request.held = request.held.map(|_| Held::default());
                self.request = Some(Request { phase: Phase::InDoubt, ..request });
            } else {
                self.remove_answered(request.delivered);
            }
            self.has_lost_read = is_unanswered;
        }
        if was_up && self.ending.is_none() {
            self.session.invalidate(&mut self.to_client);
        }
    }

    /// Returns why the loss of the stream would end the conversation, if that is so.
    fn obstacle(&self) -> Option<&'static str> {
        self.passing_obstacle().or_else(|| self.session.obstacle())
    }

    /// Returns the obstacle that ends with the current request or reply, if there is one.
    fn passing_obstacle(&self) -> Option<&'static str> {
        let request = self.request.as_ref();
        let has_spilled = request.and_then(|it| it.held.as_ref()).is_some_and(|it| it.has_spilled);
        let is_unrepeatable = |it: &Request| {
            !it.group.whole.is_repeatable
                || it.id.is_some() && self.session.has_unrepeatable_command()
        };
        if has_spilled || self.reader.is_streaming == Some(true) {
            Some("it has a part of a reply that is too large to hold")
        } else if request.is_some_and(is_unrepeatable) {
            Some("its command may have changed that node, and cannot be repeated")
        } else {
            None
        }
    }

    /// Sends the next request if one is due. `commit_index` must be committed in the cluster, and
    /// should be recent. Call it after every event, and at [`Conversation::wake_at_ms`].
    pub fn advance(&mut self, commit_index: Index, now_ms: u64) -> StreamAction {
        self.waiting_ms = (!self.queue.is_empty()).then(|| self.waiting_ms.unwrap_or(now_ms));
        if self.is_stopping && now_ms >= self.new_until_ms {
            self.input = self.input.max(Input::Stopping);
        }
        if self.is_congested() {
            self.plan.note_congestion(now_ms);
        }
        if self.timeout_at_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            self.end(Ending::Broken("no node has served it within the timeout"));
        }
        if self.may_be_gone && !self.queue.is_empty() && self.before_waiting(1) == 0 {
            self.abandon();
        }
        let is_drained = self.queue.is_empty() && self.input != Input::Open;
        if self.request.is_none() && (is_drained || self.input == Input::Abandoned) {
            self.end(Ending::Closed);
        }
        let is_spent = self.stream == Stream::Failed
            || self.stream == Stream::HalfClosed && self.request.is_none();
        if self.ending.is_some() || is_spent || self.is_move_due(now_ms) {
            return StreamAction::Close;
        } else if self.stream != Stream::Up {
            return self.greet(commit_index, now_ms);
        }
        match &self.request {
            Some(Request { phase: Phase::InDoubt, .. }) => self.settle(now_ms),
            None if !self.is_congested() => self.run(commit_index, now_ms),
            _ => {}
        }
        self.follow_input(now_ms)
    }

    /// A new client has no session to restore, so its first request follows the greeting.
    fn greet(&mut self, commit_index: Index, now_ms: u64) -> StreamAction {
        let is_new = self.stream == Stream::Greeting && self.served_streams == 0;
        let is_running = self.request.as_ref().is_some_and(|it| it.phase == Phase::Running);
        let is_plain = |it: Command| it.is_repeatable && it.kind != Kind::Waiting;
        if is_new && is_running && self.input == Input::Abandoned {
            return StreamAction::Close;
        } else if is_new && self.request.is_none() && self.queue.first(1).all(|it| is_plain(it.0)) {
            self.run(commit_index, now_ms);
        }
        StreamAction::Keep
    }

    fn before_waiting(&self, window: usize) -> usize {
        self.queue.before_waiting(window, self.session.state().has(SessionState::IS_OPEN))
    }

    /// Returns when [`Conversation::advance`] has something to do without a further event.
    #[must_use]
    pub fn wake_at_ms(&self, now_ms: u64) -> Option<u64> {
        let request = self.request.as_ref().filter(|_| self.input == Input::Ended);
        let times = [
            self.timeout_at_ms(),
            self.move_at_ms(),
            self.is_stopping.then_some(self.new_until_ms),
            self.suspend_at_ms(),
            request.map(|it| it.sent_ms + LONG_WAIT_MS),
            (self.served_streams > 1 && !self.queue.is_empty())
                .then(|| self.opened_ms + SUBSCRIBERS_MOVE_MS),
        ];
        times.into_iter().flatten().filter(|at_ms| *at_ms > now_ms).min()
    }

    /// Returns when the client will have been without service for too long.
    fn timeout_at_ms(&self) -> Option<u64> {
        let since_ms = match self.is_up() {
            // A command that arrives after the outage has lasted that long does not wait at all.
            true => self.outage_ms.zip(self.waiting_ms).map(|(outage, wait)| {
                if wait >= outage + self.timeout_ms { outage } else { outage.max(wait) }
            }),
            false => self.failing_ms,
        };
        Some(since_ms? + self.timeout_ms)
    }

    fn is_move_due(&self, now_ms: u64) -> bool {
        self.move_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Returns the time of the planned move, if there is one and the client can make it.
    fn move_at_ms(&self) -> Option<u64> {
        if !self.plan.is_wanted() || self.stream == Stream::Down || self.input > Input::Finished {
            return None;
        }
        // Both connections of a redirect must be on one node, and new ones go to the best node.
        let has_redirect = self.session.has_redirect();
        // A monitor stays as a subscriber does, because it would miss the commands during a move.
        let state = self.session.state();
        let is_subscriber =
            (state.subscriptions > 0 || state.has(SessionState::IS_MONITOR)) && !has_redirect;
        let at_ms =
            self.plan.due_at_ms(is_subscriber, self.request.is_some() && !self.is_counting());
        at_ms.filter(|_| self.obstacle().is_none() || has_redirect)
    }

    /// Returns whether the request in flight counts subscribers, which may be leaving its node.
    fn is_counting(&self) -> bool {
        self.request.as_ref().is_some_and(|it| it.group.whole.counts_subscribers)
    }

    /// Ends the request in flight if its client has left, or if it would delay the proxy's exit.
    fn follow_input(&mut self, now_ms: u64) -> StreamAction {
        let Some(request) = self.request.as_ref().filter(|it| it.phase == Phase::Running) else {
            return StreamAction::Keep;
        };
        let is_waiting = request.group.whole.kind == Kind::Waiting;
        match self.input {
            Input::Finished if !is_waiting => return StreamAction::Keep,
            Input::Ended if !is_waiting && now_ms < request.sent_ms + LONG_WAIT_MS => {
                return StreamAction::Keep;
            }
            Input::Finished | Input::Ended => {
                self.stream = Stream::HalfClosed;
                return StreamAction::HalfClose;
            }
            Input::Stopping if is_waiting => self.input = Input::Abandoned,
            Input::Abandoned => {}
            _ => return StreamAction::Keep,
        }
        StreamAction::Close
    }

    fn run(&mut self, commit_index: Index, now_ms: u64) {
        let state = self.session.state();
        // If the client may have left, a blocking command begins a request, which can be withdrawn.
        let is_present = self.input == Input::Open && !self.may_be_gone;
        let window = if is_present { self.window } else { self.before_waiting(self.window) };
        let Some(group) = self.queue.group(window) else { return };
        let is_moving = self.served_streams > 1 && now_ms < self.opened_ms + SUBSCRIBERS_MOVE_MS;
        if group.whole.counts_subscribers && is_moving || self.suspending_ms.is_some() {
            return;
        }
        let id = group.whole.may_write.then(|| {
            self.last_id = self.last_id.next_at(commit_index);
            self.last_id
        });
        let waited_ms = now_ms - *self.first_sent_ms.get_or_insert(now_ms);
        Header::Run { commands: group.commands, id, waited_ms }.encode(&mut self.to_node);
        self.to_node.extend_from_slice(self.queue.encoded(group));
        let is_plain =
            group.has_only_data && !state.has(SessionState::IS_OPEN | SessionState::IS_SILENT);
        let (phase, held) = (Phase::Running, (!is_plain).then(Held::default));
        let request = Request { group, id, phase, sent_ms: now_ms, held, delivered: 0, repeats: 0 };
        self.request = Some(request);
    }

    fn settle(&mut self, now_ms: u64) {
        let Some(request @ &mut Request { id: Some(id), group, .. }) = self.request.as_mut() else {
            unreachable!("only a request with an ID is in doubt");
        };
        (request.phase, request.repeats) = (Phase::Settling, request.delivered);
        request.sent_ms = now_ms;
        Header::Settle { commands: group.commands, id }.encode(&mut self.to_node);
        self.to_node.extend_from_slice(self.queue.encoded(group));
    }

    fn remove_answered(&mut self, count: usize) {
        if count > 0 {
            self.session.note_reads(self.queue.first(count).map(|(_, encoded)| encoded));
            self.queue.remove(count);
            (self.first_sent_ms, self.waiting_ms, self.has_lost_read) = (None, None, false);
        }
    }
}

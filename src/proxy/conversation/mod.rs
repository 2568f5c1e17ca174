//! One client's commands and replies, through a series of links to nodes.
//!
//! ```text
//! Down ──► Greeting ──► Restoring ──► Up ── link lost, or a planned move ──► Down
//! ```
//!
//! # Invariants
//!
//! - One request is in flight, and the next is sent only after all of its replies have arrived.
//! - A request that may write and has lost its link is *in doubt*. It is not run again until a node
//!   has settled it: that node repeats the recorded replies, or fences the request.
//! - The client gets only whole values, each once. If a part of one has been passed on when the
//!   link is lost, or if the outcome cannot be found, the conversation ends.
//! - No command is sent again for a client that has left.

mod replies;

use bytes::BytesMut;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::types::Index;

use crate::protocol::{COMMANDS_MAX, Greeting, Header, SessionState};
use crate::queue::{Group, Kind, Queue, shrink};
use crate::session::Session;
use replies::{Held, Reader};

/// A planned move waits this long for the request in flight, and then settles it on the new node.
const MOVE_GRACE_MS: u64 = 250;
/// After a move, PUBSUB waits this long for the subscribers of all proxies to move too. Libraries
/// such as socket.io wait for one answer from each subscriber that it counts.
const SUBSCRIBERS_MOVE_MS: u64 = 500;
/// A node is told of the end of the input once a request has taken this long. It then decides, as
/// for its own clients, whether the client has given up or has only half-closed its connection.
const LONG_WAIT_MS: u64 = 100;
/// A client whose input has ended is taken to have left, if a request has taken this long.
const GIVEN_UP_MS: u64 = 1_000;
/// A node that has kept a blocking command for this long has served its client.
const BLOCKED_MS: u64 = 200;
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

/// What the caller must do with the link, after it has sent [`Conversation::to_node`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkAction {
    Keep,
    /// Shut down its write side.
    HalfClose,
    /// Close it at once, and report that with [`Conversation::disconnect`].
    Close,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Down,
    Greeting,
    Restoring,
    Up,
    HalfClosed,
    /// The node has broken the protocol, cannot continue the subscriptions, or may miscount them.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Input {
    Open,
    /// The client has closed its side, and may still wait for its replies.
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
    link: Link,
    linked_ms: u64,
    /// Whether the current link has answered a command.
    has_answered: bool,
    /// The number of links that have restored the session.
    served_links: u64,
    input: Input,
    /// Whether the client's connection has failed, so that it gets no further reply.
    is_unreachable: bool,
    last_id: DedupId,
    /// The most commands in the next request. It shrinks if nodes answer only short prefixes.
    window: usize,
    /// When the first command of the queue was first sent.
    first_sent_ms: Option<u64>,
    /// Whether a link has ended while that command was in flight. If it reads, it may be the cause.
    has_lost_read: bool,
    /// Since when the client has been without service.
    failing_ms: Option<u64>,
    timeout_ms: u64,
    /// Since when a planned move has been due.
    move_ms: Option<u64>,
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
            link: Link::Down,
            linked_ms: now_ms,
            has_answered: false,
            served_links: 0,
            input: Input::Open,
            is_unreachable: false,
            last_id,
            window: COMMANDS_MAX,
            first_sent_ms: None,
            has_lost_read: false,
            failing_ms: Some(now_ms),
            timeout_ms,
            move_ms: None,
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

    /// Reports that the client has closed its side of the connection.
    pub fn end_input(&mut self, now_ms: u64) {
        // A library that has given up repeats its command on another connection.
        let has_waited = self.failing_ms.is_some_and(|since_ms| now_ms - since_ms >= LONG_WAIT_MS);
        self.input = self.input.max(if has_waited { Input::Abandoned } else { Input::Ended });
    }

    /// Reports that the client's connection has failed. That also happens to a client that closes
    /// without reading its replies, so its commands still run, up to the first that would block.
    pub fn note_unreachable(&mut self) {
        self.is_unreachable = true;
        self.drop_output();
    }

    /// Sends no further command of this client.
    pub fn abandon(&mut self) {
        self.input = Input::Abandoned;
    }

    /// Reports that the proxy reads no further commands, and ends after those that it has.
    pub fn stop(&mut self) {
        self.input = self.input.max(Input::Stopping);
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

    /// Forgets the keys that the client may have cached, if they take more than `bytes_max`. A move
    /// then invalidates all keys.
    pub fn limit_cached_keys(&mut self, bytes_max: usize) {
        if self.session.cache.bytes > bytes_max {
            self.session.cache.add_all();
        }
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
        let held = self.request.as_ref().and_then(|it| it.held.as_ref()).map_or(0, |it| it.bytes);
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
    /// Begins a link. The last one must have been [disconnected](Conversation::disconnect).
    pub fn connect(&mut self, greeting: Greeting, now_ms: u64) {
        assert_eq!(self.link, Link::Down, "a conversation has one link");
        (self.link, self.linked_ms, self.move_ms) = (Link::Greeting, now_ms, None);
        self.has_answered = false;
        Greeting { resends_read: self.has_lost_read, ..greeting }.encode(&mut self.to_node);
    }

    /// Returns whether the current link has restored the session.
    #[must_use]
    pub fn is_up(&self) -> bool {
        matches!(self.link, Link::Up | Link::HalfClosed)
    }

    /// Returns whether the current link has answered a command.
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Sets whether another node is better than the current one, which still works.
    pub fn plan_move(&mut self, is_wanted: bool, now_ms: u64) {
        self.move_ms = is_wanted.then(|| self.move_ms.unwrap_or(now_ms));
    }

    /// Reports that the link is closed, for any reason.
    pub fn disconnect(&mut self, now_ms: u64) {
        if self.link == Link::Down {
            return;
        }
        if let Some(reason) = self.obstacle() {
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
        if self.input == Input::Ended && (self.request.is_some() || self.link != Link::HalfClosed) {
            self.input = Input::Abandoned;
        }
        let was_up = self.is_up();
        (self.link, self.reader) = (Link::Down, Reader::default());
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

    /// Returns why the loss of the link would end the conversation, if that is so.
    fn obstacle(&self) -> Option<&'static str> {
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
            self.session.obstacle()
        }
    }

    /// Sends the next request if one is due. `commit_index` must be committed in the cluster, and
    /// should be recent. Call it after every event, and at [`Conversation::wake_at_ms`].
    pub fn advance(&mut self, commit_index: Index, now_ms: u64) -> LinkAction {
        if !self.is_up() && self.failing_ms.is_some_and(|it| now_ms - it >= self.timeout_ms) {
            self.end(Ending::Broken("no node has served it within the timeout"));
        }
        let next = self.queue.first(1).next();
        if self.is_unreachable && next.is_some_and(|(it, _)| it.kind == Kind::Waiting) {
            self.abandon();
        }
        let is_drained = self.queue.is_empty() && self.input != Input::Open;
        if self.request.is_none() && (is_drained || self.input == Input::Abandoned) {
            self.end(Ending::Closed);
        }
        let is_spent =
            self.link == Link::Failed || self.link == Link::HalfClosed && self.request.is_none();
        if self.ending.is_some() || is_spent || self.is_move_due(now_ms) {
            return LinkAction::Close;
        } else if self.link != Link::Up {
            return LinkAction::Keep;
        }
        match &self.request {
            Some(Request { phase: Phase::InDoubt, .. }) => self.settle(now_ms),
            None if !self.is_congested() => self.run(commit_index, now_ms),
            _ => {}
        }
        self.follow_input(now_ms)
    }

    /// Returns when [`Conversation::advance`] has something to do without a further event.
    #[must_use]
    pub fn wake_at_ms(&self, now_ms: u64) -> Option<u64> {
        let timeout = self.failing_ms.filter(|_| !self.is_up()).map(|it| it + self.timeout_ms);
        let request = self.request.as_ref().filter(|_| self.input == Input::Ended);
        let times = [
            timeout,
            self.move_ms.map(|it| it + MOVE_GRACE_MS),
            request.map(|it| it.sent_ms + LONG_WAIT_MS),
            (self.served_links > 1 && !self.queue.is_empty())
                .then(|| self.linked_ms + SUBSCRIBERS_MOVE_MS),
        ];
        times.into_iter().flatten().filter(|at_ms| *at_ms > now_ms).min()
    }

    fn is_move_due(&self, now_ms: u64) -> bool {
        let Some(since_ms) = self.move_ms.filter(|_| self.link != Link::Down) else { return false };
        // Both connections of a redirect must be on one node, and new ones go to the best node.
        let can_move = self.obstacle().is_none() || self.session.has_redirect();
        can_move
            && self.input == Input::Open
            && (self.request.is_none() || self.is_counting() || now_ms >= since_ms + MOVE_GRACE_MS)
    }

    /// Returns whether the request in flight counts subscribers, which may be leaving its node.
    fn is_counting(&self) -> bool {
        self.request.as_ref().is_some_and(|it| it.group.whole.counts_subscribers)
    }

    /// Ends the request in flight if its client has left, or if it would delay the proxy's exit.
    fn follow_input(&mut self, now_ms: u64) -> LinkAction {
        let Some(request) = self.request.as_ref().filter(|it| it.phase == Phase::Running) else {
            return LinkAction::Keep;
        };
        let is_waiting = request.group.whole.kind == Kind::Waiting;
        match self.input {
            Input::Ended if is_waiting || now_ms >= request.sent_ms + LONG_WAIT_MS => {
                self.link = Link::HalfClosed;
                return LinkAction::HalfClose;
            }
            Input::Stopping if is_waiting => self.input = Input::Abandoned,
            Input::Abandoned => {}
            _ => return LinkAction::Keep,
        }
        LinkAction::Close
    }

    fn run(&mut self, commit_index: Index, now_ms: u64) {
        let state = self.session.state();
        let Some(group) = self.queue.group(state, self.window) else { return };
        let is_moving = self.served_links > 1 && now_ms < self.linked_ms + SUBSCRIBERS_MOVE_MS;
        if group.whole.counts_subscribers && is_moving {
            return;
        }
        let id = group.whole.may_write.then(|| {
            self.last_id = self.last_id.next_at(commit_index);
            self.last_id
        });
        let waited_ms = now_ms - *self.first_sent_ms.get_or_insert(now_ms);
        Header::Run { commands: group.commands, id, waited_ms }.encode(&mut self.to_node);
        self.to_node.extend_from_slice(self.queue.encoded(group));
        let is_plain = matches!(group.whole.kind, Kind::Data | Kind::Waiting)
            && !state.has(SessionState::IS_OPEN | SessionState::IS_SILENT);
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
            (self.first_sent_ms, self.has_lost_read) = (None, false);
        }
    }
}

//! Fan-out: moves messages from the backlog to the mailboxes of their subscribers.
//!
//! It runs in slices of a few milliseconds, and can stop between two patterns of one message. Work
//! is measured in bytes written, with equivalents for the other steps.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use raftkv_proxy::protocol::MessagePosition;
use raftkv_storage::keyspace::glob;
use raftkv_storage::keyspace::pubsub::{ChannelKind, Message};
use tracing::warn;

use super::table::{Receivers, Table};
use crate::resp::shared::mailbox::{Frame, OutputLimit};
use crate::resp::shared::registry::Client;
use crate::services::subscriptions::Topic;

/// The work of one slice.
pub(super) const SLICE_BYTES: usize = 4 << 20;
/// A message is charged for at least this many receivers, which limits one mailbox's growth in a
/// slice to what its connection can write before the next.
pub(super) const RECEIVERS_MIN: usize = 16;
/// The memory of a message in the backlog without its bytes, and the work of looking it up.
const MESSAGE_BYTES: usize = 128;
/// The work of one step of the pattern matcher.
const STEP_BYTES: usize = 4;
/// The most pattern matching steps for the history of one subscriber.
const REPLAY_STEPS_MAX: u64 = 10_000_000;

/// Undelivered messages, and the limits on delivered ones.
#[derive(Debug)]
pub(super) struct Fanout {
    backlog: VecDeque<(MessagePosition, Message)>,
    backlog_bytes: usize,
    /// The next pattern to test, if the first message is partly delivered.
    next_pattern: Option<Bytes>,
    pub(super) limit: OutputLimit,
    /// The memory of all mailboxes, and its limit.
    usage: Arc<AtomicUsize>,
    usage_max: usize,
    /// The number of slow subscribers that were disconnected.
    pub(super) disconnections: AtomicUsize,
}

impl Fanout {
    pub(super) fn new(usage_max: usize) -> Self {
        Self {
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            next_pattern: None,
            limit: OutputLimit::PUBSUB,
            usage: Arc::default(),
            usage_max,
            disconnections: AtomicUsize::new(0),
        }
    }

    pub(super) fn backlog_len(&self) -> usize {
        self.backlog.len()
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    pub(super) fn enqueue(&mut self, position: MessagePosition, message: Message) {
        self.backlog_bytes += memory_bytes(&message);
        self.backlog.push_back((position, message));
    }

    /// Returns the position of the first message in the backlog.
    pub(super) fn next_position(&self) -> Option<MessagePosition> {
        self.backlog.front().map(|(position, _)| *position)
    }

    /// Returns whether that message has reached some of its subscribers.
    pub(super) fn is_within_message(&self) -> bool {
        self.next_pattern.is_some()
    }

    pub(super) fn send_position<'a>(
        &self,
        clients: impl Iterator<Item = &'a Client>,
        position: MessagePosition,
    ) {
        let frame = Frame::position(position, &self.usage);
        // The next message finds a mailbox that is over its limit.
        clients.for_each(|client| _ = client.deliver(&frame, self.limit));
    }

    /// Delivers the messages before the backlog to one subscriber. Returns false at a limit.
    pub(super) fn replay<'a>(
        &self,
        table: &Table,
        client: &Client,
        messages: impl Iterator<Item = &'a (MessagePosition, Message)>,
    ) -> bool {
        let (patterns, mut steps) = (table.names_of(client.id, Topic::Pattern), REPLAY_STEPS_MAX);
        let end = self.next_position();
        let mut messages = messages.take_while(|(position, _)| end.is_none_or(|it| *position < it));
        messages.all(|(position, Message { kind, channel, payload })| {
            let send = |parts: &[&[u8]]| {
                client.deliver(&Frame::new(parts, *position, 1, &self.usage), self.limit)
            };
            let receivers = table.names((*kind).into()).get(channel);
            let is_subscribed = receivers.is_some_and(|all| all.contains_key(&client.id));
            let mut patterns = patterns.iter().filter(|_| *kind == ChannelKind::Plain);
            if Message::notified_key(channel, payload).is_some_and(|it| !client.info().may_see(it))
            {
                return true;
            }
            (!is_subscribed || send(&[word_of(*kind), channel, payload]))
                && patterns.all(|pattern| match glob::matches(pattern, channel, &mut steps) {
                    true => send(&[b"pmessage", pattern, channel, payload]),
                    false => steps > 0,
                })
                && self.usage.load(Ordering::Relaxed) <= self.usage_max
        })
    }

    pub(super) fn clear(&mut self) {
        (self.backlog, self.backlog_bytes, self.next_pattern) = Default::default();
    }

    /// Delivers messages for one slice, and returns the work done.
    pub(super) fn run(&mut self, table: &Table) -> usize {
        let mut work = 0;
        while work < SLICE_BYTES {
            let Some((_, message)) = self.backlog.front() else {
                self.clear();
                break;
            };
            if self.next_pattern.is_none() {
                work += MESSAGE_BYTES + self.deliver_by_name(table, message);
            }
            if message.kind == ChannelKind::Plain {
                self.next_pattern = self.deliver_by_pattern(table, message, &mut work);
            }
            if self.next_pattern.is_none() {
                self.backlog_bytes -= memory_bytes(message);
                self.backlog.pop_front();
            }
        }
        work
    }

    fn deliver_by_name(
        &self,
        table: &Table,
        Message { kind, channel, payload }: &Message,
    ) -> usize {
        let Some(receivers) = table.names((*kind).into()).get(channel) else { return 0 };
        self.deliver(table, receivers, &[word_of(*kind), channel, payload])
    }

    /// Returns the first untested pattern if the slice ends.
    fn deliver_by_pattern(
        &self,
        table: &Table,
        Message { channel, payload, .. }: &Message,
        work: &mut usize,
    ) -> Option<Bytes> {
        let start = self.next_pattern.as_ref().map_or(Bound::Unbounded, Bound::Included);
        let patterns = table.names(Topic::Pattern).range::<Bytes, _>((start, Bound::Unbounded));
        let steps_max = glob::STEPS_MAX + 2 * channel.len() as u64;
        for (pattern, receivers) in patterns {
            if *work >= SLICE_BYTES {
                return Some(pattern.clone());
            }
            let mut steps = steps_max;
            if glob::matches(pattern, channel, &mut steps) {
                *work += self.deliver(table, receivers, &[b"pmessage", pattern, channel, payload]);
            } else if steps == 0 {
                for client in receivers.values().filter(|client| client.drop_subscriber()) {
                    let client = &client.peer;
                    warn!(%client, "closing a subscriber: its pattern is too complex");
                }
            }
            *work += STEP_BYTES * (pattern.len() + (steps_max - steps) as usize);
        }
        None
    }

    /// Queues a frame of the backlog's first message for all receivers, and returns the work done.
    fn deliver(&self, table: &Table, receivers: &Receivers, parts: &[&[u8]]) -> usize {
        self.reclaim_memory(table);
        let position = self.next_position().unwrap_or_default();
        let frame = Frame::new(parts, position, receivers.len(), &self.usage);
        let message = self.backlog.front().map(|(_, message)| message);
        let key = message.and_then(|it| Message::notified_key(&it.channel, &it.payload));
        for client in receivers.values() {
            let is_visible = key.is_none_or(|key| client.info().may_see(key));
            if is_visible && !client.deliver(&frame, self.limit) {
                self.drop_slow(client, "client-output-buffer-limit pubsub");
            }
        }
        frame.body.len() * receivers.len().max(RECEIVERS_MIN)
    }

    /// Disconnects the slowest subscribers while all mailboxes together exceed their limit.
    fn reclaim_memory(&self, table: &Table) {
        let is_over = || self.usage.load(Ordering::Relaxed) > self.usage_max;
        if !is_over() {
            return;
        }
        let behind = table.clients().filter(|client| client.mailbox.end().is_some());
        let mut behind: Vec<_> = behind.collect();
        behind.sort_by_cached_key(|client| Reverse(client.mailbox.size().1));
        for client in behind.into_iter().take_while(|_| is_over()) {
            self.drop_slow(client, "unread messages of all clients (grows with --node-memory)");
        }
    }

    fn drop_slow(&self, client: &Client, limit: &str) {
        let (_, unread_bytes) = client.mailbox.size();
        if client.drop_subscriber() {
            self.disconnections.fetch_add(1, Ordering::Relaxed);
            warn!(client = %client.peer, unread_bytes, limit, "closing a slow subscriber");
        }
    }
}

fn word_of(kind: ChannelKind) -> &'static [u8] {
    if kind == ChannelKind::Shard { b"smessage" } else { b"message" }
}

pub(super) fn memory_bytes(message: &Message) -> usize {
    MESSAGE_BYTES + message.channel.len() + message.payload.len()
}

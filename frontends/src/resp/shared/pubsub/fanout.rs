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
use raftkv_storage::keyspace::glob;
use raftkv_storage::keyspace::pubsub::{ChannelKind, Message};
use raftkv_storage::log::warn;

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

/// Undelivered messages, and the limits on delivered ones.
#[derive(Debug)]
pub(super) struct Fanout {
    backlog: VecDeque<Message>,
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

    pub(super) fn enqueue(&mut self, messages: Vec<Message>) {
        self.backlog_bytes += messages.iter().map(memory_bytes).sum::<usize>();
        self.backlog.extend(messages);
    }

    pub(super) fn clear(&mut self) {
        (self.backlog, self.backlog_bytes, self.next_pattern) = Default::default();
    }

    /// Delivers messages for one slice, and returns the work done.
    pub(super) fn run(&mut self, table: &Table) -> usize {
        let mut work = 0;
        while work < SLICE_BYTES {
            let Some(message) = self.backlog.front() else {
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
        let word: &[u8] = if *kind == ChannelKind::Shard { b"smessage" } else { b"message" };
        self.deliver(table, receivers, &[word, channel, payload])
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

    /// Queues one frame for all receivers, and returns the work done.
    fn deliver(&self, table: &Table, receivers: &Receivers, parts: &[&[u8]]) -> usize {
        self.reclaim_memory(table);
        let frame = Frame::new(parts, receivers.len(), &self.usage);
        for client in receivers.values() {
            if !client.deliver(&frame, self.limit) {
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

fn memory_bytes(message: &Message) -> usize {
    MESSAGE_BYTES + message.channel.len() + message.payload.len()
}

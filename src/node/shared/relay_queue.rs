//! The queue of pub/sub messages for other shards, with one cursor for each recipient.
//!
//! It is bounded by bytes and by age, and never waits for a recipient. Sent messages are kept until
//! a bound evicts them, for a node that has joined another shard but is not in the shard map yet.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::pubsub::Message;
use raftkv_storage::types::{NodeId, Term};

const RETENTION: Duration = Duration::from_secs(10);
/// A batch is at most this large, unless it has only one message.
pub(crate) const BATCH_BYTES: usize = 1 << 20;
/// The memory of a message without its channel and payload.
const MESSAGE_BYTES: usize = 160;

/// Consecutive messages of one term.
#[derive(Debug)]
pub(crate) struct RelayBatch {
    pub(crate) term: Term,
    /// The number of the first message.
    pub(crate) sequence: u64,
    pub(crate) messages: Vec<Message>,
}

#[derive(Debug, Default)]
pub(crate) struct RelayQueue {
    messages: VecDeque<(Term, Instant, Message)>,
    /// The number of the oldest message.
    first: u64,
    bytes: usize,
    bytes_max: usize,
    /// The number of each recipient's next message. The default is the oldest.
    cursors: BTreeMap<NodeId, u64>,
}

impl RelayQueue {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn extend(&mut self, messages: Vec<(Term, Message)>, now: Instant) {
        for (term, message) in messages {
            self.bytes += size(&message);
            self.messages.push_back((term, now, message));
            while self.bytes > self.bytes_max && self.messages.len() > 1 {
                self.drop_oldest();
            }
        }
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        while self.messages.front().is_some_and(|(_, added, _)| *added + RETENTION <= now) {
            self.drop_oldest();
        }
        self.messages.shrink_to(2 * self.messages.len());
        self.cursors.retain(|_, next| *next > self.first);
    }

    /// Returns a recipient's next batch, which then counts as sent.
    pub(crate) fn take(&mut self, recipient: NodeId) -> Option<RelayBatch> {
        let sequence = self.cursors.get(&recipient).map_or(0, |next| *next).max(self.first);
        let mut rest = self.messages.range((sequence - self.first) as usize..);
        let (term, _, first) = rest.next()?;
        let (mut messages, mut bytes) = (vec![first.clone()], size(first));
        for (next_term, _, message) in rest {
            bytes += size(message);
            if next_term != term || bytes > BATCH_BYTES {
                break;
            }
            messages.push(message.clone());
        }
        self.cursors.insert(recipient, sequence + messages.len() as u64);
        Some(RelayBatch { term: *term, sequence, messages })
    }

    /// Undoes the last [`RelayQueue::take`], whose batch was certainly not delivered.
    pub(crate) fn rewind(&mut self, recipient: NodeId, sequence: u64) {
        self.cursors.insert(recipient, sequence);
    }

    fn drop_oldest(&mut self) {
        if let Some((_, _, message)) = self.messages.pop_front() {
            self.bytes -= size(&message);
            self.first += 1;
        }
    }
}

pub(crate) fn size(message: &Message) -> usize {
    MESSAGE_BYTES + message.channel.len() + message.payload.len()
}

#[cfg(test)]
mod tests {
    use raftkv_storage::keyspace::pubsub::ChannelKind;

    use super::*;

    fn add(queue: &mut RelayQueue, term: Term, count: usize, bytes: usize) {
        let (kind, payload) = (ChannelKind::Plain, vec![0; bytes].into());
        let message = Message { kind, channel: "".into(), payload };
        queue.extend(vec![(term, message); count], Instant::now());
    }

    /// Returns the first number and the length of each batch.
    fn drain(queue: &mut RelayQueue, node: &str) -> Vec<(u64, usize)> {
        let batches = std::iter::from_fn(|| queue.take(node.parse().unwrap()));
        batches.map(|batch| (batch.sequence, batch.messages.len())).collect()
    }

    #[test]
    fn batches_end_at_a_new_term_and_at_the_size_limit() {
        let queue = &mut RelayQueue::new(usize::MAX);
        add(queue, 1, 3, 1);
        add(queue, 3, 2, 1);
        add(queue, 3, 2, BATCH_BYTES);
        assert_eq!(drain(queue, "A"), [(0, 3), (3, 2), (5, 1), (6, 1)]);
        queue.expire(Instant::now());
        assert_eq!(drain(queue, "A"), []);
        queue.rewind("A".parse().unwrap(), 6);
        assert_eq!(drain(queue, "A"), [(6, 1)]);
    }

    #[test]
    fn only_a_slow_recipient_misses_messages() {
        let queue = &mut RelayQueue::new(4 * MESSAGE_BYTES);
        for round in 0..5 {
            add(queue, 1, 2, 0);
            assert_eq!(drain(queue, "A"), [(2 * round, 2)]);
        }
        assert_eq!(drain(queue, "B"), [(6, 4)]);
        add(queue, 1, 1, BATCH_BYTES);
        assert_eq!(drain(queue, "C"), [(10, 1)]);
        queue.expire(Instant::now() + RETENTION);
        assert_eq!((drain(queue, "A"), queue.bytes, queue.cursors.len()), (vec![], 0, 0));
    }
}

//! Blocked clients on a fork: serves them between the commands of a pipeline, from feature level 6.
//!
//! ```text
//! blocked    BLPOP q 0
//! pipeline   RPUSH q a · LRANGE q 0 -1 · MULTI RPUSH q b EXEC
//! entry      RPUSH q a, serve.call BLPOP q 0, RPUSH q b
//! ```
//!
//! As in Redis, a client is served directly after the command, transaction or script that gives it
//! data. Its call becomes one of the effects, so every replica repeats it at the same place.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::host::Host;
use crate::keyspace::engine::blocking::waits::{BlockedCall, WaitQueue, is_nothing};
use crate::keyspace::primitives::reply::Reply;

/// The blocked clients that a speculation may serve: the head of each wait queue.
#[derive(Debug, Default)]
pub struct Waiters {
    /// In order of arrival. `None` once a call is served.
    calls: Vec<Option<BlockedCall>>,
    queues: BTreeMap<WaitQueue, Head>,
    /// The changed keys whose queues are yet to be served.
    changed: VecDeque<Bytes>,
    served: Vec<(usize, Reply)>,
}

#[derive(Debug, Default)]
struct Head {
    /// Positions in `calls`. A call served through another queue may still be listed.
    calls: VecDeque<usize>,
    /// Whether further clients wait behind these.
    has_more: bool,
}

impl Waiters {
    /// Adds the call of the next client, at the end of these of its queues.
    pub fn push(&mut self, call: BlockedCall, queues: impl IntoIterator<Item = WaitQueue>) {
        for queue in queues {
            self.queues.entry(queue).or_default().calls.push_back(self.calls.len());
        }
        self.calls.push(Some(call));
    }

    /// Declares that a queue has clients that were not added. A pipeline then ends where it would
    /// overtake them.
    pub fn mark_incomplete(&mut self, queue: WaitQueue) {
        self.queues.entry(queue).or_default().has_more = true;
    }

    /// Takes the replies of the calls that have been served, each with its position among all.
    pub fn take_served(&mut self) -> Vec<(usize, Reply)> {
        std::mem::take(&mut self.served)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn note_change(&mut self, key: Bytes) {
        if !self.is_empty() {
            self.changed.push_back(key);
        }
    }

    /// Treats every key as changed, for a command on whole databases.
    pub(super) fn note_all(&mut self) {
        let keys = self.queues.keys().map(|queue| Bytes::copy_from_slice(&queue.lane.key));
        self.changed.extend(keys);
    }

    pub(super) fn next_changed(&mut self) -> Option<Bytes> {
        self.changed.pop_front()
    }

    /// Serves the queues of a key while it has data. Returns false if a client is left that should
    /// have been served.
    pub(super) fn serve(&mut self, key: &[u8], host: &mut Host<'_>) -> bool {
        let queues = self.queues.range_mut(WaitQueue::first(key, "")..);
        let mut is_complete = true;
        for (queue, head) in queues.take_while(|(queue, _)| queue.lane.key == key) {
            loop {
                let available = queue.available(host.writer.reader());
                while head.calls.pop_front_if(|first| self.calls[*first].is_none()).is_some() {}
                let first =
                    head.calls.front().and_then(|at| Some((*at, self.calls[*at].as_ref()?)));
                let (position, reply) = match (available, first) {
                    (Ok(0), _) => break,
                    (Ok(_), Some((position, call))) => (position, host.serve(call, key)),
                    (Err(error), Some((position, _))) => (position, Some(error)),
                    (_, None) => {
                        is_complete &= !head.has_more;
                        break;
                    }
                };
                is_complete &= reply.is_some();
                let Some(reply) = reply.filter(|reply| !is_nothing(reply)) else { break };
                self.calls[position] = None;
                self.served.push((position, reply));
            }
        }
        is_complete
    }
}

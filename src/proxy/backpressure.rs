//! Backpressure: decides when the proxy reads from a client and from its node.
//!
//! The proxy stops reading from a node whose client is behind, and from a client whose node is. A
//! client that sends a whole pipeline before it reads would deadlock, so its input is read ahead,
//! up to the memory limit of all connections.

use crate::conversation::{Conversation, Ending};

/// Commands are read ahead up to this size while the client reads its replies.
const QUEUED_BYTES_MAX: usize = 2 << 20;
/// A connection may hold this much at the memory limit, so that one client cannot stop the others.
const OWN_BYTES: usize = 64 << 10;
/// A client is closed if it can make no progress at the memory limit for this long.
const STALL_MS: u64 = 2_000;
/// A client is closed if it reads none of its replies for this long. At the memory limit the time
/// is shorter, so that such a client goes before one that waits for its memory.
const WRITE_TIMEOUT_MS: u64 = 60_000;
const UNREAD_MS: u64 = STALL_MS / 2;
const MEMORY_POLL_MS: u64 = 20;

/// The memory of all connections of a proxy.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    pub used_bytes: usize,
    pub limit_bytes: usize,
}

impl Memory {
    fn is_full(self) -> bool {
        self.used_bytes >= self.limit_bytes
    }
}

/// Whether the proxy reads a client's socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    Now,
    Later,
    /// The client has waited for memory in vain, and its conversation has ended.
    OutOfMemory,
}

/// The flow control of one client.
#[derive(Debug, Default)]
pub struct Backpressure {
    /// Since when the client has read nothing, and since when it has waited for memory.
    blocked_ms: Option<u64>,
    starved_ms: Option<u64>,
    memory_bytes: usize,
}

impl Backpressure {
    /// Decides about the client's input, of which an incomplete command holds `partial_bytes`.
    pub fn read_client(
        &mut self,
        conversation: &mut Conversation,
        partial_bytes: usize,
        memory: Memory,
        now_ms: u64,
    ) -> Reading {
        let (queued, is_blocked) = (conversation.queued_bytes(), self.blocked_ms.is_some());
        let starved_ms = self.starved_ms.take();
        if !conversation.takes_input() || queued >= QUEUED_BYTES_MAX && !is_blocked {
            return Reading::Later;
        } else if queued + partial_bytes <= OWN_BYTES || !memory.is_full() {
            return Reading::Now;
        }
        // The time counts only if the client's own memory cannot shrink unless more is read.
        let since_ms = starved_ms.filter(|_| queued == 0 || is_blocked).unwrap_or(now_ms);
        if now_ms - since_ms < STALL_MS {
            self.starved_ms = Some(since_ms);
            return Reading::Later;
        }
        conversation.end(Ending::Broken("the proxy has reached --max-memory"));
        if is_blocked {
            conversation.drop_output();
        }
        Reading::OutOfMemory
    }

    /// If the node's output may be read now, returns the limit for [`Conversation::receive`].
    #[must_use]
    pub fn read_node(&self, conversation: &Conversation, memory: Memory) -> Option<usize> {
        let held_bytes_max = if memory.is_full() { 0 } else { memory.limit_bytes / 8 };
        let must_wait =
            conversation.is_congested() || memory.is_full() && self.blocked_ms.is_some();
        (!must_wait).then_some(held_bytes_max.max(OWN_BYTES))
    }

    /// Takes note of a write to the client: whether its socket is full, and whether it has taken
    /// any bytes. Returns whether that may have changed the decisions to read.
    pub fn note_write(
        &mut self,
        conversation: &mut Conversation,
        (is_full, has_advanced): (bool, bool),
        memory: Memory,
        now_ms: u64,
    ) -> bool {
        let before_ms = self.blocked_ms.take();
        if !is_full {
            return before_ms.is_some();
        }
        let since_ms = before_ms.filter(|_| !has_advanced).unwrap_or(now_ms);
        let is_needed = self.memory_bytes > OWN_BYTES && memory.is_full();
        let reason = match now_ms - since_ms {
            WRITE_TIMEOUT_MS.. => "it reads no replies",
            UNREAD_MS.. if is_needed => "it reads no replies, and the proxy is at --max-memory",
            _ => {
                self.blocked_ms = Some(since_ms);
                return before_ms.is_none();
            }
        };
        conversation.end(Ending::Broken(reason));
        conversation.drop_output();
        conversation.abandon();
        true
    }

    /// Counts the connection's memory, and returns its wrapping difference from the last count.
    pub fn count_memory(
        &mut self,
        conversation: &mut Conversation,
        partial_bytes: usize,
        memory: Memory,
    ) -> usize {
        // Above half of the limit, a connection gives up the memory that it can do without.
        if self.memory_bytes > OWN_BYTES && memory.used_bytes > memory.limit_bytes / 2 {
            conversation.limit_session(OWN_BYTES / 4);
        }
        // The output's buffer keeps its size until the client has read all of it.
        let kept = if conversation.to_client.is_empty() { 0 } else { self.memory_bytes };
        let bytes = kept.max(partial_bytes + conversation.memory_bytes());
        bytes.wrapping_sub(std::mem::replace(&mut self.memory_bytes, bytes))
    }

    /// Returns the last count of the connection's memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns when the decisions must be made again without a further event.
    #[must_use]
    pub fn wake_at_ms(&self, now_ms: u64) -> Option<u64> {
        let blocked = || self.blocked_ms.map(|_| (now_ms + 1).next_multiple_of(UNREAD_MS / 4));
        self.starved_ms.map(|_| now_ms + MEMORY_POLL_MS).or_else(blocked)
    }
}

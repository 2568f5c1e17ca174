//! Links: numbered frames between a follower and the leader.
//!
//! A link delivers a prefix of its frames, in order. A gap in the numbers ends it, so a lost or
//! reordered frame is handled like a broken stream. Pings reveal the loss of the last frame.

use super::message::Frame;

/// One end of a link.
#[derive(Debug)]
pub(super) struct Link {
    id: u64,
    sent: u64,
    received: u64,
}

impl Link {
    pub(super) fn new(id: u64) -> Self {
        Self { id, sent: 0, received: 0 }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Numbers the next outgoing message.
    pub(super) fn frame<M>(&mut self, message: M) -> Frame<M> {
        self.sent += 1;
        Frame { link: self.id, sequence: self.sent - 1, message }
    }

    /// Counts an incoming frame. Returns false if it is out of order.
    pub(super) fn receive(&mut self, sequence: u64) -> bool {
        self.received += 1;
        sequence == self.received - 1
    }
}

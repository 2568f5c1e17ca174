//! The queue of pub/sub messages and MONITOR lines for one connection, and its size limit.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf, Bytes, BytesMut};
use raftkv_proxy::protocol::{MessagePosition, NOTICE_MARKER, Notice};
use tokio::time::{Duration, Instant};

use crate::resp::codec::encode::{self, Protocol};

/// The memory of a frame without its bytes, and of each reference to it in a growing queue.
const FRAME_COST_BYTES: usize = 96;
const REFERENCE_COST_BYTES: usize = 16;
/// The capacity that an empty queue keeps.
const IDLE_FRAMES_MAX: usize = 256;

/// One class of `client-output-buffer-limit`. A size of zero means no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutputLimit {
    pub(crate) hard_bytes: u64,
    pub(crate) soft_bytes: u64,
    pub(crate) soft_seconds: u64,
}

impl OutputLimit {
    /// The default for subscribers, as in Redis.
    pub(crate) const PUBSUB: Self =
        Self { hard_bytes: 32 << 20, soft_bytes: 8 << 20, soft_seconds: 60 };
}

/// A message, encoded once for all its receivers.
#[derive(Debug)]
pub(crate) struct Frame {
    /// All but the first byte, which is the only one that differs between RESP2 and RESP3.
    pub(crate) body: Bytes,
    /// The first byte, unless it is a pub/sub message.
    marker: Option<u8>,
    /// The position of a pub/sub message.
    pub(crate) position: Option<MessagePosition>,
    cost_bytes: usize,
    usage: Arc<AtomicUsize>,
}

impl Frame {
    /// Encodes a list of strings. Its memory is added to `usage` until it is dropped.
    pub(crate) fn new(
        parts: &[&[u8]],
        position: MessagePosition,
        receivers: usize,
        usage: &Arc<AtomicUsize>,
    ) -> Arc<Self> {
        let mut encoded = BytesMut::with_capacity(parts.iter().map(|part| part.len() + 18).sum());
        encode::length(b'*', parts.len(), &mut encoded);
        parts.iter().for_each(|part| encode::bulk(part, &mut encoded));
        let bytes = encoded.capacity() + receivers * REFERENCE_COST_BYTES;
        Self::counted(encoded.freeze().slice(1..), (None, Some(position)), bytes, usage)
    }

    /// Makes a simple string of a line that ends with CRLF.
    pub(crate) fn status(line: Vec<u8>, receivers: usize, usage: &Arc<AtomicUsize>) -> Arc<Self> {
        let bytes = line.len() + receivers * REFERENCE_COST_BYTES;
        Self::counted(line.into_boxed_slice().into(), (Some(b'+'), None), bytes, usage)
    }

    /// Makes a [`Notice::Position`] for the subscribers of proxies.
    pub(crate) fn position(position: MessagePosition, usage: &Arc<AtomicUsize>) -> Arc<Self> {
        let mut encoded = BytesMut::new();
        Notice::Position(position).encode(&mut encoded);
        let bytes = encoded.capacity();
        Self::counted(encoded.freeze().slice(1..), (Some(NOTICE_MARKER), None), bytes, usage)
    }

    fn counted(
        body: Bytes,
        (marker, position): (Option<u8>, Option<MessagePosition>),
        bytes: usize,
        usage: &Arc<AtomicUsize>,
    ) -> Arc<Self> {
        let cost_bytes = FRAME_COST_BYTES + bytes;
        usage.fetch_add(cost_bytes, Ordering::Relaxed);
        Arc::new(Self { body, marker, position, cost_bytes, usage: Arc::clone(usage) })
    }

    /// Returns the strings that [`Frame::new`] has encoded, without a copy.
    pub(crate) fn parts(&self) -> Vec<Bytes> {
        let mut rest = self.body.clone();
        let count = take_length(&mut rest);
        let take_string = |_| {
            rest.advance(1);
            let length = take_length(&mut rest);
            rest.split_to(length + 2).slice(..length)
        };
        (0..count).map(take_string).collect()
    }

    /// Returns the first byte.
    pub(crate) fn marker(&self, protocol: Protocol) -> u8 {
        self.marker.unwrap_or(protocol.push_marker())
    }
}

/// Removes a decimal number and its line end.
fn take_length(encoded: &mut Bytes) -> usize {
    let digits = encoded.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let line = encoded.split_to(digits + 2);
    line[..digits].iter().fold(0, |length, digit| length * 10 + usize::from(digit - b'0'))
}

impl Drop for Frame {
    fn drop(&mut self) {
        self.usage.fetch_sub(self.cost_bytes, Ordering::Relaxed);
    }
}

/// The messages that a connection has not written yet. Positions count all messages ever queued.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// Lets connections without messages skip the lock. It is sequentially consistent with the
    /// client's wake-up flag, which a sender skips if that is set.
    has_messages: AtomicBool,
    queue: Mutex<FrameQueue>,
}

#[derive(Debug, Default)]
struct FrameQueue {
    frames: VecDeque<Arc<Frame>>,
    /// The position of the first frame.
    start: u64,
    bytes: u64,
    over_soft_limit_since: Option<Instant>,
}

impl Mailbox {
    /// Queues a message. Returns false if the connection has now reached the limit.
    pub(crate) fn push(&self, frame: &Arc<Frame>, limit: OutputLimit) -> bool {
        let mut queue = self.lock();
        let was_below_soft_limit = queue.bytes < limit.soft_bytes;
        if queue.frames.is_empty() {
            self.has_messages.store(true, Ordering::SeqCst);
        }
        queue.frames.push_back(Arc::clone(frame));
        queue.bytes += frame.body.len() as u64;
        if was_below_soft_limit {
            queue.over_soft_limit_since = None;
        }
        let bytes = queue.bytes;
        let reaches = |limit_bytes| limit_bytes != 0 && bytes >= limit_bytes;
        let is_overdue = reaches(limit.soft_bytes)
            && queue.over_soft_limit_since.get_or_insert_with(Instant::now).elapsed()
                > Duration::from_secs(limit.soft_seconds.max(1));
        !reaches(limit.hard_bytes) && !is_overdue
    }

    /// Returns the position after the last message, if any are queued.
    #[inline]
    pub(crate) fn end(&self) -> Option<u64> {
        self.has_messages.load(Ordering::SeqCst).then(|| {
            let queue = self.lock();
            queue.start + queue.frames.len() as u64
        })
    }

    /// Removes messages before `end` for as long as `write` accepts them. Returns the one that it
    /// has refused, with its position.
    pub(crate) fn take(
        &self,
        end: u64,
        mut write: impl FnMut(&Frame) -> bool,
    ) -> Option<(u64, Arc<Frame>)> {
        let mut queue = self.lock();
        while queue.start < end
            && let Some(frame) = queue.frames.pop_front_if(|frame| write(frame))
        {
            queue.start += 1;
            queue.bytes -= frame.body.len() as u64;
        }
        if queue.frames.is_empty() {
            queue.frames.shrink_to(IDLE_FRAMES_MAX);
            self.has_messages.store(false, Ordering::Release);
        }
        let refused = queue.frames.front().filter(|_| queue.start < end)?;
        Some((queue.start, Arc::clone(refused)))
    }

    /// Drops all messages.
    pub(crate) fn clear(&self) {
        if let Some(end) = self.end() {
            self.take(end, |_| true);
        }
    }

    /// Returns the number of queued messages and their bytes.
    pub(crate) fn size(&self) -> (usize, u64) {
        let queue = self.lock();
        (queue.frames.len(), queue.bytes)
    }

    fn lock(&self) -> MutexGuard<'_, FrameQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

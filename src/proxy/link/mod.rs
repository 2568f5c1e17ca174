//! One end of a link: a connection between a proxy and a node, which carries a *stream* for each
//! client. One read or write of its socket serves many clients.
//!
//! ```text
//! frame = stream u32 | kind u8 | length u24 | payload          integers are little-endian
//! ```
//!
//! # Invariants
//!
//! - An end sends no more bytes on a stream than the other end has given it *credit* for. So both
//!   ends can always read the link, and a stream that is not read holds up no other.
//! - A stream gives credit only for bytes that its reader has taken, which bounds its memory.
//! - A large write waits while the link has much unsent output, and a small one only when it has
//!   far more. Waiting streams take turns.

mod streams;

use core::net::SocketAddr;
use std::collections::VecDeque;
use std::task::{Poll, Waker};

use bytes::{Buf, BufMut, BytesMut};

use crate::protocol::Malformed;
use crate::queue::shrink;
use streams::Streams;

/// The interval of [`Link::tick`], and the number of ticks without input after which a link fails.
pub const TICK_MS: u64 = 500;
const SILENT_TICKS_MAX: u32 = 8;
/// The time for which TCP waits for an acknowledgement before it ends a link.
pub const TCP_TIMEOUT_MS: u64 = TICK_MS * SILENT_TICKS_MAX as u64;
/// The number of ticks without input after which a link fails despite [`Link::tolerate_pauses`].
const PAUSED_TICKS_MAX: u32 = 60;

const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The credit with which a stream begins, in each direction.
const WINDOW_BYTES_MIN: usize = 32 << 10;
/// A stream with large writes gets up to this much credit, and up to its share of the second limit.
const WINDOW_BYTES_MAX: usize = 1 << 20;
const LINK_WINDOW_BYTES: usize = 8 << 20;
/// A write of more than `SMALL_BYTES` waits while the link has this much unsent output.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
const SMALL_BYTES: usize = 1 << 10;
/// Every write waits while the link has this much unsent output.
const SMALL_OUTPUT_BYTES_MAX: usize = 1 << 20;
/// A node reads no further frames while it has this much unsent output. A proxy always reads.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The number of a stream. The proxy chooses it.
pub type StreamId = u32;

/// Opens a stream. The payload is the address of the client, as text.
const OPEN: u8 = 0;
const DATA: u8 = 1;
/// Its length is the further credit, and it has no payload.
const CREDIT: u8 = 2;
/// The sender will write nothing more, but still reads.
const END: u8 = 3;
/// The sender has forgotten the stream. It ignores later frames of that stream.
const CLOSE: u8 = 4;
/// It belongs to no stream. A node answers the first that has a payload with an equal one.
const HEARTBEAT: u8 = 5;

/// The two ends of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Proxy,
    Node,
}

/// The other end has closed the stream, or the link has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

#[derive(Debug)]
struct Stream {
    /// The bytes that have arrived, and that the reader has not taken.
    input: BytesMut,
    /// The bytes that this end may still send, and those that the other end may.
    own_credit: usize,
    given_credit: usize,
    /// The limit on `given_credit` and `input` together.
    window: usize,
    /// Whether a large frame has arrived since credit was last given.
    is_bulk: bool,
    has_input_ended: bool,
    is_closed: bool,
    /// Whether it is in [`Link::waiting`].
    is_waiting: bool,
    /// Whether it has waited, and may now write one frame whatever the others have written since.
    has_turn: bool,
    /// The one task that reads and writes the stream, while it waits.
    task: Option<Waker>,
}

impl Stream {
    fn new(window: usize) -> Self {
        Self {
            input: BytesMut::new(),
            own_credit: window,
            given_credit: window,
            window,
            is_bulk: false,
            has_input_ended: false,
            is_closed: false,
            is_waiting: false,
            has_turn: false,
            task: None,
        }
    }

    fn wait<T>(&mut self, task: &Waker) -> Poll<T> {
        self.task.get_or_insert_with(|| task.clone()).clone_from(task);
        Poll::Pending
    }

    fn wake(&mut self) {
        self.task.take().into_iter().for_each(Waker::wake);
    }
}

#[derive(Debug)]
pub struct Link {
    /// The bytes that the caller must send. It removes those that it has.
    pub output: BytesMut,
    /// The streams that the proxy has opened, with their clients. A node must serve or close each.
    pub opened: Vec<(StreamId, SocketAddr)>,
    side: Side,
    window_min: usize,
    streams: Streams<Stream>,
    last_id: StreamId,
    /// The start of an incomplete frame, other than the payload of a DATA frame.
    partial: BytesMut,
    /// The stream of an incomplete DATA frame, and the bytes that are missing. The stream gets the
    /// payload as it arrives, so a slow or breaking socket does not withhold complete commands.
    arriving: (StreamId, usize),
    /// The streams whose writes wait for the output to shrink, oldest first.
    waiting: VecDeque<StreamId>,
    silent_ticks: u32,
    silent_ticks_max: u32,
    is_proven: bool,
    has_failed: bool,
}

/// The socket's side.
impl Link {
    /// A proxy's end begins with a large heartbeat; see [`Link::is_proven`].
    #[must_use]
    pub fn new(side: Side) -> Self {
        Self::with_window(side, WINDOW_BYTES_MIN)
    }

    /// Creates an end whose streams begin with another credit, which the other end must share.
    #[must_use]
    pub fn with_window(side: Side, window_min: usize) -> Self {
        let mut output = BytesMut::new();
        if side == Side::Proxy {
            put_frame(&mut output, 0, HEARTBEAT, &[0; PAYLOAD_BYTES_MAX]);
        }
        Self {
            output,
            opened: Vec::new(),
            side,
            window_min,
            streams: Streams::new(),
            last_id: 0,
            partial: BytesMut::new(),
            arriving: (0, 0),
            waiting: VecDeque::new(),
            silent_ticks: 0,
            silent_ticks_max: SILENT_TICKS_MAX,
            is_proven: false,
            has_failed: false,
        }
    }

    /// Returns whether large packets have reached the node and come back. A path with a wrong MTU
    /// passes only small ones.
    #[must_use]
    pub fn is_proven(&self) -> bool {
        self.is_proven
    }

    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    #[must_use]
    pub fn has_streams(&self) -> bool {
        self.streams.len() > 0
    }

    /// Returns whether the caller should read the socket. Frames can cause output without credit.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.side == Side::Proxy || self.output.len() < BACKLOG_BYTES_MAX
    }

    /// Takes bytes from the socket.
    ///
    /// # Errors
    ///
    /// If the other end has broken the protocol. The caller must then call [`Link::fail`].
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        self.silent_ticks = 0;
        let mut partial = std::mem::take(&mut self.partial);
        if !partial.is_empty() {
            partial.extend_from_slice(bytes);
        }
        let mut rest = if partial.is_empty() { bytes } else { &partial[..] };
        rest = self.deliver(rest);
        while let Some((&[a, b, c, d, kind, low, middle, high], after)) = rest.split_first_chunk() {
            let length = u32::from_le_bytes([low, middle, high, 0]) as usize;
            if kind != CREDIT && length > PAYLOAD_BYTES_MAX {
                return Err(Malformed);
            }
            let payload_bytes = if matches!(kind, CREDIT | DATA) { 0 } else { length };
            let Some((payload, after)) = after.split_at_checked(payload_bytes) else { break };
            self.handle_frame(StreamId::from_le_bytes([a, b, c, d]), kind, length, payload)?;
            rest = self.deliver(after);
        }
        self.partial = rest.into();
        Ok(())
    }

    /// Gives the start of `bytes` to the stream whose payload is arriving, and returns the rest.
    fn deliver<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (id, missing) = &mut self.arriving;
        let (payload, rest) = bytes.split_at(bytes.len().min(*missing));
        *missing -= payload.len();
        if !payload.is_empty()
            && let Some(stream) = self.streams.get_mut(id)
        {
            stream.given_credit -= payload.len();
            stream.input.extend_from_slice(payload);
            stream.wake();
        }
        rest
    }

    fn handle_frame(
        &mut self,
        id: StreamId,
        kind: u8,
        length: usize,
        payload: &[u8],
    ) -> Result<(), Malformed> {
        match (kind, self.streams.get_mut(&id)) {
            (HEARTBEAT, _) if length == 0 || self.is_proven => {}
            (HEARTBEAT, _) => {
                self.is_proven = true;
                if self.side == Side::Node {
                    put_frame(&mut self.output, 0, HEARTBEAT, payload);
                }
            }
            (OPEN, None) if self.side == Side::Node => {
                let client = str::from_utf8(payload).ok().and_then(|text| text.parse().ok());
                self.opened.push((id, client.ok_or(Malformed)?));
                self.streams.insert(id, Stream::new(self.window_min));
            }
            (CREDIT | END | CLOSE, None) => {}
            (DATA, None) => self.arriving = (id, length),
            (DATA, Some(stream)) => {
                if length > stream.given_credit {
                    return Err(Malformed);
                }
                stream.is_bulk |= length > PAYLOAD_BYTES_MAX / 2;
                self.arriving = (id, length);
            }
            (CREDIT, Some(stream)) => {
                stream.own_credit = stream.own_credit.saturating_add(length);
                stream.wake();
            }
            (END | CLOSE, Some(stream)) => {
                stream.has_input_ended = true;
                stream.is_closed |= kind == CLOSE;
                stream.wake();
            }
            _ => return Err(Malformed),
        }
        Ok(())
    }

    /// Wakes as many waiting writers as the output has room for. Returns whether it has woken any.
    /// Call it after each write to the socket, and again after those writers have run.
    pub fn wake_writers(&mut self) -> bool {
        let frames = OUTPUT_BYTES_MAX.saturating_sub(self.output.len()).div_ceil(PAYLOAD_BYTES_MAX);
        let count = frames.min(self.waiting.len());
        for id in self.waiting.drain(..count) {
            if let Some(stream) = self.streams.get_mut(&id) {
                (stream.is_waiting, stream.has_turn) = (false, true);
                stream.wake();
            }
        }
        count > 0
    }

    /// Lets the other end be silent for much longer. The caller must have set [`TCP_TIMEOUT_MS`] on
    /// the socket, which then detects a lost path, but not a process that is only paused.
    pub fn tolerate_pauses(&mut self) {
        self.silent_ticks_max = PAUSED_TICKS_MAX;
    }

    /// Returns whether the link lasts only because of [`Link::tolerate_pauses`].
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.silent_ticks > SILENT_TICKS_MAX
    }

    /// Sends a heartbeat, and returns false if the other end has been silent for too long. Time is
    /// counted in ticks, so a pause of this process is not taken for silence.
    pub fn tick(&mut self) -> bool {
        if self.output.is_empty() {
            shrink(&mut self.output);
            put_frame(&mut self.output, 0, HEARTBEAT, &[]);
        }
        self.silent_ticks += 1;
        self.silent_ticks <= self.silent_ticks_max
    }

    /// Closes all streams, because the socket is closed. Their readers get what has arrived.
    pub fn fail(&mut self) {
        (self.has_failed, self.output) = (true, BytesMut::new());
        for stream in self.streams.values_mut() {
            (stream.has_input_ended, stream.is_closed) = (true, true);
            stream.wake();
        }
    }
}

/// The streams' side. An ID must not be used after [`Link::close`].
impl Link {
    /// Opens a stream for a client. It can be written at once.
    ///
    /// # Errors
    ///
    /// If the link has failed.
    pub fn open(&mut self, client: SocketAddr) -> Result<StreamId, Closed> {
        if self.has_failed {
            return Err(Closed);
        }
        // A number is used again only after four billion streams.
        self.last_id = self.last_id.wrapping_add(1);
        while self.streams.get_mut(&self.last_id).is_some() {
            self.last_id = self.last_id.wrapping_add(1);
        }
        self.streams.insert(self.last_id, Stream::new(self.window_min));
        put_frame(&mut self.output, self.last_id, OPEN, client.to_string().as_bytes());
        Ok(self.last_id)
    }

    /// Moves input to `buffer`, or nothing at the end of the stream. `task` is woken when a pending
    /// read or write can continue.
    pub fn read(&mut self, id: StreamId, buffer: &mut impl BufMut, task: &Waker) -> Poll<()> {
        let share = LINK_WINDOW_BYTES / self.streams.len().max(1);
        let stream = self.streams.get_mut(&id).expect("the stream is open");
        if stream.input.is_empty() {
            return if stream.has_input_ended { Poll::Ready(()) } else { stream.wait(task) };
        }
        let length = stream.input.len().min(buffer.remaining_mut());
        buffer.put_slice(&stream.input[..length]);
        stream.input.advance(length);
        shrink(&mut stream.input);
        let outstanding = stream.given_credit + stream.input.len();
        if outstanding <= stream.window / 2 && !stream.has_input_ended {
            let growth = if std::mem::take(&mut stream.is_bulk) { 4 } else { 1 };
            let wanted = (growth * stream.window).min(share);
            stream.window = wanted.clamp(self.window_min, WINDOW_BYTES_MAX);
            let credit = stream.window.saturating_sub(outstanding);
            stream.given_credit += credit;
            put_head(&mut self.output, id, CREDIT, credit);
        }
        Poll::Ready(())
    }

    /// Sends the start of `bytes`, and returns its length.
    ///
    /// # Errors
    ///
    /// If the other end will not read it.
    pub fn write(
        &mut self,
        id: StreamId,
        bytes: &[u8],
        task: &Waker,
    ) -> Poll<Result<usize, Closed>> {
        let stream = self.streams.get_mut(&id).expect("the stream is open");
        let is_small = bytes.len() <= SMALL_BYTES;
        let output_max = if is_small { SMALL_OUTPUT_BYTES_MAX } else { OUTPUT_BYTES_MAX };
        if stream.is_closed {
            return Poll::Ready(Err(Closed));
        } else if stream.own_credit == 0 {
            return stream.wait(task);
        } else if !std::mem::take(&mut stream.has_turn) && self.output.len() >= output_max {
            if !std::mem::replace(&mut stream.is_waiting, true) {
                self.waiting.push_back(id);
            }
            return stream.wait(task);
        }
        let length = bytes.len().min(stream.own_credit).min(PAYLOAD_BYTES_MAX);
        stream.own_credit -= length;
        put_frame(&mut self.output, id, DATA, &bytes[..length]);
        Poll::Ready(Ok(length))
    }

    /// Tells the other end that this one will write nothing more on a stream.
    pub fn end(&mut self, id: StreamId) {
        if self.streams.get_mut(&id).is_some_and(|stream| !stream.is_closed) {
            put_frame(&mut self.output, id, END, &[]);
        }
    }

    /// Forgets a stream. The other end still gets the bytes that have been written.
    pub fn close(&mut self, id: StreamId) {
        if self.streams.remove(&id).is_some_and(|stream| !stream.is_closed) {
            put_frame(&mut self.output, id, CLOSE, &[]);
        }
    }
}

fn put_head(output: &mut BytesMut, id: StreamId, kind: u8, length: usize) {
    let head = u64::from(id) | u64::from(kind) << 32 | (length as u64) << 40;
    output.extend_from_slice(&head.to_le_bytes());
}

fn put_frame(output: &mut BytesMut, id: StreamId, kind: u8, payload: &[u8]) {
    put_head(output, id, kind, payload.len());
    output.extend_from_slice(payload);
}

#[cfg(test)]
mod tests;

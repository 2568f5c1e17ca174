//! Buffered socket I/O with flow control: the client buffer limit, write timeouts and fairness.
//!
//! A client may send its whole pipeline before it reads. To avoid a deadlock, input is read into a
//! backlog while the socket accepts no replies. Commands keep running as long as the unsent replies
//! are smaller than that backlog. So a pipeline holds at most about twice the smaller of its
//! requests and its replies: little for a bulk load, little for a bulk read. With an empty backlog,
//! a flush leaves nothing unsent.
//!
//! At the client buffer limit reading stops, which only slows down a client that also reads. One
//! that reads nothing for [`STALL_TIME`] is deadlocked, and is closed.
//!
//! Large replies count against the node's working memory until they are sent. A client that stops
//! reading them is closed if that memory is needed.

use std::future::{pending, poll_fn, ready};
use std::io;
use std::pin::pin;
use std::task::{self, Poll};

use bytes::Bytes;
use raftkv_proxy::protocol::Notice;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::memory::{Pressure, Reservation};
use raftkv_support::task::{BoxFuture, boxed, out_of_line};
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, sleep, sleep_until, timeout};
use tracing::warn;

use super::input::{Input, READ_BYTES_MAX, Reader};
use super::output::{Output, Writer};
use crate::resp::codec::encode::{Protocol, Step};
use crate::resp::codec::scanner::Scanner;
use crate::resp::dispatch::context::ClientContext;
use crate::resp::dispatch::deferred::MUST_CLOSE;
use crate::resp::dispatch::sink::{Sink, YIELD_BYTES};
use crate::resp::shared::buffer_usage::BufferShare;
use crate::resp::shared::linger::Allowance;
use crate::resp::shared::mailbox::Frame;
use crate::resp::shared::rediscovery;

/// How long a connection may make no progress at the client buffer limit before it is closed.
const STALL_TIME: Duration = Duration::from_secs(2);
/// How long a client may read none of a large reply while other requests wait for working memory,
/// and while the node is about to run out of memory.
const WAITERS_STALL_TIME: Duration = Duration::from_secs(3);
const CRITICAL_STALL_TIME: Duration = Duration::from_millis(500);
/// Closing a client with less output than this, and no reservation, would free too little.
const RECLAIMABLE_BYTES_MIN: usize = 1 << 20;
/// The most input that a client can leave in its own and this node's socket buffers when it closes.
const UNREAD_BYTES_MAX: usize = 16 << 20;
/// After writing fewer bytes of messages than this, a subscriber may wait this long for more.
const COALESCED_BYTES_MAX: u64 = 32 << 10;
const COALESCING_TIME: Duration = Duration::from_millis(3);

/// Both directions of a client's stream, and the memory that they hold.
pub(super) struct Socket<'a> {
    context: ClientContext<'a>,
    input: Input,
    output: Output,
    /// This connection's part of the server-wide buffer usage.
    share: BufferShare<'a>,
    /// Memory of the requests that are executing or blocked.
    in_flight_bytes: usize,
    /// Memory of the session's queued commands and watched keys.
    transaction_bytes: usize,
    /// The working memory of the replies that are being sent.
    reservation: Option<Reservation>,
    /// Whether input is being dropped because the client buffer limit was exceeded.
    has_overflowed: bool,
    /// Whether reading ahead has reached the end of the stream.
    is_at_eof: bool,
    /// Whether the connection closes in place of a reply; see [`Sink::hang_up`].
    has_hung_up: bool,
    /// Whether a file has been sent. A proxy would take a later notice for a part of it.
    has_sent_file: bool,
    work_bytes: usize,
}

impl<'a> Socket<'a> {
    pub(super) fn new(context: ClientContext<'a>, reader: Reader, writer: Writer) -> Self {
        Self {
            context,
            input: Input::new(reader, &context.shared.options),
            output: Output::new(writer, context.shared.options.max_output_bytes),
            share: BufferShare::of(&context.shared.buffer_usage),
            in_flight_bytes: 0,
            transaction_bytes: 0,
            reservation: None,
            has_overflowed: false,
            is_at_eof: false,
            has_hung_up: false,
            has_sent_file: false,
            work_bytes: 0,
        }
    }

    /// Returns the stream. Its input must have been consumed, and its output flushed.
    pub(super) fn into_halves(self) -> (Reader, Writer) {
        (self.input.into_reader(), self.output.into_writer())
    }

    /// Sends the remaining replies and ends the stream. With `linger`, it then discards input for a
    /// while, so that a client that is still sending can read its error.
    pub(super) async fn close(&mut self, linger: Option<&Allowance>) -> io::Result<()> {
        // Other clients need not wait for this memory.
        self.input.clear_buffer();
        self.transaction_bytes = 0;
        self.update_usage();
        self.flush_all().await?;
        self.input.clear_backlog();
        self.update_usage();
        timeout(self.context.shared.options.write_timeout, self.output.shutdown()).await??;
        let ClientContext { shared, client } = self.context;
        if let Some(allowance) = linger {
            tokio::select! {
                _ = timeout(allowance.time(), self.input.discard(allowance)) => return Ok(()),
                () = client.asked_to_stop() => {}
            }
        }
        // A client that loses the last replies to a reset would repeat their commands.
        if client.is_stopping() && !self.is_at_eof {
            let allowance = &shared.linger.stopping;
            let _ = timeout(allowance.time(), self.input.discard(allowance)).await;
        }
        Ok(())
    }
}

/// Reading.
impl Socket<'_> {
    /// Waits for more input, and sends push messages meanwhile. Returns false at the end of the
    /// stream or when the server stops.
    pub(super) async fn fill(&mut self, protocol: Protocol) -> io::Result<bool> {
        let ClientContext { shared, client } = self.context;
        let mut is_paced = false;
        let read = loop {
            if self.input.backlog_bytes() > 0 || self.has_overflowed {
                let moved = out_of_line(|| self.input.refill_from_backlog(&shared.options)).await;
                self.maybe_yield(moved).await;
                return Ok(true);
            }
            if self.is_at_eof || client.is_stopping() {
                return Ok(false);
            }
            // One of many subscribers waits once in the pacer, and flushes in the next iteration.
            // Input is still read during that wait, and during the coalescing time after a flush.
            let mut delay = None;
            is_paced = !is_paced && self.may_delay_messages();
            if is_paced {
                delay = Some(out_of_line(|| shared.runtimes.pace()));
            } else if client.has_pushes() {
                delay = out_of_line(|| self.flush_pushes(protocol)).await?;
                // The flush may have read ahead.
                if self.input.backlog_bytes() > 0 || self.has_overflowed {
                    continue;
                }
            }
            if !self.input.is_prepared() {
                out_of_line(|| self.input.prepare_read(&shared.options)).await;
            }
            let read = poll_fn(|context| match (self.input.poll_read(context), &mut delay) {
                (Poll::Ready(read), _) => Poll::Ready(Some(read)),
                (_, Some(delay)) => delay.as_mut().poll(context).map(|()| None),
                (_, None) => pin!(client.notified()).poll(context).map(|()| None),
            });
            if let Some(read) = read.await {
                break read?;
            }
        };
        // Pushes from before these requests precede their replies.
        if client.has_pushes() {
            out_of_line(|| self.send_pushes(protocol)).await?;
        }
        self.context.count_input(read);
        self.work_bytes += read;
        if self.work_bytes >= YIELD_BYTES {
            out_of_line(|| self.maybe_yield(0)).await;
        }
        shared.stats.input_peak.record(self.input.capacity());
        // Another thread may have killed the client before it sent these requests.
        Ok(read > 0 && !client.is_killed())
    }

    /// Returns whether this is one of many subscribers, and has only a few messages to write. One
    /// with more must keep up with fan-out, or its mailbox would fill.
    #[inline]
    fn may_delay_messages(&self) -> bool {
        let ClientContext { shared, client } = self.context;
        client.mailbox.end().is_some()
            && client.mailbox.size().1 < COALESCED_BYTES_MAX
            && shared.broker.coalesces_writes()
    }

    /// Writes the queued push messages. Returns a timer if the next ones should be coalesced.
    async fn flush_pushes(
        &mut self,
        protocol: Protocol,
    ) -> io::Result<Option<BoxFuture<'static, ()>>> {
        let coalesces = self.may_delay_messages();
        self.send_pushes(protocol).await?;
        self.flush().await?;
        self.output.shrink();
        Ok(coalesces.then(|| boxed(sleep(COALESCING_TIME))))
    }

    /// Reads what has arrived while requests are in flight. Returns whether there was anything. An
    /// error counts as the end of the stream.
    #[inline]
    pub(super) fn poll_more(&mut self, context: &mut task::Context<'_>) -> bool {
        let mut has_read = false;
        while !(self.is_at_eof || self.has_overflowed || self.context.client.is_stopping())
            && let Poll::Ready(read) = self.input.poll_more(context)
        {
            let read = read.unwrap_or(0);
            self.context.count_input(read);
            self.is_at_eof = read == 0;
            has_read |= read > 0;
        }
        has_read
    }

    /// Returns whether [`Socket::poll_more`] has stopped reading, so that it cannot find the end of
    /// the stream.
    #[inline]
    pub(super) fn has_stopped_reading(&self) -> bool {
        self.input.is_full() || self.context.client.is_stopping()
    }

    pub(super) fn input(&mut self) -> (&[u8], &mut Scanner) {
        self.input.parts()
    }

    /// Returns whether [`Socket::fill`] may have read only the start of a pipeline.
    pub(super) fn may_have_more(&self) -> bool {
        self.input.has_grown() && self.input.backlog_bytes() == 0 && !self.has_overflowed
    }

    /// Reads the input that has arrived while the read size is still growing, so that a pipeline
    /// does not take a sync for each size.
    pub(super) async fn fill_more(&mut self) {
        while self.may_have_more() {
            self.input.prepare_read(&self.context.shared.options).await;
            let read = self.input.read_available().await;
            self.context.count_input(read);
            self.maybe_yield(read).await;
        }
    }

    /// Returns whether input has been read ahead.
    pub(super) fn has_backlog(&self) -> bool {
        self.input.backlog_bytes() > 0
    }

    /// Reads ahead once, unless there is a backlog. Without `wait`, it takes only input that has
    /// arrived. An error counts as the end of the stream.
    pub(super) async fn probe_input(&mut self, wait: Option<Duration>) {
        if self.has_backlog() || self.is_at_eof {
            return;
        }
        tokio::select! {
            biased;
            _ = tokio::task::coop::unconstrained(self.watch_input(false)) => {}
            () = ready(()), if wait.is_none() => {}
            () = sleep(wait.unwrap_or_default()) => {}
        }
    }

    pub(super) fn scanner(&mut self) -> &mut Scanner {
        self.input.scanner()
    }

    /// Takes the input buffer, so that requests can borrow from it while the socket is in use. It
    /// still counts against the client buffer limit.
    pub(super) fn take_input(&mut self) -> Vec<u8> {
        let buffer = self.input.take_buffer();
        self.in_flight_bytes = buffer.capacity();
        buffer
    }

    pub(super) fn return_input(&mut self, buffer: Vec<u8>) {
        self.input.return_buffer(buffer);
        self.in_flight_bytes = 0;
    }

    /// Removes the requests that have been answered from the input buffer.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.input.consume(bytes);
    }

    /// Frees memory that only a large reply needed. The output buffer must be flushed.
    pub(super) fn shrink(&mut self) {
        self.output.shrink();
        self.update_usage();
    }

    /// Returns whether the backlog may grow. An eighth of the limit is left for requests in
    /// progress, so that one long pipeline does not get other clients closed.
    fn may_read_ahead(&self) -> bool {
        let limit = self.context.shared.options.max_held_bytes;
        let has_capacity = self.context.shared.buffer_usage.bytes() < limit - limit / 8;
        !self.is_at_eof && (has_capacity || self.input.backlog_bytes() < READ_BYTES_MAX)
    }

    /// Accounts for a read into the backlog, and returns its length.
    async fn note_read_ahead(&mut self, read: usize) -> io::Result<usize> {
        self.is_at_eof = read == 0;
        self.context.count_input(read);
        if self.has_overflowed {
            self.input.clear_backlog();
            let allowance = &self.context.shared.linger.oversized;
            allowance.spend(read);
            if allowance.is_spent() {
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
        }
        self.update_usage();
        self.maybe_yield(read).await;
        Ok(read)
    }
}

impl Sink for Socket<'_> {
    #[inline]
    fn put(&mut self, reply: Reply, protocol: Protocol) {
        self.output.start_reply(reply, protocol);
    }

    fn put_encoded(&mut self, replies: &[u8]) {
        self.output.append(replies);
    }

    fn put_notice(&mut self, notice: &Notice) {
        self.output.put_notice(notice);
    }

    fn is_full(&self) -> bool {
        self.output.is_full()
    }

    #[inline]
    fn hangs_up_on(&self, reply: &Reply) -> bool {
        rediscovery::hangs_up(self.context.client, reply, None)
    }

    fn hang_up(&mut self) {
        self.output.discard_open_transaction();
        self.has_hung_up = true;
        self.context.client.ask_to_stop();
    }

    async fn make_room(&mut self) -> io::Result<()> {
        if self.has_hung_up {
            return Err(MUST_CLOSE.into());
        }
        while self.output.is_full() {
            self.flush().await?;
            let Some((step, protocol)) = self.output.take_unfinished() else { break };
            if let Step::Large(value) = step {
                self.context.count_output(value.len());
                self.output.share_writes_with(self.context.shared.clients.len());
                self.output.queue_large(value);
                self.write_unsent(false).await?;
            }
            self.output.resume_reply(protocol);
        }
        Ok(())
    }

    fn begin_array(&mut self, length: usize) {
        self.output.begin_array(length);
    }

    fn hold_replies(&mut self, reservation: Option<Reservation>) {
        self.reservation = reservation;
    }

    async fn release_replies(&mut self) {
        self.reservation = None;
    }

    fn work_bytes(&mut self) -> &mut usize {
        &mut self.work_bytes
    }

    fn try_reserve(&mut self, bytes: usize) -> bool {
        self.in_flight_bytes += bytes;
        let fits = !self.grew_past_limit();
        if !fits {
            self.release(bytes);
        }
        fits
    }

    fn release(&mut self, bytes: usize) {
        self.in_flight_bytes -= bytes;
        self.update_usage();
    }

    fn set_transaction_bytes(&mut self, bytes: usize) {
        self.transaction_bytes = bytes;
    }

    async fn send_file(
        &mut self,
        mut chunks: mpsc::Receiver<Bytes>,
        mark: Option<&[u8]>,
    ) -> io::Result<()> {
        let size = match mark {
            Some(mark) => [b"EOF:", mark].concat().into(),
            None => chunks.recv().await.ok_or(io::ErrorKind::ConnectionAborted)?,
        };
        if self.context.client.is_proxied() {
            self.output.put_notice(&Notice::Raw);
        }
        (self.output.is_within_reply, self.has_sent_file) = (true, true);
        self.output.append(&[b"$", &size[..], b"\r\n"].concat());
        while let Some(chunk) = chunks.recv().await {
            if chunk.is_empty() {
                self.output.is_within_reply = false;
                return self.send_encoded(mark.unwrap_or_default()).await;
            }
            self.flush().await?;
            self.context.count_output(chunk.len());
            self.output.queue_large(chunk);
            self.write_unsent(true).await?;
            tokio::task::yield_now().await;
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }

    async fn send_pushes(&mut self, protocol: Protocol) -> io::Result<bool> {
        let Some(end) = self.context.client.mailbox.end() else {
            return Ok(self.send_invalidations(protocol));
        };
        self.send_messages(end, protocol).await?;
        Ok(true)
    }

    #[inline]
    fn send_invalidations(&mut self, protocol: Protocol) -> bool {
        let client = self.context.client;
        if !client.pushes.is_any() {
            return false;
        }
        let encoded = client.pushes.take(protocol);
        if client.push_protocol().is_some() {
            self.output.append(&encoded);
        }
        true
    }

    /// Messages leave the mailbox only as the socket accepts them, so that a slow reader reaches
    /// its limit.
    async fn send_messages(&mut self, end: u64, protocol: Protocol) -> io::Result<()> {
        // The invalidations of earlier writes were queued before these messages.
        self.send_invalidations(protocol);
        let ClientContext { shared, client } = self.context;
        let quantum_bytes = self.output.raise_quantum(shared.broker.write_quantum_bytes());
        let append = |output: &mut Output, frame: &Frame| {
            let fits = output.buffered_bytes() + frame.body.len() < quantum_bytes;
            if fits {
                output.begin_frame(frame, protocol, client.is_proxied());
                output.append(&frame.body);
            }
            fits
        };
        while let Some((position, frame)) =
            client.mailbox.take(end, |frame| append(&mut self.output, frame))
        {
            // The message that does not fit is written without a copy.
            self.output.is_within_reply = true;
            self.output.begin_frame(&frame, protocol, client.is_proxied());
            self.flush().await?;
            self.context.count_output(frame.body.len());
            self.output.queue_large(frame.body.clone());
            self.output.is_within_reply = false;
            self.write_unsent(false).await?;
            client.mailbox.take(position + 1, |_| true);
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        if self.context.client.is_killed() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if self.output.buffered_bytes() > 0 {
            self.context.count_output(self.output.buffered_bytes());
            self.output.write_or_queue().await;
        }
        if self.output.unsent_bytes() > 0 {
            out_of_line(|| self.write_unsent(false)).await?;
        }
        Ok(())
    }

    async fn flush_all(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.write_unsent(true).await
    }

    async fn watch_input(&mut self, may_overflow: bool) -> io::Result<()> {
        if self.may_read_ahead() {
            let read = self.input.read_ahead().await.inspect_err(|_| self.is_at_eof = true)?;
            self.note_read_ahead(read).await?;
        } else if may_overflow && !self.is_at_eof {
            sleep(STALL_TIME).await;
            self.check_overflow();
        } else {
            pending::<()>().await;
        }
        Ok(())
    }

    async fn wait_for_eof(&mut self) {
        while !self.is_at_eof {
            if self.input.backlog_bytes() >= UNREAD_BYTES_MAX {
                pending::<()>().await;
            }
            // An error counts as the end of the stream.
            self.is_at_eof |= self.watch_input(false).await.is_err();
        }
    }

    fn is_at_eof(&self) -> bool {
        self.is_at_eof
    }

    fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }
}

/// Writing.
impl Socket<'_> {
    /// Returns whether the output may end within a reply or a message.
    pub(super) fn is_within_reply(&self) -> bool {
        self.output.is_within_reply
    }

    /// Tells a proxy to close its client's connection, unless this node has hung up for a fault.
    pub(super) fn say_close(&mut self) {
        let is_silent = self.has_hung_up || self.has_sent_file || self.is_within_reply();
        if self.context.client.is_proxied() && !is_silent {
            self.output.put_notice(&Notice::Close);
        }
    }

    /// As [`Socket::say_close`], with one write that does not wait.
    pub(super) fn try_say_close(&mut self, context: &mut task::Context<'_>) {
        self.say_close();
        if self.output.fits_one_write() {
            self.output.write_once(context);
        }
    }

    /// Flushes replies that take a single write. If it returns false, [`Sink::flush`] must follow.
    #[inline]
    pub(super) fn try_flush(&mut self, context: &mut task::Context<'_>) -> bool {
        if self.context.client.is_killed() || !self.output.fits_one_write() {
            return false;
        }
        self.context.count_output(self.output.buffered_bytes());
        self.output.write_once(context);
        self.output.unsent_bytes() == 0
    }

    /// Writes queued replies, and reads ahead while the socket accepts none.
    async fn write_unsent(&mut self, must_finish: bool) -> io::Result<()> {
        let timeout = self.context.shared.options.write_timeout;
        let mut deadline = None;
        let mut received = 0;
        let mut stalled_since = None;
        while self.output.unsent_bytes() > 0 {
            let may_return =
                !must_finish && self.output.unsent_bytes() <= self.input.backlog_bytes();
            let may_read = self.may_read_ahead();
            let holds_memory = self.output.unsent_bytes() >= RECLAIMABLE_BYTES_MIN
                || self.reservation.as_ref().is_some_and(|it| !it.is_empty());
            tokio::select! {
                biased;
                written = self.output.write_queued() => {
                    written?;
                    self.update_usage();
                    (deadline, stalled_since) = (None, None);
                    if self.output.unsent_bytes() > 0 {
                        tokio::task::yield_now().await;
                    }
                }
                () = ready(()), if may_return => break,
                read = self.input.read_ahead(), if may_read => {
                    received += self.note_read_ahead(read?).await?;
                    // An upload in progress restarts the timeout; a trickle of bytes does not.
                    if received >= READ_BYTES_MAX && !self.has_overflowed {
                        (received, deadline, stalled_since) = (0, None, None);
                    }
                }
                () = async { sleep(STALL_TIME).await }, if !may_read && !self.is_at_eof => {
                    self.check_overflow();
                }
                () = memory_needed(self.context, self.reservation.as_ref(), &mut stalled_since),
                    if holds_memory =>
                {
                    let client = &self.context.client.peer;
                    warn!(%client, "closing a client: it reads no replies, and their memory is needed");
                    return Err(io::ErrorKind::TimedOut.into());
                }
                () = async {
                    sleep_until(*deadline.get_or_insert_with(|| Instant::now() + timeout)).await;
                } => {
                    let client = &self.context.client.peer;
                    warn!(%client, ?timeout, "closing a client that reads no replies");
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        }
        Ok(())
    }
}

/// Completes once a client has been stalled for longer than the node can spare its memory.
async fn memory_needed(
    ClientContext { shared, .. }: ClientContext<'_>,
    reservation: Option<&Reservation>,
    stalled_since: &mut Option<Instant>,
) {
    let Some(budget) = &shared.backend.services.working_memory else { return pending().await };
    let since = *stalled_since.get_or_insert_with(Instant::now);
    sleep_until(since + CRITICAL_STALL_TIME).await;
    loop {
        match budget.pressure(reservation) {
            Pressure::Critical => return,
            Pressure::Waiters if since.elapsed() >= WAITERS_STALL_TIME => return,
            _ => sleep(CRITICAL_STALL_TIME).await,
        }
    }
}

/// The client buffer limit.
impl Socket<'_> {
    /// Returns whether this connection's usage has grown while the total is over the limit.
    pub(super) fn grew_past_limit(&mut self) -> bool {
        let shared = self.context.shared;
        self.update_usage() && shared.buffer_usage.bytes() > shared.options.max_held_bytes
    }

    /// Publishes this connection's usage, and returns whether it has grown.
    fn update_usage(&mut self) -> bool {
        let buffers = self.input.held_bytes() + self.output.held_bytes();
        let held = buffers + self.in_flight_bytes + self.transaction_bytes;
        self.share.set(held)
    }

    /// Gives up after [`STALL_TIME`] at the limit, unless other clients have released memory.
    fn check_overflow(&mut self) {
        if !self.may_read_ahead() {
            self.overflow();
        }
    }

    /// Drops the backlog and all later input. Commands that have run still get their replies.
    #[cold]
    pub(super) fn overflow(&mut self) {
        let ClientContext { shared, client } = self.context;
        if !std::mem::replace(&mut self.has_overflowed, true) {
            warn!(
                client = %client.peer,
                limit_bytes = shared.options.max_held_bytes,
                held_by_all_bytes = shared.buffer_usage.bytes(),
                pipeline_bytes = self.input.backlog_bytes() + self.output.unsent_bytes(),
                "closing a client: the client buffer limit is reached; send smaller pipelines or \
                 requests, or raise --node-memory"
            );
        }
        self.input.clear_backlog();
        self.update_usage();
    }
}

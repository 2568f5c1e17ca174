//! Reply sink: the dispatcher's interface to a client. A socket encodes the replies; a collector
//! passes them on as values.

use std::future::{pending, ready};
use std::io;

use bytes::Bytes;
use raftkv_proxy::protocol::Notice;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::memory::Reservation;
use tokio::sync::mpsc;

use crate::large;
use crate::resp::codec::encode::Protocol;

/// The fixed work of one request, expressed in bytes for [`Sink::maybe_yield`].
pub(crate) const REQUEST_COST_BYTES: usize = 256;
/// A task yields after processing this many bytes. Otherwise a client that sends faster than it is
/// served would monopolise the event loop.
pub(crate) const YIELD_BYTES: usize = 16 * 1024;

/// The receiver of one client's replies, in request order.
///
/// The methods with a default concern only a lasting RESP connection. Other callers must refuse the
/// commands that [need one](raftkv_storage::keyspace::command::Spec::needs_connection).
pub(crate) trait Sink: Send {
    /// Appends a reply to the output. The sink must not be full.
    fn put(&mut self, reply: Reply, protocol: Protocol);

    /// Appends replies that are already encoded. The sink must not be full.
    fn put_encoded(&mut self, replies: &[u8]);

    /// Appends a notice for a proxy.
    fn put_notice(&mut self, _notice: &Notice) {}

    /// Returns whether [`Sink::make_room`] must precede any further output.
    fn is_full(&self) -> bool {
        false
    }

    /// Passes on output until the sink is not full.
    fn make_room(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Appends a reply, and calls [`Sink::make_room`]. With `is_silent`, drops the reply instead,
    /// on a worker thread if it is large.
    fn send(
        &mut self,
        reply: Reply,
        protocol: Protocol,
        is_silent: bool,
    ) -> impl Future<Output = io::Result<()>> + Send {
        if self.hangs_up_on(&reply) {
            self.hang_up()
        } else if is_silent {
            large::discard(reply)
        } else {
            self.put(reply, protocol)
        }
        self.make_room()
    }

    /// Returns whether the connection closes in place of this reply.
    fn hangs_up_on(&self, _reply: &Reply) -> bool {
        false
    }

    /// Ends the output after the replies so far. [`Sink::make_room`] then fails.
    fn hang_up(&mut self) {}

    /// Starts an array whose elements are the next `length` replies.
    fn begin_array(&mut self, length: usize);

    /// Keeps the working memory of the next replies until [`Sink::release_replies`].
    fn hold_replies(&mut self, reservation: Option<Reservation>);

    /// Releases the working memory of the replies that were passed to [`Sink::send`].
    fn release_replies(&mut self) -> impl Future<Output = ()> + Send;

    /// Counts a blocked command against the client buffer limit. Returns false if it does not fit.
    fn try_reserve(&mut self, bytes: usize) -> bool;

    /// Undoes a successful [`Sink::try_reserve`].
    fn release(&mut self, bytes: usize);

    /// Passes on the complete replies, if [`Sink::send`] does not already bound their memory.
    fn pass_on(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Returns the work since the task last yielded, in bytes.
    fn work_bytes(&mut self) -> &mut usize;

    /// Records work, and yields to other tasks after every [`YIELD_BYTES`].
    fn maybe_yield(&mut self, bytes: usize) -> impl Future<Output = ()> + Send {
        let work_bytes = self.work_bytes();
        *work_bytes += bytes;
        async move {
            if *work_bytes >= YIELD_BYTES {
                *work_bytes = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Sets the size of the open transaction, which counts against the client buffer limit.
    fn set_transaction_bytes(&mut self, _bytes: usize) {}

    /// As [`Sink::send`], for replies that are already encoded.
    fn send_encoded(&mut self, replies: &[u8]) -> impl Future<Output = io::Result<()>> + Send {
        self.put_encoded(replies);
        self.make_room()
    }

    /// Sends a file as Redis' replication does: between two marks, or after its length, which is
    /// then the first chunk. An empty chunk ends it. Without one the client sees a failed transfer.
    fn send_file(
        &mut self,
        _chunks: mpsc::Receiver<Bytes>,
        _mark: Option<&[u8]>,
    ) -> impl Future<Output = io::Result<()>> + Send {
        ready(Err(io::ErrorKind::Unsupported.into()))
    }

    /// Sends the queued invalidations and pub/sub messages, and returns whether there were any. The
    /// pipeline must be empty.
    fn send_pushes(&mut self, _: Protocol) -> impl Future<Output = io::Result<bool>> + Send {
        ready(Ok(false))
    }

    /// Sends the queued invalidations, and returns whether there were any. Call it between the
    /// store's answer and the reply, which may show a later write.
    fn send_invalidations(&mut self, _: Protocol) -> bool {
        false
    }

    /// Sends the pub/sub messages before a position of the mailbox.
    fn send_messages(
        &mut self,
        _end: u64,
        _: Protocol,
    ) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Writes the buffered replies, or queues them if there is a larger backlog to work on.
    fn flush(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Writes every reply so far. Needed before a long wait and before closing.
    fn flush_all(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Reads ahead once while a command waits, to notice a disconnect. With `may_overflow`, it also
    /// ends when the client has been stalled at the buffer limit for too long. Cancel safe.
    fn watch_input(&mut self, _may_overflow: bool) -> impl Future<Output = io::Result<()>> + Send {
        pending()
    }

    /// Reads ahead until the client has closed its side of the stream. Cancel safe.
    fn wait_for_eof(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }

    /// Returns whether the client has closed its side of the stream.
    fn is_at_eof(&self) -> bool {
        false
    }

    /// Returns whether input is being dropped because the client buffer limit was exceeded.
    fn has_overflowed(&self) -> bool {
        false
    }
}

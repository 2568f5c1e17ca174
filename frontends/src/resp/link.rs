//! The I/O of a [`Link`], for both of its ends. One task moves the bytes of the socket, and each
//! stream can be read and written like a socket of its own.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Buf;
use parking_lot::Mutex;
use raftkv_proxy::link::{Link, Side, StreamId, TICK_MS};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{MissedTickBehavior, interval};

const READ_BYTES: usize = 64 << 10;
/// After this many reads, the streams' tasks run before the next one.
const READS_PER_POLL: usize = 4;

/// The two directions of a socket or of a stream.
pub type Halves = (Box<dyn AsyncRead + Unpin + Send>, Box<dyn AsyncWrite + Unpin + Send>);

#[derive(Debug)]
struct State {
    link: Link,
    /// The task of [`SharedLink::run`], while it waits for output.
    carrier: Option<Waker>,
}

/// A link that its socket's task and its streams share. They run on one thread.
#[derive(Clone, Debug)]
pub struct SharedLink(Arc<Mutex<State>>);

impl SharedLink {
    #[must_use]
    pub fn new(side: Side) -> Self {
        Self(Arc::new(Mutex::new(State { link: Link::new(side), carrier: None })))
    }

    /// See [`Link::tolerate_pauses`].
    pub fn tolerate_pauses(&self) {
        self.0.lock().link.tolerate_pauses();
    }

    /// See [`Link::has_failed`].
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.0.lock().link.has_failed()
    }

    /// See [`Link::is_proven`].
    #[must_use]
    pub fn is_proven(&self) -> bool {
        self.0.lock().link.is_proven()
    }

    /// Opens a stream for a client of the proxy.
    ///
    /// # Errors
    ///
    /// If the link has failed.
    pub fn open(&self, client: SocketAddr) -> io::Result<Halves> {
        let id = self.update(|link| link.open(client)).map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(self.halves(id))
    }

    fn halves(&self, id: StreamId) -> Halves {
        let stream = Arc::new(Stream { link: self.clone(), id });
        (Box::new(Half(Arc::clone(&stream))), Box::new(Half(stream)))
    }

    /// Changes the link, and wakes the socket's task if there is output. That task runs after the
    /// streams' tasks that are ready, so their output shares a write.
    fn update<T>(&self, change: impl FnOnce(&mut Link) -> T) -> T {
        let State { link, carrier } = &mut *self.0.lock();
        let result = change(link);
        if !link.output.is_empty() || !link.has_streams() {
            carrier.take().into_iter().for_each(Waker::wake);
        }
        result
    }

    /// Moves the link's bytes, and passes each stream that a proxy opens to `accept`. After `stop`,
    /// it returns once no stream is left. The link fails when this future ends or is dropped.
    /// `on_pause` is called at each tick while the link [is paused](Link::is_paused).
    ///
    /// # Errors
    ///
    /// If the socket fails, or the other end is silent or breaks the protocol.
    pub async fn run(
        &self,
        (mut reader, mut writer): Halves,
        stop: impl Future<Output = ()>,
        on_pause: impl Fn(),
        mut accept: impl FnMut(Halves, SocketAddr),
    ) -> io::Result<()> {
        let (_guard, mut stop, mut is_stopping) = (FailOnDrop(self), pin!(stop), false);
        let mut ticks = interval(Duration::from_millis(TICK_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        poll_fn(|context| {
            is_stopping = is_stopping || stop.as_mut().poll(context).is_ready();
            let opened = read(&mut self.0.lock().link, Pin::new(&mut *reader), context)?;
            opened.into_iter().for_each(|(id, client)| accept(self.halves(id), client));
            let State { link, carrier } = &mut *self.0.lock();
            while ticks.poll_tick(context).is_ready() {
                if !link.tick() {
                    return Poll::Ready(Err(ErrorKind::TimedOut.into()));
                } else if link.is_paused() {
                    on_pause();
                }
            }
            let was_full = !link.wants_input();
            let is_flushed = write(link, Pin::new(&mut *writer), context)?.is_ready();
            if link.wake_writers() || was_full && link.wants_input() {
                context.waker().wake_by_ref();
            }
            // A full socket wakes this task by itself.
            *carrier = is_flushed.then(|| context.waker().clone());
            let is_done = is_stopping && is_flushed && !link.has_streams();
            if is_done { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }
}

/// Reads the frames that have arrived, and returns the streams that they open.
fn read(
    link: &mut Link,
    mut socket: Pin<&mut (dyn AsyncRead + Unpin + Send)>,
    context: &mut Context<'_>,
) -> io::Result<Vec<(StreamId, SocketAddr)>> {
    let (mut scratch, mut reads) = ([MaybeUninit::uninit(); READ_BYTES], 0);
    while link.wants_input() {
        let mut buffer = ReadBuf::uninit(&mut scratch);
        if reads == READS_PER_POLL {
            context.waker().wake_by_ref();
            break;
        } else if socket.as_mut().poll_read(context, &mut buffer)?.is_pending() {
            break;
        } else if buffer.filled().is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        link.receive(buffer.filled()).map_err(|_| ErrorKind::InvalidData)?;
        reads += 1;
    }
    Ok(std::mem::take(&mut link.opened))
}

fn write(
    link: &mut Link,
    mut socket: Pin<&mut (dyn AsyncWrite + Unpin + Send)>,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while !link.output.is_empty() {
        match ready!(socket.as_mut().poll_write(context, &link.output))? {
            0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
            written => link.output.advance(written),
        }
    }
    socket.poll_flush(context)
}

struct FailOnDrop<'a>(&'a SharedLink);

impl Drop for FailOnDrop<'_> {
    fn drop(&mut self) {
        self.0.update(Link::fail);
    }
}

/// A stream. It closes when both of its halves are dropped.
struct Stream {
    link: SharedLink,
    id: StreamId,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.link.update(|link| link.close(self.id));
    }
}

/// One direction of a stream. The same task must use both.
struct Half(Arc<Stream>);

impl AsyncRead for Half {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Stream { link, id } = &*self.0;
        link.update(|link| link.read(*id, buffer, context.waker())).map(Ok)
    }
}

impl AsyncWrite for Half {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Stream { link, id } = &*self.0;
        let written = link.update(|link| link.write(*id, bytes, context.waker()));
        written.map_err(|_| ErrorKind::BrokenPipe.into())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.link.update(|link| link.end(self.0.id));
        Poll::Ready(Ok(()))
    }
}

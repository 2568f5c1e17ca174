//! The gRPC listener: authentication, connection limit, liveness and fairness.
//!
//! With TLS, a connection reaches the services only after it has shown a peer's certificate. Each
//! request carries that [`Identity`], against which a service checks the sender of a message.
//! Without TLS, the handshake decides the peer's [`Trust`], which each request carries as well.
//!
//! A connection must send the HTTP/2 preface soon, and is closed when it goes silent (`Socket`).
//! A busy connection yields to other tasks, and control frames are rate-limited (`Frames`).

mod frames;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::anyhow;
use raftkv_support::rate_limit::RateLimiter;
use raftkv_support::task;
use raftkv_support::tls::{Port, Stream, log_failure};
use raftkv_tls::client::READ_AHEAD_BYTES;
use raftkv_tls::node::NodeTls;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tracing::warn;

use super::handshake;
use super::identity::Identity;
use super::incoming::BulkBytes;
use super::keyring::{Keyring, Trust};
use super::login::{self, Login};
use super::socket::Socket;
use super::timeouts::Timeouts;
use frames::Frames;

/// The connection limit. A peer needs up to six, and one more until a broken one times out.
pub const CONNECTIONS_MAX: usize = 256;
/// The extra connections allowed per shard, for polls, user changes and relayed messages.
pub const CONNECTIONS_PER_SHARD: usize = 16;
/// An empty frame of an unassigned type, which HTTP/2 ignores (RFC 9113, section 5.5). It shows a
/// sender that its data is arriving while its pings are queued behind that data.
const PROGRESS_FRAME: &[u8] = &[0, 0, 0, 0xf0, 0, 0, 0, 0, 0];
/// The interval between progress frames. It is below every peer's silence timeout.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// The first bytes of every HTTP/2 connection (RFC 9113, section 3.4).
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// A connection yields after reading this much, so that it cannot monopolise the runtime thread.
const YIELD_BYTES: usize = 16 << 10;
/// The rate limit and burst for control frames on one connection. A peer sends a few pings per
/// second, a few frames per vote, and one window update per several MiB.
const FRAMES_PER_SECOND: u32 = 1000;
const FRAMES_BURST: u32 = 500;
/// The delay after `accept` fails, usually for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Serves peers until the future is dropped or the server fails.
pub async fn serve_grpc(
    listener: TcpListener,
    tls: Option<Arc<NodeTls>>,
    keyring: Option<Arc<Keyring>>,
    services: Routes,
    logins: mpsc::Sender<Login>,
    timeouts: Timeouts,
    shards: usize,
) -> anyhow::Error {
    let (sender, connections) = mpsc::channel(1);
    let accepting = accept(listener, tls, keyring, sender, logins, timeouts, shards);
    let serving = Server::builder()
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        // The sender makes one system call per frame, and the default is 16 KiB.
        .max_frame_size(256 << 10)
        // A peer pings its own streams, so these pings only keep other connections open.
        .http2_keepalive_interval(Some(timeouts.ping() * 2))
        .http2_keepalive_timeout(Some(Timeouts::PING_REPLY))
        .max_concurrent_streams(Some(32))
        .layer(InterceptorLayer::new(admit))
        .add_routes(services)
        .serve_with_incoming(ReceiverStream::new(connections));
    tokio::select! {
        () = accepting => anyhow!("the accept loop exited"),
        served = serving => match served {
            Ok(()) => anyhow!("the connection stream ended"),
            Err(error) => error.into(),
        },
    }
}

/// Runs before every call: checks that the connection is still a peer's, and attaches its identity
/// to the request.
fn admit(mut request: Request<()>) -> Result<Request<()>, tonic::Status> {
    let info = request.extensions_mut().remove::<(Identity, Trust, BulkBytes)>();
    let (identity, trust, bulk_bytes) =
        info.ok_or_else(|| tonic::Status::internal("no identity"))?;
    identity.check_peer()?;
    request.extensions_mut().insert(identity);
    request.extensions_mut().insert(trust);
    request.extensions_mut().insert(bulk_bytes);
    Ok(request)
}

async fn accept(
    listener: TcpListener,
    tls: Option<Arc<NodeTls>>,
    keyring: Option<Arc<Keyring>>,
    sender: mpsc::Sender<io::Result<Connection>>,
    logins: mpsc::Sender<Login>,
    timeouts: Timeouts,
    shards: usize,
) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX + CONNECTIONS_PER_SHARD * shards));
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let (sender, tls, logins) = (sender.clone(), tls.clone(), logins.clone());
                let keyring = keyring.clone();
                task::spawn(async move {
                    let connection =
                        check(stream, tls, keyring.as_deref(), &logins, slot, timeouts);
                    let connection = tokio::time::timeout(timeouts.stall(), connection);
                    if let Ok(Ok(Some(connection))) = connection.await {
                        let _ = sender.send(Ok(connection)).await;
                    }
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept a peer connection; retrying");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Returns the connection if it is a peer's and starts with the HTTP/2 preface.
async fn check(
    stream: TcpStream,
    tls: Option<Arc<NodeTls>>,
    keyring: Option<&Keyring>,
    logins: &mpsc::Sender<Login>,
    slot: OwnedSemaphorePermit,
    timeouts: Timeouts,
) -> io::Result<Option<Connection>> {
    stream.set_nodelay(true)?;
    let address = stream.peer_addr()?;
    let port = Port::new("gRPC", |_| String::new(), tls.as_ref().map(|tls| tls.peers.clone()));
    let Some(mut stream) = port.with_read_ahead(READ_AHEAD_BYTES).open(stream).await else {
        return Ok(None);
    };
    let log = |cause: &str| log_failure("refused a connection to the gRPC port", address, cause);
    // The handshake requires a certificate, so only plaintext has none.
    let identity = match stream.certificate().zip(tls.as_ref()) {
        Some((certificate, tls)) => Identity::from_certificate(certificate, tls)
            .inspect_err(|cause| log(cause))
            .map_err(io::Error::other)?,
        None => Identity::default(),
    };
    if let (Err(refusal), Some((certificate, _))) = (identity.check_peer(), &identity.0) {
        log(refusal.message());
        return login::receive(stream, address, Arc::clone(certificate), logins)
            .await
            .map(|()| None);
    }
    let keyring = keyring.filter(|_| identity.0.is_none());
    let Some(trust) = read_preface(&mut stream, keyring, log).await? else { return Ok(None) };
    Ok(Some(Connection {
        identity,
        trust,
        unread: PREFACE,
        stream: Socket::new(stream, timeouts.silence() + timeouts.ping()),
        timeouts,
        bulk_bytes: BulkBytes::default(),
        sent: Frames::default(),
        sent_at: Instant::now(),
        unsent: &[],
        throttled: Duration::ZERO,
        frames: Frames::default(),
        rate_limiter: RateLimiter::new(FRAMES_PER_SECOND, FRAMES_BURST),
        read_bytes: 0,
        waiting: None,
        _slot: slot,
    }))
}

/// Reads the HTTP/2 preface, after the handshake if there is one. `keyring` is `None` with TLS.
async fn read_preface(
    stream: &mut Stream,
    keyring: Option<&Keyring>,
    log_refusal: impl Fn(&str),
) -> io::Result<Option<Trust>> {
    let mut begin = [0; PREFACE.len()];
    stream.read_exact(&mut begin).await?;
    let trust = match keyring {
        Some(keyring) if begin == *handshake::GREETING => {
            let trust = handshake::accept(stream, keyring).await?;
            if trust == Trust::Stranger {
                log_refusal(handshake::NO_SHARED_SECRET);
            }
            stream.read_exact(&mut begin).await?;
            trust
        }
        Some(keyring) => keyring.trust_without_handshake(),
        None => Trust::Member,
    };
    Ok((begin == *PREFACE).then_some(trust))
}

/// A connection whose preface has been checked. Dropping it frees its slot in the connection limit.
struct Connection {
    identity: Identity,
    trust: Trust,
    /// The part of the preface that must still be replayed to the HTTP/2 server.
    unread: &'static [u8],
    stream: Socket,
    timeouts: Timeouts,
    bulk_bytes: BulkBytes,
    /// The outgoing frames, and when the last was written.
    sent: Frames,
    sent_at: Instant,
    /// The rest of a progress frame, which precedes any other output.
    unsent: &'static [u8],
    /// How long the peer has been over the rate limit without a break.
    throttled: Duration,
    frames: Frames,
    /// Limits control frames.
    rate_limiter: RateLimiter,
    /// Bytes read since the last yield.
    read_bytes: usize,
    /// The pending yield or rate-limit delay.
    waiting: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    /// Sends a progress frame if nothing else was sent recently.
    fn report_progress(&mut self, context: &mut Context<'_>, now: Instant) {
        let is_due = now >= self.sent_at + PROGRESS_INTERVAL;
        if is_due && self.unsent.is_empty() && self.sent.is_at_boundary() {
            (self.unsent, self.sent_at) = (PROGRESS_FRAME, now);
        }
        // The next write retries it, and reports any error.
        if !self.unsent.is_empty() && self.poll_unsent(context).is_ready() {
            let _ = Pin::new(&mut self.stream).poll_flush(context);
        }
    }

    fn poll_unsent(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, self.unsent))?;
            self.unsent = &self.unsent[written..];
        }
        Poll::Ready(Ok(()))
    }
}

impl Connected for Connection {
    type ConnectInfo = (Identity, Trust, BulkBytes);

    fn connect_info(&self) -> Self::ConnectInfo {
        (self.identity.clone(), self.trust, self.bulk_bytes.clone())
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let (now, later) = self.unread.split_at(self.unread.len().min(buffer.remaining()));
            buffer.put_slice(now);
            self.unread = later;
            return Poll::Ready(Ok(()));
        }
        if let Some(waiting) = &mut self.waiting {
            ready!(waiting.as_mut().poll(context));
            self.waiting = None;
        }
        if self.throttled > self.timeouts.stall() {
            return Poll::Ready(Err(io::Error::other("too many HTTP/2 control frames")));
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        let bytes = &buffer.filled()[before..];
        if bytes.is_empty() {
            return read;
        }
        self.read_bytes += bytes.len();
        let (now, bulk_before) = (Instant::now(), self.frames.bulk_bytes());
        let frames = self.frames.count(bytes);
        if self.frames.bulk_bytes() > bulk_before {
            self.bulk_bytes.0.notify_waiters();
            self.report_progress(context, now);
        }
        let wait = self.rate_limiter.record(frames, now);
        self.throttled = wait.map_or(Duration::ZERO, |wait| self.throttled + wait);
        if let Some(wait) = wait {
            self.read_bytes = 0;
            self.waiting = Some(Box::pin(tokio::time::sleep(wait)));
        } else if self.read_bytes >= YIELD_BYTES {
            self.read_bytes = 0;
            self.waiting = Some(Box::pin(tokio::task::yield_now()));
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unsent(context))?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
        let mut left = written;
        for slice in slices {
            let bytes = &slice[..left.min(slice.len())];
            self.sent.count(bytes);
            left -= bytes.len();
        }
        self.sent_at = Instant::now();
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Returns the peer's and the server's end of a connection, after the peer has sent `sent`.
    async fn connect(sent: Vec<u8>) -> io::Result<(TcpStream, Connection)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut peer = TcpStream::connect(listener.local_addr()?).await?;
        let (stream, _) = listener.accept().await?;
        let slot = Arc::new(Semaphore::new(1)).acquire_owned().await.expect("one is free");
        peer.write_all(PREFACE).await?;
        peer.write_all(&sent).await?;
        let connection = check(stream, None, None, &mpsc::channel(1).0, slot, Timeouts::default())
            .await?
            .expect("the preface is valid");
        Ok((peer, connection))
    }

    #[tokio::test(start_paused = true)]
    async fn control_frames_are_rate_limited() -> io::Result<()> {
        let ping = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        let (mut peer, mut connection) = connect(ping.repeat(3000)).await?;
        peer.shutdown().await?;
        let began = Instant::now();
        let mut all = Vec::new();
        connection.read_to_end(&mut all).await?;
        assert_eq!(all.len(), PREFACE.len() + 3000 * ping.len());
        // Only the burst, and perhaps the last read, pass without a delay.
        let took = began.elapsed();
        assert!(took >= Duration::from_millis(2000), "{took:?}");
        assert!(took <= Duration::from_millis(2600), "{took:?}");
        Ok(())
    }

    #[tokio::test]
    async fn busy_connection_yields_to_other_tasks() -> io::Result<()> {
        let (mut talker, mut connection) = connect(Vec::new()).await?;
        let talks = tokio::spawn(async move {
            // The header of a DATA frame of the maximum size.
            talker.write_all(&[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 0]).await?;
            talker.write_all(&vec![0; 16 << 20]).await
        });
        let polls = Arc::new(AtomicUsize::new(0));
        let others = Arc::clone(&polls);
        let counting = tokio::spawn(async move {
            loop {
                others.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        });
        let (mut at_once, mut most, mut seen) = (0, 0, 0);
        let mut buffer = vec![0; 4 << 10];
        while let read @ 1.. = connection.read(&mut buffer).await? {
            let now = polls.load(Ordering::Relaxed);
            at_once = if now == seen { at_once + read } else { read };
            (seen, most) = (now, most.max(at_once));
        }
        talks.await.expect("no panic")?;
        counting.abort();
        assert!(most <= YIELD_BYTES + buffer.len(), "{most} bytes at once");
        Ok(())
    }
}

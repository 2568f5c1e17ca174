//! A TCP connection with or without TLS.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use socket2::Socket;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::errors::{explained, log_failure};
use super::write_retry::WriteRetry;

/// The first byte of every TLS connection (RFC 8446, section 5.1).
pub(super) const HANDSHAKE_RECORD: u8 = 0x16;

/// The plaintext protocol of a port.
#[derive(Clone, Copy, Debug)]
pub(super) struct Protocol {
    pub(super) name: &'static str,
    pub(super) encode_error: fn(&str) -> String,
}

impl Protocol {
    /// Fails if a connection's first bytes are a TLS ClientHello. The client would otherwise wait
    /// for a handshake, while the server waits for the end of a line.
    #[cold]
    fn refuse_tls(self, socket: &TcpStream, first: &[u8]) -> io::Result<()> {
        if !matches!(first, [HANDSHAKE_RECORD, 3, 0..=4, _, _, 1, ..]) {
            return Ok(());
        }
        let cause = "TLS was sent to a plaintext port; this node has no --tls-cert-file";
        self.log_refusal(socket.peer_addr()?, cause);
        let _ = socket.try_write((self.encode_error)(cause).as_bytes());
        Err(io::Error::new(ErrorKind::ConnectionAborted, cause))
    }

    pub(super) fn log_refusal(self, address: SocketAddr, cause: &str) {
        log_failure(&format!("refused a connection to the {} port", self.name), address, cause);
    }
}

/// A connection. With TLS, a write may stay buffered until a flush. The end of the stream needs no
/// `close_notify`: many clients send none, and every protocol here delimits its own messages.
/// A read reports an alert about our certificate as [`ErrorKind::PermissionDenied`].
#[derive(Debug)]
pub struct Stream(Inner, WriteRetry);

#[derive(Debug)]
enum Inner {
    /// The protocol is set until the first bytes have been checked.
    Plain(TcpStream, Option<Protocol>),
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
}

type Writer<'a> = Pin<&'a mut (dyn AsyncWrite + Unpin)>;
type Halves = (Box<dyn AsyncRead + Unpin + Send>, Box<dyn AsyncWrite + Unpin + Send>);

impl Stream {
    /// Wraps a connection without TLS.
    #[must_use]
    pub fn plain(socket: TcpStream) -> Self {
        Self(Inner::Plain(socket, None), WriteRetry::default())
    }

    /// Wraps a connection whose handshake is complete.
    #[must_use]
    pub fn tls(stream: TlsStream<BufReader<TcpStream>>) -> Self {
        Self(Inner::Tls(Box::new(stream)), WriteRetry::default())
    }

    pub(super) fn expecting(socket: TcpStream, protocol: Protocol) -> Self {
        Self(Inner::Plain(socket, Some(protocol)), WriteRetry::default())
    }

    /// Returns the socket.
    #[must_use]
    pub fn tcp(&self) -> &TcpStream {
        match &self.0 {
            Inner::Plain(socket, _) => socket,
            Inner::Tls(stream) => stream.get_ref().0.get_ref(),
        }
    }

    /// Returns the other side's verified certificate, if it has presented one.
    #[must_use]
    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        match &self.0 {
            Inner::Plain(..) => None,
            Inner::Tls(stream) => stream.get_ref().1.peer_certificates()?.first(),
        }
    }

    /// Separates the directions. Only TLS needs a lock for that, which one task never contends.
    pub fn split(self) -> Halves {
        if let Inner::Plain(socket, unchecked) = self.0 {
            let (half, writer) = socket.into_split();
            return (
                Box::new(PlainReader { half, unchecked }),
                Box::new(PlainWriter(writer, self.1)),
            );
        }
        let (reader, writer) = tokio::io::split(self);
        (Box::new(reader), Box::new(writer))
    }

    /// Polls a write or a flush. `send` is the same operation on a plaintext socket.
    fn poll_output<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl Fn(Writer<'_>, &mut Context<'_>) -> Poll<io::Result<T>>,
        send: impl FnOnce(&Socket) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let Self(inner, retry) = self;
        let stream = match inner {
            Inner::Plain(socket, _) => {
                let polled = poll(Pin::new(socket), context);
                return retry.poll(context, polled, socket, send);
            }
            Inner::Tls(stream) => &mut **stream,
        };
        loop {
            let polled = poll(Pin::new(stream), context);
            // rustls holds the bytes that the socket has refused. Sending some makes room there.
            let TlsStream::Server(server) = stream else { return polled };
            let (socket, session) = server.get_mut();
            if polled.is_ready() || !session.wants_write() {
                return polled;
            }
            let send = |mut socket: &Socket| session.write_tls(&mut socket);
            ready!(retry.poll(context, Poll::Pending, socket.get_ref(), send))?;
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.tcp().as_fd()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        Poll::Ready(match &mut self.0 {
            Inner::Plain(socket, unchecked) => {
                ready!(Pin::new(&mut *socket).poll_read(context, buffer))?;
                let read = &buffer.filled()[before..];
                unchecked.take().map_or(Ok(()), |protocol| protocol.refuse_tls(socket, read))
            }
            Inner::Tls(stream) => match ready!(Pin::new(stream).poll_read(context, buffer)) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
                Err(error) => Err(explained(error)),
                Ok(()) => Ok(()),
            },
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_output(context, |it, context| it.poll_write(context, bytes), |it| it.send(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_output(
            context,
            |it, context| it.poll_write_vectored(context, slices),
            |it| it.send_vectored(slices),
        )
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, |it, context| it.poll_flush(context), |_| Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, |it, context| it.poll_shutdown(context), |_| Ok(()))
    }
}

/// The read half of a plaintext [`Stream`].
struct PlainReader {
    half: OwnedReadHalf,
    unchecked: Option<Protocol>,
}

impl AsyncRead for PlainReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.half).poll_read(context, buffer))?;
        let Some(protocol) = self.unchecked.take() else { return Poll::Ready(Ok(())) };
        Poll::Ready(protocol.refuse_tls(self.half.as_ref(), &buffer.filled()[before..]))
    }
}

/// The write half of a plaintext [`Stream`].
struct PlainWriter(OwnedWriteHalf, WriteRetry);

impl AsyncWrite for PlainWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self(half, retry) = &mut *self;
        let polled = Pin::new(&mut *half).poll_write(context, bytes);
        retry.poll(context, polled, half.as_ref(), |socket| socket.send(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

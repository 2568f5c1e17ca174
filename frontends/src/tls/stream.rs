//! A TCP connection with or without TLS.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::errors::{explained, log_failure};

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
pub struct Stream(Inner);

#[derive(Debug)]
enum Inner {
    /// The protocol is set until the first bytes have been checked.
    Plain(TcpStream, Option<Protocol>),
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
}

type Halves = (Box<dyn AsyncRead + Unpin + Send>, Box<dyn AsyncWrite + Unpin + Send>);

impl Stream {
    /// Wraps a connection without TLS.
    #[must_use]
    pub fn plain(socket: TcpStream) -> Self {
        Self(Inner::Plain(socket, None))
    }

    /// Wraps a connection whose handshake is complete.
    #[must_use]
    pub fn tls(stream: TlsStream<BufReader<TcpStream>>) -> Self {
        Self(Inner::Tls(Box::new(stream)))
    }

    pub(super) fn expecting(socket: TcpStream, protocol: Protocol) -> Self {
        Self(Inner::Plain(socket, Some(protocol)))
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
    pub(crate) fn split(self) -> Halves {
        if let Inner::Plain(socket, unchecked) = self.0 {
            let (half, writer) = socket.into_split();
            return (Box::new(PlainReader { half, unchecked }), Box::new(writer));
        }
        let (reader, writer) = tokio::io::split(self);
        (Box::new(reader), Box::new(writer))
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match &mut self.0 {
            Inner::Plain(socket, _) => Pin::new(socket),
            Inner::Tls(stream) => Pin::new(&mut **stream),
        }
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
        self.writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(context)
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

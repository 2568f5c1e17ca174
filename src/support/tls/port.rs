//! The start of a connection: tells TLS from plaintext, and explains a mismatch to the client.

use std::time::Duration;

use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::acceptor::Acceptor;
use super::errors::explain_io;
use super::stream::{HANDSHAKE_RECORD, Protocol, Stream};
use crate::accept::linger;

/// From the accept to the end of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Closing a socket with unread input could destroy the error, so some is discarded first.
const LINGER_BYTES: u64 = 1 << 20;

/// The smallest buffer that `BufReader` allows. Every read bypasses it.
const NO_READ_AHEAD: usize = 1;

/// How a listener opens its connections.
#[derive(Clone, Debug)]
pub struct Port {
    protocol: Protocol,
    tls: Option<Acceptor>,
    read_ahead_bytes: usize,
}

impl Port {
    /// Describes a port. `name` is for the log, and `encode_error` makes a plaintext error reply.
    #[must_use]
    pub fn new(
        name: &'static str,
        encode_error: fn(&str) -> String,
        tls: Option<Acceptor>,
    ) -> Self {
        Self { protocol: Protocol { name, encode_error }, tls, read_ahead_bytes: NO_READ_AHEAD }
    }

    /// Gives each TLS connection a read buffer. Without one, a system call reads 4 KiB at most.
    #[must_use]
    pub fn with_read_ahead(self, read_ahead_bytes: usize) -> Self {
        Self { read_ahead_bytes: read_ahead_bytes.max(NO_READ_AHEAD), ..self }
    }

    /// Returns whether the port accepts only TLS.
    #[must_use]
    pub fn requires_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.allows_plaintext())
    }

    /// Opens an accepted connection, or logs why not. Without TLS it returns at once; with TLS it
    /// may take ten seconds, so call it in the connection's own task.
    pub async fn open(&self, socket: TcpStream) -> Option<Stream> {
        let Some(tls) = &self.tls else { return Some(Stream::expecting(socket, self.protocol)) };
        let (address, deadline) = (socket.peer_addr().ok()?, Instant::now() + HANDSHAKE_TIMEOUT);
        let mut first = [0];
        match timeout_at(deadline, socket.peek(&mut first)).await {
            Ok(Ok(1..)) if first == [HANDSHAKE_RECORD] => {}
            // A connection pool opens connections long before it uses them.
            Ok(Ok(1..)) | Err(_) if tls.allows_plaintext() => return Some(Stream::plain(socket)),
            Ok(Ok(1..)) => {
                self.protocol.log_refusal(address, "plaintext was sent to a TLS port");
                let reply = (self.protocol.encode_error)("this port requires TLS, not plaintext");
                linger(socket, reply.as_bytes(), LINGER_BYTES).await;
                return None;
            }
            // A TCP health check.
            _ => return None,
        }
        let socket = BufReader::with_capacity(self.read_ahead_bytes, socket);
        match timeout_at(deadline, tls.handshake(socket)).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err((error, socket))) => {
                let cause = explain_io(&error).unwrap_or_else(|| {
                    format!("the client gave up ({error}); it may not accept our certificate")
                });
                self.protocol.log_refusal(address, &format!("the TLS handshake failed: {cause}"));
                linger(socket, &[], LINGER_BYTES).await;
            }
            Err(_) => self.protocol.log_refusal(address, "the TLS handshake timed out"),
        }
        None
    }
}

//! The accept loop and the lingering close of the RESP, HTTP and Sentinel servers.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinError, JoinSet, yield_now};
use tokio::time::{sleep, timeout};

/// The delay after an accept error that will recur, such as running out of file descriptors.
const BACK_OFF: Duration = Duration::from_millis(100);
/// How long a lingering close waits for the client to read the last reply.
pub const LINGER_TIME: Duration = Duration::from_secs(1);

/// A server's connection tasks. The server supplies the log functions, to keep its own log target.
pub struct Connections<T> {
    pub tasks: JoinSet<T>,
    pub log_accept_error: fn(&io::Error),
    pub log_end: fn(Result<T, JoinError>),
}

impl<T: 'static> Connections<T> {
    /// Passes each new connection to `start`, which spawns or refuses it, until `stop` is ready.
    pub async fn accept_until(
        &mut self,
        listener: &TcpListener,
        stop: impl Future<Output = ()>,
        mut start: impl FnMut(&mut JoinSet<T>, TcpStream, SocketAddr),
    ) {
        use ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
        tokio::pin!(stop);
        loop {
            tokio::select! {
                biased;
                () = &mut stop => return,
                Some(ended) = self.tasks.join_next() => (self.log_end)(ended),
                accepted = listener.accept() => {
                    match accepted.map_err(|error| (error.kind(), error)) {
                        Ok((stream, peer)) => start(&mut self.tasks, stream, canonical(peer)),
                        // These errors concern only one connection, which is already closed.
                        Err((ConnectionAborted | ConnectionReset | Interrupted, _)) => {}
                        Err((_, error)) => {
                            (self.log_accept_error)(&error);
                            sleep(BACK_OFF).await;
                        }
                    }
                    // A flood of new connections must not starve existing ones.
                    yield_now().await;
                }
            }
        }
    }

    /// Waits for all connections to end. Returns false if some are still open after `limit`.
    pub async fn drain(&mut self, limit: Duration) -> bool {
        let all = async { while self.tasks.join_next().await.map(self.log_end).is_some() {} };
        timeout(limit, all).await.is_ok()
    }
}

/// Returns the plain IPv4 form of an address that a listener on `::` reports as `::ffff:10.0.0.1`.
/// Clients see such addresses in `CLIENT LIST`, and name them in `CLIENT KILL`.
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Sends `last`, shuts down the write side, and discards up to `limit` bytes of input. Closing with
/// unread input sends a TCP reset, which can destroy a reply that the client has not read yet.
pub async fn linger(mut io: impl AsyncRead + AsyncWrite + Unpin, last: &[u8], limit: u64) {
    let close = async {
        io.write_all(last).await?;
        io.shutdown().await?;
        tokio::io::copy(&mut io.take(limit), &mut tokio::io::sink()).await
    };
    let _ = timeout(LINGER_TIME, close).await;
}

//! Server handshakes with a replaceable configuration, scheduled so that other tasks keep running.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::task::Poll;

use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use super::stream::Stream;

/// The handshake steps between two runs of all other ready tasks. A step may sign or verify, which
/// takes up to milliseconds on the thread that also sends heartbeats.
const STEPS_AT_ONCE: usize = 4;

/// The TLS settings of one or more listeners. Clones share them.
#[derive(Clone, Debug)]
pub struct Acceptor(Arc<AcceptorState>);

#[derive(Debug)]
struct AcceptorState {
    config: RwLock<Arc<ServerConfig>>,
    allows_plaintext: AtomicBool,
    steps: Semaphore,
}

impl Acceptor {
    /// Creates an acceptor. With `allows_plaintext`, its ports also serve clients without TLS.
    #[must_use]
    pub fn new(config: Arc<ServerConfig>, allows_plaintext: bool) -> Self {
        let (config, steps) = (RwLock::new(config), Semaphore::new(STEPS_AT_ONCE));
        Self(Arc::new(AcceptorState { config, allows_plaintext: allows_plaintext.into(), steps }))
    }

    /// Replaces the configuration for new connections.
    pub fn set_config(&self, config: Arc<ServerConfig>) {
        *self.0.config.write().unwrap_or_else(PoisonError::into_inner) = config;
    }

    /// Sets whether new connections may be without TLS.
    pub fn set_allows_plaintext(&self, allows_plaintext: bool) {
        self.0.allows_plaintext.store(allows_plaintext, Ordering::Relaxed);
    }

    /// Returns whether new connections may be without TLS.
    #[must_use]
    pub fn allows_plaintext(&self) -> bool {
        self.0.allows_plaintext.load(Ordering::Relaxed)
    }

    /// Runs a handshake, without a time limit. A failure returns the socket too.
    pub(super) async fn handshake(
        &self,
        socket: BufReader<TcpStream>,
    ) -> Result<Stream, (io::Error, TcpStream)> {
        let config = Arc::clone(&self.0.config.read().unwrap_or_else(PoisonError::into_inner));
        let mut handshake = Box::pin(TlsAcceptor::from(config).accept(socket).into_fallible());
        loop {
            let step = self.0.steps.acquire().await;
            tokio::task::yield_now().await;
            if let Poll::Ready(result) = poll_once(handshake.as_mut()).await {
                return result
                    .map(|stream| Stream::tls(stream.into()))
                    .map_err(|(error, socket)| (error, socket.into_inner()));
            }
            drop(step);
            // The poll has registered this task with the socket.
            next_wake_up().await;
        }
    }
}

async fn poll_once<F: Future>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await
}

async fn next_wake_up() {
    let mut next = Poll::Pending;
    poll_fn(|_| std::mem::replace(&mut next, Poll::Ready(()))).await;
}

//! The state that the connections, the probes and the HTTP routes of one proxy have in common.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::anyhow;
use raftkv_proxy::{Address, Memory, Nodes, Route, Slots};
use raftkv_storage::platform;
use raftkv_support::resolver;
use raftkv_support::tls::{Port, Stream};
use ring::rand::{SystemRandom, generate};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::Options;
use crate::links::Links;

/// The longest wait for a connection to a node, with its TLS handshake.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// TCP ends a connection to a node that has had no acknowledgement for this long. An idle one sends
/// two keepalives within that time. A node of release 0.1.4 sends no heartbeats.
const LINK_TIMEOUT: Duration = Duration::from_secs(4);
const LINK_KEEPALIVE_TIME: Duration = Duration::from_secs(2);
const CLIENT_KEEPALIVE_TIME: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) clients: AtomicUsize,
    pub(crate) memory_bytes: AtomicUsize,
    pub(crate) commands: AtomicU64,
    pub(crate) moves: AtomicU64,
    pub(crate) resumed: AtomicU64,
    pub(crate) broken: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) metrics: Metrics,
    pub(crate) started: Instant,
    pub(crate) links: Links,
    nodes: Mutex<Nodes>,
    slots: Mutex<Slots>,
    pub(crate) commit_index: AtomicU64,
    /// It also wakes the connections when the proxy stops.
    pub(crate) route: watch::Sender<Arc<Route>>,
    /// Counts those wake-ups, so that a connection need not poll the channel for every request.
    pub(crate) changes: AtomicU64,
    is_stopping: AtomicBool,
    /// The second in which a disconnection was last logged.
    last_warning_s: AtomicU64,
}

impl Shared {
    pub(crate) fn new(options: Options) -> anyhow::Result<Self> {
        let session = generate(&SystemRandom::new()).map_err(|_| anyhow!("no random numbers"))?;
        let nodes = Nodes::new(options.seeds.clone(), options.timeout.as_millis() as u64);
        Ok(Self {
            options,
            metrics: Metrics::default(),
            started: Instant::now(),
            links: Links::default(),
            nodes: Mutex::new(nodes),
            slots: Mutex::new(Slots::new(u64::from_le_bytes(session.expose()))),
            commit_index: AtomicU64::new(0),
            route: watch::Sender::default(),
            changes: AtomicU64::new(1),
            is_stopping: AtomicBool::new(false),
            last_warning_s: AtomicU64::new(u64::MAX),
        })
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub(crate) fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        let nodes = self.nodes();
        nodes.refusal(self.now_ms()).map(str::to_owned)
    }

    pub(crate) fn publish(&self, route: Arc<Route>) {
        self.route.send_modify(|current| {
            *current = route;
            self.changes.fetch_add(1, Ordering::Release);
        });
    }

    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let route = Arc::clone(&self.route.borrow());
        self.publish(route);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn memory(&self) -> Memory {
        let used_bytes = self.metrics.memory_bytes.load(Ordering::Relaxed);
        Memory { used_bytes, limit_bytes: self.options.max_memory_bytes }
    }

    /// Returns true at most once a second. An outage disconnects all clients at the same time.
    pub(crate) fn may_warn(&self) -> bool {
        let second = self.started.elapsed().as_secs();
        self.last_warning_s.swap(second, Ordering::Relaxed) != second
    }

    /// Prepares a client's socket, with the TLS handshake if there is one.
    pub(crate) async fn open_client(&self, socket: TcpStream) -> Option<Stream> {
        set_socket_options(&socket, CLIENT_KEEPALIVE_TIME).ok()?;
        let Some(tls) = self.options.client_tls.clone() else { return Some(Stream::plain(socket)) };
        Port::new("Redis", |reason| format!("-ERR {reason}\r\n"), Some(tls)).open(socket).await
    }

    /// Connects to a node.
    pub(crate) async fn dial(&self, address: &Address) -> io::Result<Stream> {
        let socket = resolver::connect(&address.host, address.port, DIAL_TIMEOUT).await?;
        let dial = async {
            set_socket_options(&socket, LINK_KEEPALIVE_TIME)?;
            platform::process().set_tcp_user_timeout(socket.as_fd(), LINK_TIMEOUT)?;
            let Some(config) = self.options.tls.as_ref().map(|it| Arc::clone(&it.borrow())) else {
                // A name may resolve differently now, and members advertise their own addresses.
                let peer = socket.peer_addr()?.ip().to_canonical();
                if !peer.is_loopback() && !self.options.allows_plaintext {
                    return Err(io::Error::other(format!("{peer} {}", crate::PLAINTEXT_REFUSAL)));
                }
                return Ok(Stream::plain(socket));
            };
            raftkv_tls::client::connect(config, &address.host, socket).await.map_err(|error| {
                let advice = "check that it is a Redis port with TLS, and the certificates";
                io::Error::new(error.kind(), format!("TLS handshake: {error} ({advice})"))
            })
        };
        timeout(DIAL_TIMEOUT, dial).await?
    }
}

fn set_socket_options(socket: &TcpStream, keepalive_time: Duration) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(keepalive_time)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(5);
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

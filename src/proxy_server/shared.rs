//! The state that the connections, the probes and the HTTP routes of one proxy have in common.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::anyhow;
use raftkv_proxy::protocol::ProxyReport;
use raftkv_proxy::{Address, Locator, Memory, Nodes, Route, RunningClock, Slots};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::platform;
use raftkv_support::tls::{Port, Stream};
use ring::rand::{SystemRandom, generate};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::handover::{Identity, Knowledge};
use crate::links::Links;
use crate::listeners::{Accepted, ClientSocket};
use crate::{Options, Order};

/// The longest wait for a connection to a node, with its TLS handshake.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// TCP ends a connection to a node that has had no acknowledgement for this long. An idle one sends
/// two keepalives within that time.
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
    pub(crate) refused: AtomicU64,
    pub(crate) failed_lookups: AtomicU64,
}

pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) metrics: Metrics,
    pub(crate) identity: Identity,
    host: String,
    /// When this program has started, and the time by [`Shared::now_ms`] then.
    started: (Instant, u64),
    clock: Mutex<RunningClock>,
    pub(crate) links: Links,
    nodes: Mutex<Nodes>,
    locators: Mutex<BTreeMap<Address, Locator>>,
    slots: Mutex<Slots>,
    pub(crate) commit_index: AtomicU64,
    /// It also wakes the connections when there is an order.
    pub(crate) route: watch::Sender<Arc<Route>>,
    /// Counts those wake-ups, so that a connection need not poll the channel for every request.
    pub(crate) changes: AtomicU64,
    order: OnceLock<Order>,
    /// Whether the proxy can accept no client, because of `--max-clients` or a lack of descriptors.
    pub(crate) is_full: AtomicBool,
    /// The second in which a disconnection was last logged.
    last_warning_s: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn random() -> anyhow::Result<u128> {
    let bytes = generate(&SystemRandom::new()).map_err(|_| anyhow!("no random numbers"))?;
    Ok(u128::from_le_bytes(bytes.expose()))
}

impl Shared {
    /// `knowledge` is that of the proxy before a reload.
    pub(crate) fn new(options: Options, knowledge: Option<Knowledge>) -> anyhow::Result<Self> {
        let mut nodes = Nodes::new(options.seeds.clone(), options.timeout.as_millis() as u64);
        let (now_ms, identity, slots, locators) = match knowledge {
            Some(known) => {
                nodes.resume(known.nodes);
                (known.now_ms, known.identity, known.slots, known.locators)
            }
            None => {
                let identity = Identity { id: random()? as u64, secret: random()? };
                (0, identity, Slots::new(random()? as u64), Vec::new())
            }
        };
        let is_used = |(node, _): &(Address, _)| nodes.addresses().any(|it| it == node);
        Ok(Self {
            options,
            metrics: Metrics::default(),
            identity,
            host: platform::process().host_name(),
            started: (Instant::now(), now_ms),
            clock: Mutex::default(),
            links: Links::default(),
            locators: Mutex::new(locators.into_iter().filter(is_used).collect()),
            nodes: Mutex::new(nodes),
            slots: Mutex::new(slots),
            commit_index: AtomicU64::new(0),
            route: watch::Sender::default(),
            changes: AtomicU64::new(1),
            order: OnceLock::new(),
            is_full: AtomicBool::new(false),
            last_warning_s: AtomicU64::new(u64::MAX),
        })
    }

    pub(crate) fn knowledge(&self) -> Knowledge {
        Knowledge {
            now_ms: self.now_ms(),
            identity: self.identity,
            slots: self.slots().clone(),
            nodes: self.nodes().known(),
            locators: lock(&self.locators).clone().into_iter().collect(),
        }
    }

    pub(crate) fn describe_self(&self) -> ProxyReport {
        ProxyReport {
            id: self.identity.id,
            feature_level: FeatureLevel::LATEST.0,
            clients: self.metrics.clients.load(Ordering::Relaxed) as u64,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            host: self.host.clone(),
        }
    }

    /// Returns the time of the conversations. It continues through a reload.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started.1 + self.started.0.elapsed().as_millis() as u64
    }

    pub(crate) fn instant_of(&self, at_ms: u64) -> Instant {
        self.started.0 + Duration::from_millis(at_ms.saturating_sub(self.started.1))
    }

    /// Returns the time of [`Shared::nodes`].
    pub(crate) fn running_ms(&self) -> u64 {
        lock(&self.clock).read(self.now_ms())
    }

    pub(crate) fn nodes(&self) -> MutexGuard<'_, Nodes> {
        lock(&self.nodes)
    }

    pub(crate) fn slots(&self) -> MutexGuard<'_, Slots> {
        lock(&self.slots)
    }

    pub(crate) fn note_probe(&self, node: &Address) {
        self.nodes().note_probe(node, self.running_ms());
    }

    pub(crate) fn is_in_trouble(&self, node: &Address) -> bool {
        self.nodes().is_in_trouble(node, self.running_ms())
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        self.nodes().refusal(self.running_ms()).map(str::to_owned)
    }

    pub(crate) fn locate<T>(&self, node: &Address, use_it: impl FnOnce(&mut Locator) -> T) -> T {
        use_it(lock(&self.locators).entry(node.clone()).or_default())
    }

    /// Returns the IP address at which a node answers its probes.
    pub(crate) fn location(&self, node: &Address) -> io::Result<SocketAddr> {
        let current = lock(&self.locators).get(node).and_then(Locator::current);
        current.ok_or(io::ErrorKind::NotConnected.into())
    }

    /// Drops the link and the addresses of a node that the proxy no longer uses.
    pub(crate) fn forget(&self, node: &Address) {
        self.links.close(node);
        lock(&self.locators).remove(node);
    }

    pub(crate) fn publish(&self, route: Arc<Route>) {
        self.route.send_modify(|current| {
            *current = route;
            self.changes.fetch_add(1, Ordering::Release);
        });
    }

    /// Tells all connections to end.
    pub(crate) fn give(&self, order: Order) {
        self.order.get_or_init(|| order);
        let route = Arc::clone(&self.route.borrow());
        self.publish(route);
    }

    pub(crate) fn order(&self) -> Option<Order> {
        self.order.get().copied()
    }

    pub(crate) fn memory(&self) -> Memory {
        let used_bytes = self.metrics.memory_bytes.load(Ordering::Relaxed);
        Memory { used_bytes, limit_bytes: self.options.max_memory_bytes }
    }

    /// Returns true at most once a second. An outage disconnects all clients at the same time.
    pub(crate) fn may_warn(&self) -> bool {
        let second = self.now_ms() / 1_000;
        self.last_warning_s.swap(second, Ordering::Relaxed) != second
    }

    /// Prepares a client's socket, with the TLS handshake if there is one.
    pub(crate) async fn open_client(&self, client: Accepted) -> Option<Box<dyn ClientSocket>> {
        if let Accepted::Tcp(socket, _) = &client {
            set_socket_options(socket, CLIENT_KEEPALIVE_TIME).ok()?;
        }
        match (client, self.options.client_tls.clone()) {
            (Accepted::Tcp(socket, _), tls @ Some(_)) => {
                let port = Port::new("Redis", |reason| format!("-ERR {reason}\r\n"), tls);
                Some(Box::new(port.open(socket).await?))
            }
            (client, _) => Some(client.into_plain()),
        }
    }

    /// Connects to a node at one of its IP addresses.
    pub(crate) async fn dial(&self, address: &Address, at: SocketAddr) -> io::Result<Stream> {
        let tls = self.options.tls.as_ref().map(|it| Arc::clone(&it.borrow()));
        // A name may resolve differently now, and members advertise their own addresses.
        let peer = at.ip().to_canonical();
        if tls.is_none() && !peer.is_loopback() && !self.options.allows_plaintext {
            return Err(io::Error::other(format!("{peer} {}", crate::PLAINTEXT_REFUSAL)));
        }
        let dial = async {
            let socket = TcpStream::connect(at).await?;
            set_socket_options(&socket, LINK_KEEPALIVE_TIME)?;
            platform::process().set_tcp_user_timeout(socket.as_fd(), LINK_TIMEOUT)?;
            let Some(config) = tls else { return Ok(Stream::plain(socket)) };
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

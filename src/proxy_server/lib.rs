//! The I/O of `raftkv proxy`: accepts clients, connects to nodes, and probes them.
//!
//! `raftkv_proxy` makes the decisions. This crate gives it the bytes and the time.
//!
//! | Module | Job |
//! |---|---|
//! | `connection` | One client's socket, and its current stream to a node |
//! | `links` | The link to each node, which carries those streams |
//! | `client_input` | Parses a client's commands |
//! | `probes` | Probes every node, and publishes the route |
//! | `contact` | Looks up a node's name, and finds the address at which it answers |
//! | `listeners` | The listening sockets, which may come from the service manager |
//! | `handover`, `descriptor` | The state and the sockets that a reload passes on |
//! | `http` | `/livez`, `/readyz` and `/metrics` |
//! | `shared` | The state that these have in common |

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

mod client_input;
mod connection;
mod contact;
mod descriptor;
mod handover;
mod http;
mod links;
mod listeners;
mod probes;
mod shared;

use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raftkv_support::tls::Acceptor;
use rustls::ClientConfig;
use socket2::SockRef;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use connection::Connection;
pub use handover::Handover;
use handover::SuspendedClient;
use listeners::{Accepted, Acceptors};
pub use listeners::{Endpoint, Listener, Role, Wanted, keep_in_service_manager};
pub use raftkv_proxy::Address;
use shared::Shared;

/// The delay after an accept error that will recur, such as running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Why the proxy does not use a node. It follows the node's address.
pub const PLAINTEXT_REFUSAL: &str = "is not a loopback address, and the proxy would send passwords \
    and data there in plaintext; use TLS with --tls-ca-cert-file or rediss://, or pass \
    --insecure-listen to allow this";

/// The settings of a proxy.
#[derive(Clone, Debug)]
pub struct Options {
    /// The nodes that the operator has named.
    pub seeds: Vec<Address>,
    /// The current TLS settings for the nodes, if they need TLS.
    pub tls: Option<watch::Receiver<Arc<ClientConfig>>>,
    /// Whether the proxy may use nodes beyond loopback without TLS.
    pub allows_plaintext: bool,
    /// The TLS settings for the clients, if they must use TLS.
    pub client_tls: Option<Acceptor>,
    /// How long a client waits for a node that serves it, and the proxy's exit for its requests.
    pub timeout: Duration,
    pub max_clients: usize,
    /// The limit on the commands and replies that all connections hold together.
    pub max_memory_bytes: usize,
    /// Whether nodes in redirect mode may describe themselves as a Redis Cluster.
    pub shows_cluster: bool,
    /// Whether the proxy ends if the nodes are too old or sharded when it starts.
    pub exits_on_refusal: bool,
}

impl Options {
    pub const TIMEOUT: Duration = Duration::from_secs(10);
    pub const MAX_CLIENTS: usize = 10_000;
    pub const MAX_MEMORY_BYTES: usize = 512 << 20;

    #[must_use]
    pub fn new(seeds: Vec<Address>) -> Self {
        Self {
            seeds,
            tls: None,
            allows_plaintext: false,
            client_tls: None,
            timeout: Self::TIMEOUT,
            max_clients: Self::MAX_CLIENTS,
            max_memory_bytes: Self::MAX_MEMORY_BYTES,
            shows_cluster: false,
            exits_on_refusal: true,
        }
    }
}

/// The two ways in which a proxy ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Finish the requests in flight, and close the connections.
    Stop,
    /// Keep all connections for the next program.
    Suspend,
}

/// The task of each connection. It returns the client if that is suspended.
type Connections = JoinSet<Option<SuspendedClient>>;

/// Serves clients until there is an order. After [`Order::Suspend`], returns the state with which
/// another call continues.
///
/// # Errors
///
/// If the proxy cannot work with the nodes that it finds at its first start.
pub async fn serve(
    Handover { listeners, knowledge, clients }: Handover,
    mut options: Options,
    order: impl Future<Output = Order>,
) -> anyhow::Result<Option<Handover>> {
    options.exits_on_refusal &= knowledge.is_none();
    let shared = Arc::new(Shared::new(options, knowledge)?);
    let resume = |client| Connection::resume(Arc::clone(&shared), client);
    let mut connections = Connections::from_iter(clients.into_iter().map(resume));
    let [redis, http] = [Role::Redis, Role::Http].map(|role| Acceptors::new(&listeners, role));
    let (redis, http) = (redis?, http?);
    let background = async {
        tokio::select! {
            refusal = probes::run(&shared) => refusal,
            never = http::serve(http, &shared) => match never {},
        }
    };
    tokio::pin!(background);
    let order = tokio::select! {
        refusal = &mut background => return Err(refusal),
        never = accept(redis, &shared, &mut connections) => match never {},
        order = order => order,
    };
    let listeners = (order == Order::Suspend).then_some(listeners);
    if order == Order::Stop {
        info!(clients = connections.len(), "the proxy stops after the requests in flight");
    }
    shared.give(order);
    let mut clients = Vec::new();
    let all = async {
        while let Some(ended) = connections.join_next().await {
            clients.extend(log_panic(ended));
        }
    };
    // A request may need a failover, and its client some time to read the reply.
    tokio::select! {
        _ = background => {}
        ended = timeout(2 * shared.options.timeout, all) => if ended.is_err() {
            warn!("the proxy closes the clients whose requests have not ended");
        },
    }
    Ok(listeners.map(|listeners| Handover {
        listeners,
        knowledge: Some(shared.knowledge()),
        clients,
    }))
}

async fn accept(
    mut acceptors: Acceptors,
    shared: &Arc<Shared>,
    connections: &mut Connections,
) -> std::convert::Infallible {
    loop {
        let is_full = connections.len() >= shared.options.max_clients;
        shared.is_full.store(is_full, Ordering::Relaxed);
        tokio::select! {
            biased;
            Some(ended) = connections.join_next() => drop(log_panic(ended)),
            accepted = acceptors.accept() => match accepted {
                Ok(client) if is_full => {
                    refuse(shared, client, "max number of clients reached (the proxy's --max-clients)");
                }
                Ok(client) => match shared.refusal() {
                    Some(reason) => refuse(shared, client, &reason),
                    // Libraries retry after a closed connection, but many give up after an error.
                    None if shared.nodes().is_down(shared.running_ms()) => {
                        shared.metrics.refused.fetch_add(1, Ordering::Relaxed);
                    }
                    None => _ = connections.spawn(Connection::serve(Arc::clone(shared), client)),
                },
                Err(error) => {
                    warn!(%error, "the proxy cannot accept a client");
                    shared.is_full.store(true, Ordering::Relaxed);
                    sleep(ACCEPT_BACKOFF).await;
                }
            },
        }
    }
}

fn log_panic(ended: Result<Option<SuspendedClient>, JoinError>) -> Option<SuspendedClient> {
    ended.inspect_err(|error| error!(%error, "a client's connection has panicked")).ok()?
}

fn refuse(shared: &Shared, client: Accepted, reason: &str) {
    shared.metrics.refused.fetch_add(1, Ordering::Relaxed);
    // The send buffer of a new socket accepts one line without blocking.
    let _ =
        SockRef::from(&client.into_plain().as_fd()).send(format!("-ERR {reason}\r\n").as_bytes());
}

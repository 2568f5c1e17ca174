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
//! | `http` | `/livez`, `/readyz` and `/metrics` |
//! | `shared` | The state that these have in common |

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

mod client_input;
mod connection;
mod http;
mod links;
mod probes;
mod shared;

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use raftkv_support::tls::Acceptor;
use rustls::ClientConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use connection::Connection;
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

/// Serves clients until `stop` is ready, and then finishes their requests in flight.
///
/// # Errors
///
/// If the proxy cannot work with the nodes that it finds at its start.
pub async fn serve(
    listener: TcpListener,
    http: Option<TcpListener>,
    options: Options,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let shared = Arc::new(Shared::new(options)?);
    let mut connections = JoinSet::new();
    let background = async {
        tokio::select! {
            refusal = probes::run(&shared) => refusal,
            never = http::serve(http, &shared) => match never {},
        }
    };
    tokio::pin!(background);
    tokio::select! {
        refusal = &mut background => return Err(refusal),
        () = accept(&listener, &shared, &mut connections) => {}
        () = stop => {}
    }
    drop(listener);
    info!(clients = connections.len(), "the proxy stops after the requests in flight");
    shared.stop();
    // A request may need a failover, and its client some time to read the reply.
    let all = async { while connections.join_next().await.is_some() {} };
    tokio::select! {
        _ = background => {}
        ended = timeout(2 * shared.options.timeout, all) => if ended.is_err() {
            warn!("the proxy closes the clients whose requests have not ended");
        },
    }
    Ok(())
}

async fn accept(listener: &TcpListener, shared: &Arc<Shared>, connections: &mut JoinSet<()>) {
    loop {
        tokio::select! {
            biased;
            Some(ended) = connections.join_next() => if let Err(error) = ended {
                error!(%error, "a client's connection has panicked");
            },
            accepted = listener.accept() => match accepted {
                Ok((socket, _)) if connections.len() >= shared.options.max_clients => {
                    refuse(socket, "max number of clients reached (the proxy's --max-clients)");
                }
                Ok((socket, peer)) => match shared.refusal() {
                    Some(reason) => refuse(socket, &reason),
                    None => {
                        connections.spawn(Connection::serve(Arc::clone(shared), socket, peer));
                    }
                },
                Err(error) => {
                    warn!(%error, "the proxy cannot accept a client");
                    sleep(ACCEPT_BACKOFF).await;
                }
            },
        }
    }
}

fn refuse(socket: TcpStream, reason: &str) {
    // The send buffer of a new socket accepts one line without blocking.
    let _ = socket.into_std().and_then(|mut it| it.write(format!("-ERR {reason}\r\n").as_bytes()));
}

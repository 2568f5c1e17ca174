//! The application port of `raftkv dev`: a TCP proxy to the leader, like a load balancer.
//!
//! It connects from [`APP_PORT_SOURCE`], and the nodes forward the requests of such connections. A
//! client therefore gets no `MOVED` when the leadership moves while it is connected.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftkv_api_client::Endpoint;
use raftkv_node::console::dev_control::APP_PORT_SOURCE;
use raftkv_storage::types::NodeId;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::playground::View;

/// How long a new connection waits for a leader. It then goes to any node, for an error reply.
const LEADER_WAIT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The interval and the timeout of the health checks of a former leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

struct Upstream {
    address: SocketAddr,
    http: Endpoint,
    /// Each connection to the node subscribes, and closes at the next change.
    closer: watch::Sender<()>,
}

struct Proxy {
    nodes: BTreeMap<NodeId, Upstream>,
    view: watch::Receiver<View>,
}

/// Serves the port in the background. Each node comes with its Redis address and its HTTP API.
pub(super) fn spawn(
    listener: TcpListener,
    nodes: impl Iterator<Item = (NodeId, SocketAddr, Endpoint)>,
    view: watch::Receiver<View>,
) {
    let closer = watch::Sender::default;
    let nodes = nodes.map(|(id, address, http)| (id, Upstream { address, http, closer: closer() }));
    let proxy = Arc::new(Proxy { nodes: nodes.collect(), view });
    for id in proxy.nodes.keys() {
        tokio::spawn(Arc::clone(&proxy).check_health(*id));
    }
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((client, _)) => drop(tokio::spawn(Arc::clone(&proxy).relay(client))),
                // Such as a lack of file descriptors, which lasts until a client disconnects.
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    });
}

impl Proxy {
    async fn relay(self: Arc<Self>, mut client: TcpStream) {
        let Some((mut node, mut closer)) = self.connect().await else { return };
        let _ = (client.set_nodelay(true), node.set_nodelay(true));
        tokio::select! {
            _ = copy_bidirectional(&mut client, &mut node) => {}
            _ = closer.changed() => {}
        }
    }

    async fn connect(&self) -> Option<(TcpStream, watch::Receiver<()>)> {
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            let (View { states, leader, .. }, is_late) =
                (self.view.borrow().clone(), Instant::now() >= deadline);
            // A leader that was added with --join is reached through another node.
            let takes_any = is_late || leader.is_some_and(|id| !self.nodes.contains_key(&id));
            let usable = states.iter().filter(|(id, state)| {
                !state.is_paused && !state.is_isolated && (takes_any || leader == Some(**id))
            });
            for node in usable.map(|(id, _)| &self.nodes[id]) {
                if let Ok(Ok(stream)) = timeout(CHECK_INTERVAL, dial(node.address)).await {
                    return Some((stream, node.closer.subscribe()));
                }
            }
            if is_late {
                return None;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Closes the connections to a former leader that is paused or cut off, so that their clients
    /// reconnect. One failed check is not enough: it may have been made during an election.
    async fn check_health(self: Arc<Self>, id: NodeId) {
        let (node, mut failures) = (&self.nodes[&id], 0);
        loop {
            sleep(CHECK_INTERVAL).await;
            let has_successor = self.view.borrow().leader.is_some_and(|leader| leader != id);
            let is_fine = !has_successor
                || node.closer.is_closed()
                || matches!(timeout(CHECK_INTERVAL, node.http.get("/readyz")).await, Ok(Ok(_)));
            failures = if is_fine { 0 } else { failures + 1 };
            if failures >= 2 {
                node.closer.send_replace(());
            }
        }
    }
}

async fn dial(address: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // A system with only one loopback address refuses it. A former leader then answers `MOVED`.
    let _ = socket.bind((APP_PORT_SOURCE, 0).into());
    socket.connect(address).await
}

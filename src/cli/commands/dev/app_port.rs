//! The application port of `raftkv dev`, which is the proxy of `raftkv proxy`.
//!
//! The proxy needs feature level 10. Data of an older release stays below that level while a member
//! is down, or if `raftkv dev` lacks the login to upgrade it. Until the level rises, the port only
//! relays each connection to the leader. It does so from [`APP_PORT_SOURCE`], whose requests the
//! nodes forward, so that a client gets no `MOVED`.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_ok;
use raftkv_node::console::dev_control::APP_PORT_SOURCE;
use raftkv_proxy_server::{Address, Options, ask, serve};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::types::NodeId;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::playground::View;
use super::security::Security;
use crate::output::print_line;

/// How long a relayed connection waits for a leader. It then goes to any node, for an error reply.
const LEADER_WAIT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);
/// A request may take a quarter of this, which fits the largest `--max-value-bytes`.
const MEMORY_BYTES_MAX: usize = 4 << 30;

/// The Redis addresses of the nodes that `raftkv dev` runs.
type Nodes = BTreeMap<NodeId, SocketAddr>;

/// The port, which is served in the background.
#[derive(Clone)]
pub(super) struct AppPort {
    pub(super) address: SocketAddr,
    is_proxy: watch::Receiver<bool>,
}

impl AppPort {
    /// `has_data` says whether the cluster is from an earlier run, and so may be too old.
    pub(super) fn spawn(
        listener: TcpListener,
        nodes: Nodes,
        view: watch::Receiver<View>,
        security: &Security,
        has_data: bool,
    ) -> anyhow::Result<Self> {
        let seed = |node: &SocketAddr| Address { host: node.ip().to_string(), port: node.port() };
        let (tls, client_tls) = security.proxy_tls()?.unzip();
        let options = Options {
            tls: tls.map(|config| watch::channel(config).1),
            client_tls,
            max_memory_bytes: MEMORY_BYTES_MAX,
            // Cluster clients may be given this port too.
            shows_cluster: true,
            exits_on_refusal: false,
            ..Options::new(nodes.values().map(seed).collect())
        };
        let (address, (started, is_proxy)) = (listener.local_addr()?, watch::channel(false));
        tokio::spawn(async move {
            if has_data {
                let is_old = Notify::new();
                tokio::select! {
                    () = wait_for_feature_level(&options, &is_old) => {}
                    () = relay_all(&listener, &nodes, &view, &is_old) => {}
                }
            }
            started.send_replace(true);
            if let Err(error) = Box::pin(serve(listener, None, options, pending())).await {
                print_line(format_args!("the proxy at {address} has stopped: {error:#}"));
            }
        });
        Ok(Self { address, is_proxy })
    }

    /// Waits for the proxy to take over, after a successful upgrade.
    pub(super) async fn wait_for_proxy(&mut self) {
        let _ = timeout(LEADER_WAIT, self.is_proxy.wait_for(|is_proxy| *is_proxy)).await;
    }
}

/// Returns once the proxy can serve the cluster. Notifies `is_old` if a ready node says otherwise.
async fn wait_for_feature_level(options: &Options, is_old: &Notify) {
    let watch_node = async |node: &Address| loop {
        match ask(options, node).await {
            Ok(report) if FeatureLevel(report.feature_level).has_proxies() => {
                return Ok::<_, ()>(());
            }
            Ok(report) if report.is_ready => is_old.notify_one(),
            _ => {}
        }
        sleep(PROBE_INTERVAL).await;
    };
    let _ = select_ok(options.seeds.iter().map(|node| Box::pin(watch_node(node)))).await;
}

async fn relay_all(
    listener: &TcpListener,
    nodes: &Nodes,
    view: &watch::Receiver<View>,
    is_old: &Notify,
) {
    // Until the nodes have loaded their data, clients wait in the backlog, mostly for the proxy.
    let _ = timeout(LEADER_WAIT, is_old.notified()).await;
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(relay(client, nodes.clone(), view.clone()))),
            // Such as a lack of file descriptors, which lasts until a client disconnects.
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Relays one connection. It is closed if its node is paused or isolated, and has a successor.
async fn relay(mut client: TcpStream, nodes: Nodes, mut view: watch::Receiver<View>) {
    let Some((id, mut node)) = connect(&nodes, &view).await else { return };
    let _ = (client.set_nodelay(true), node.set_nodelay(true));
    let is_lost = |view: &View| !is_usable(view, id) && view.leader.is_some_and(|it| it != id);
    tokio::select! {
        _ = copy_bidirectional(&mut client, &mut node) => {}
        _ = view.wait_for(is_lost) => {}
    }
}

async fn connect(nodes: &Nodes, view: &watch::Receiver<View>) -> Option<(NodeId, TcpStream)> {
    let deadline = Instant::now() + LEADER_WAIT;
    loop {
        let (view, is_late) = (view.borrow().clone(), Instant::now() >= deadline);
        // A leader that was added with --join is reached through another node.
        let takes_any = is_late || view.leader.is_some_and(|id| !nodes.contains_key(&id));
        for (&id, &address) in nodes {
            if is_usable(&view, id)
                && (takes_any || view.leader == Some(id))
                && let Ok(Ok(stream)) = timeout(DIAL_TIMEOUT, dial(address)).await
            {
                return Some((id, stream));
            }
        }
        if is_late {
            return None;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn is_usable(view: &View, id: NodeId) -> bool {
    view.states.get(&id).is_some_and(|state| !state.is_paused && !state.is_isolated)
}

async fn dial(address: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // A system with only one loopback address refuses it. A former leader then answers `MOVED`.
    let _ = socket.bind((APP_PORT_SOURCE, 0).into());
    socket.connect(address).await
}

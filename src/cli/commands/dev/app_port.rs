//! The application port of `raftkv dev`, which is the proxy of `raftkv proxy`.

use std::future::pending;
use std::net::SocketAddr;

use raftkv_proxy_server::{Address, Handover, Listener, Options, serve};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::security::Security;
use crate::output::print_line;

/// A request may take a quarter of this, which fits the largest `--max-value-bytes`.
const MEMORY_BYTES_MAX: usize = 4 << 30;

/// Serves the port in the background, and returns its address. `nodes` are the Redis addresses of
/// the nodes that `raftkv dev` runs.
pub(super) fn spawn(
    listener: TcpListener,
    nodes: impl Iterator<Item = SocketAddr>,
    security: &Security,
) -> anyhow::Result<SocketAddr> {
    let seed = |node: SocketAddr| Address { host: node.ip().to_string(), port: node.port() };
    let (tls, client_tls) = security.proxy_tls()?.unzip();
    let options = Options {
        tls: tls.map(|config| watch::channel(config).1),
        client_tls,
        max_memory_bytes: MEMORY_BYTES_MAX,
        // Cluster clients may be given this port too.
        shows_cluster: true,
        exits_on_refusal: false,
        ..Options::new(nodes.map(seed).collect())
    };
    let address = listener.local_addr()?;
    let start = Handover::new(vec![Listener::new(listener)?]);
    tokio::spawn(async move {
        if let Err(error) = Box::pin(serve(start, options, pending())).await {
            print_line(format_args!("the proxy at {address} has stopped: {error:#}"));
        }
    });
    Ok(address)
}

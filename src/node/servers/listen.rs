//! Binds the RESP, HTTP, gRPC and Sentinel listeners.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use raftkv_config::Config;
use raftkv_support::address::bind;
use tokio::net::{TcpListener, TcpStream};
use tracing::warn;

/// Connections that wait to be accepted: a burst of clients, such as all of them after a failover.
const BACKLOG: u32 = 4096;
/// How long, and how often, to retry a port that an outgoing connection still holds.
const PORT_TIMEOUT: Duration = Duration::from_secs(70);
const PORT_RETRY: Duration = Duration::from_secs(1);
/// How many ports above a default RESP port are tried when it is in use.
const RESP_FALLBACK_PORTS: u16 = 100;

pub(crate) struct Listeners {
    pub(crate) resp: TcpListener,
    pub(crate) http: TcpListener,
    pub(super) sentinel: Option<TcpListener>,
}

pub(crate) async fn for_peers(config: &Config) -> anyhow::Result<TcpListener> {
    listen(config, config.grpc_port, "--grpc-port").await
}

pub(crate) async fn for_clients(config: &Config) -> anyhow::Result<Listeners> {
    // First, so that the search for a free RESP port cannot take this one.
    let sentinel = match config.clients.sentinel_port {
        Some(port) => Some(listen(config, port, "--sentinel-port").await?),
        None => None,
    };
    let (resp, http) =
        tokio::try_join!(listen_for_resp(config), listen(config, config.http_port, "--http-port"))?;
    Ok(Listeners { resp, http, sentinel })
}

/// Listens on the RESP port, or on the next free one if no flag has chosen it.
async fn listen_for_resp(config: &Config) -> anyhow::Result<TcpListener> {
    let first = config.resp_port;
    let error = match listen(config, first, "--resp-port").await {
        Err(error) if config.clients.resp_port_is_automatic => error,
        result => return result,
    };
    let ports = (first..=first.saturating_add(RESP_FALLBACK_PORTS)).skip(1);
    for port in ports.filter(|port| ![config.http_port, config.grpc_port].contains(port)) {
        if let Ok(listener) = listen(config, port, "--resp-port").await {
            warn!("port {first} is in use: Redis clients connect to {port} (--resp-port)");
            return Ok(listener);
        }
    }
    Err(error)
}

async fn listen(config: &Config, port: u16, flag: &str) -> anyhow::Result<TcpListener> {
    let host = config.host.as_str();
    let binding = async {
        let mut last = std::io::Error::from(std::io::ErrorKind::AddrNotAvailable);
        for address in tokio::net::lookup_host((host, port)).await? {
            match listen_at(address).await {
                Ok(listener) => return Ok(listener),
                Err(error) => last = error,
            }
        }
        Err(last)
    };
    binding.await.with_context(|| format!("cannot listen on {host}:{port} ({flag})"))
}

/// Listens at an address. Many systems give outgoing connections ports from 32768 on, and reserve
/// each for a minute after its connection has ended. This function waits for such a port, but not
/// for a port that has a listener.
async fn listen_at(address: SocketAddr) -> std::io::Result<TcpListener> {
    let begun = Instant::now();
    let mut is_logged = false;
    loop {
        let error = match bind(address).and_then(|socket| socket.listen(BACKLOG)) {
            Ok(listener) => return Ok(listener),
            Err(error) => error,
        };
        let may_retry = error.kind() == std::io::ErrorKind::AddrInUse
            && begun.elapsed() < PORT_TIMEOUT
            && TcpStream::connect(address).await.is_err();
        if !may_retry {
            return Err(error);
        }
        if !std::mem::replace(&mut is_logged, true) {
            warn!(
                "waiting for the port of {address}: in use without a listener, probably by an \
                 outgoing connection or TIME_WAIT"
            );
        }
        tokio::time::sleep(PORT_RETRY).await;
    }
}

//! The proxy's HTTP routes: `/livez`, `/readyz` and `/metrics`. They need no login.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::ACCEPT_BACKOFF;
use crate::shared::Shared;

/// Each connection gets one response within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTIONS_MAX: usize = 64;
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Requests wait through an election, so the proxy stays ready during one.
const ELECTION_WAIT: Duration = Duration::from_millis(1_500);

pub(crate) async fn serve(listener: Option<TcpListener>, shared: &Arc<Shared>) -> Infallible {
    let Some(listener) = listener else { match pending::<Infallible>().await {} };
    let mut connections = JoinSet::new();
    loop {
        while connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((socket, _)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let shared = Arc::clone(shared);
        let service = service_fn(move |request| {
            respond(request.uri().path().to_owned(), Arc::clone(&shared))
        });
        let mut builder = http1::Builder::new();
        builder.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
        connections.spawn(timeout(
            REQUEST_TIMEOUT,
            builder.serve_connection(TokioIo::new(socket), service),
        ));
    }
}

async fn respond(path: String, shared: Arc<Shared>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, text) = match path.as_str() {
        "/livez" => (StatusCode::OK, "live\n".to_owned()),
        "/readyz" => readiness(&shared).await,
        "/metrics" => (StatusCode::OK, metrics(&shared)),
        _ => (StatusCode::NOT_FOUND, "the routes are /livez, /readyz and /metrics\n".to_owned()),
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    Ok(response)
}

async fn readiness(shared: &Shared) -> (StatusCode, String) {
    let mut route = shared.route.subscribe();
    let serves = timeout(ELECTION_WAIT, route.wait_for(|route| route.serving > 0)).await.is_ok();
    let reason = match serves {
        _ if shared.is_stopping() => "the proxy is stopping".to_owned(),
        true => return (StatusCode::OK, "ready\n".to_owned()),
        false => shared.nodes().describe(shared.now_ms()),
    };
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n"))
}

fn metrics(shared: &Shared) -> String {
    let (metrics, serving) = (&shared.metrics, shared.route.borrow().serving);
    let all = [
        ("clients", "Open client connections", metrics.clients.load(Relaxed) as u64),
        ("serving_nodes", "Nodes that answer and have a leader", serving as u64),
        (
            "memory_bytes",
            "Memory that counts against --max-memory",
            metrics.memory_bytes.load(Relaxed) as u64,
        ),
        ("commands_total", "Commands that clients have sent", metrics.commands.load(Relaxed)),
        ("moves_total", "Changes of the preferred node", metrics.moves.load(Relaxed)),
        (
            "resumed_total",
            "Connections that have continued on a new link",
            metrics.resumed.load(Relaxed),
        ),
        ("disconnected_total", "Connections that could not continue", metrics.broken.load(Relaxed)),
    ];
    let family = |(name, help, value): (&str, &str, u64)| {
        let (kind, name) = (
            if name.ends_with("_total") { "counter" } else { "gauge" },
            format!("raftkv_proxy_{name}"),
        );
        format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{name} {value}\n")
    };
    all.map(family).concat()
}

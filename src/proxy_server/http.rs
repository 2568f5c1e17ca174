//! The proxy's HTTP routes: `/livez`, `/readyz` and `/metrics`. They need no login.

use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::any;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::metrics::MetricType::{Counter, Gauge};
use prometheus_client::registry::Registry;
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
    let router = Router::new()
        .route("/livez", any("live\n"))
        .route("/readyz", any(readiness))
        .route("/metrics", any(metrics))
        .fallback((StatusCode::NOT_FOUND, "the routes are /livez, /readyz and /metrics\n"))
        .with_state(Arc::clone(shared));
    // `axum::serve` cannot limit the number of connections, their duration or a request's head.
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
        let service = TowerToHyperService::new(router.clone());
        let mut builder = http1::Builder::new();
        builder.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
        connections.spawn(timeout(
            REQUEST_TIMEOUT,
            builder.serve_connection(TokioIo::new(socket), service),
        ));
    }
}

async fn readiness(State(shared): State<Arc<Shared>>) -> (StatusCode, String) {
    let mut route = shared.route.subscribe();
    let serves = timeout(ELECTION_WAIT, route.wait_for(|route| route.serving > 0)).await.is_ok();
    let reason = match serves {
        _ if shared.is_stopping() => "the proxy is stopping".to_owned(),
        true => return (StatusCode::OK, "ready\n".to_owned()),
        false => shared.nodes().describe(shared.now_ms()),
    };
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n"))
}

async fn metrics(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    let (mut registry, mut encoded) = (Registry::with_prefix("raftkv_proxy"), String::new());
    registry.register_collector(Box::new(Scrape(shared)));
    text::encode_registry(&mut encoded, &registry).expect("writing to a String cannot fail");
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], encoded)
}

#[derive(Debug)]
struct Scrape(Arc<Shared>);

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (metrics, serving) = (&self.0.metrics, self.0.route.borrow().serving as u64);
        let [clients, memory] =
            [&metrics.clients, &metrics.memory_bytes].map(|it| it.load(Relaxed) as u64);
        let [commands, moves, resumed, broken] =
            [&metrics.commands, &metrics.moves, &metrics.resumed, &metrics.broken]
                .map(|it| it.load(Relaxed));
        for (name, kind, help, value) in [
            ("clients", Gauge, "Open client connections.", clients),
            ("serving_nodes", Gauge, "Nodes that answer and have a leader.", serving),
            ("memory_bytes", Gauge, "Memory that counts against --max-memory.", memory),
            ("commands_total", Counter, "Commands that clients have sent.", commands),
            ("moves_total", Counter, "Changes of the preferred node.", moves),
            ("resumed_total", Counter, "Connections that have continued on a new stream.", resumed),
            ("disconnected_total", Counter, "Connections that could not continue.", broken),
        ] {
            // `encode_counter` would add `_total` to the sample alone, as OpenMetrics requires.
            encoder.encode_descriptor(name, help, None, kind)?.encode_gauge(&value)?;
        }
        Ok(())
    }
}

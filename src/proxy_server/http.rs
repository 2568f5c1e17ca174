//! The proxy's HTTP routes: `/livez`, `/readyz` and `/metrics`. They need no login.

use std::convert::Infallible;
use std::fmt;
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
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::listeners::Acceptors;
use crate::shared::Shared;
use crate::{ACCEPT_BACKOFF, Order};

/// Each connection gets one response within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTIONS_MAX: usize = 64;
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Requests wait through an election, so the proxy stays ready during one.
const ELECTION_WAIT: Duration = Duration::from_millis(1_500);
const READINESS_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn serve(mut acceptors: Acceptors, shared: &Arc<Shared>) -> Infallible {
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
        let Ok(client) = acceptors.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let service = TowerToHyperService::new(router.clone());
        let mut builder = http1::Builder::new();
        builder.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
        connections.spawn(timeout(
            REQUEST_TIMEOUT,
            builder.serve_connection(TokioIo::new(client.into_plain()), service),
        ));
    }
}

async fn readiness(State(shared): State<Arc<Shared>>) -> (StatusCode, String) {
    let deadline = Instant::now() + ELECTION_WAIT;
    let may_pass = || {
        let nodes = shared.nodes();
        !nodes.takes_clients() && !nodes.is_down(shared.running_ms())
    };
    while may_pass() && Instant::now() < deadline {
        sleep(READINESS_INTERVAL).await;
    }
    match obstacle(&shared) {
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
        None => (StatusCode::OK, "ready\n".to_owned()),
    }
}

/// Returns why a new client would not be served, if that is so.
fn obstacle(shared: &Shared) -> Option<String> {
    let nodes = shared.nodes();
    if shared.order() == Some(Order::Stop) {
        Some("the proxy is stopping".to_owned())
    } else if shared.is_full.load(Relaxed) {
        Some("the proxy has reached --max-clients, or its limit on open files".to_owned())
    } else {
        (!nodes.takes_clients()).then(|| nodes.describe(shared.running_ms()))
    }
}

async fn metrics(State(shared): State<Arc<Shared>>) -> impl IntoResponse {
    let (mut registry, mut encoded) = (Registry::with_prefix("raftkv_proxy"), String::new());
    registry.register_collector(Box::new(Scrape(shared)));
    text::encode_registry(&mut encoded, &registry).expect("writing to a String cannot fail");
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], encoded)
}

struct Scrape(Arc<Shared>);

impl fmt::Debug for Scrape {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Scrape")
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (metrics, serving) = (&self.0.metrics, self.0.route.borrow().serving as u64);
        let [clients, memory] =
            [&metrics.clients, &metrics.memory_bytes].map(|it| it.load(Relaxed) as u64);
        let [commands, moves, resumed, broken] =
            [&metrics.commands, &metrics.moves, &metrics.resumed, &metrics.broken]
                .map(|it| it.load(Relaxed));
        let [refused, lookups] =
            [&metrics.refused, &metrics.failed_lookups].map(|it| it.load(Relaxed));
        let (is_ready, options) = (obstacle(&self.0).is_none(), &self.0.options);
        let members = self.0.nodes().members() as u64;
        let mut build = encoder.encode_descriptor("build_info", "The version.", None, Gauge)?;
        build.encode_family(&[("version", env!("CARGO_PKG_VERSION"))])?.encode_gauge(&1_u64)?;
        for (name, kind, help, value) in [
            ("ready", Gauge, "Whether a new client would be served.", is_ready.into()),
            ("clients", Gauge, "Open client connections.", clients),
            ("max_clients", Gauge, "The limit on client connections.", options.max_clients as u64),
            ("members", Gauge, "Members of the cluster.", members),
            ("serving_nodes", Gauge, "Nodes that answer and have a leader.", serving),
            ("memory_bytes", Gauge, "Memory that counts against --max-memory.", memory),
            ("commands_total", Counter, "Commands that clients have sent.", commands),
            ("moves_total", Counter, "Changes of the preferred node.", moves),
            ("resumed_total", Counter, "Connections that have continued on a new stream.", resumed),
            ("disconnected_total", Counter, "Connections that could not continue.", broken),
            ("refused_total", Counter, "New clients that were turned away.", refused),
            ("failed_lookups_total", Counter, "Failed lookups of the nodes' names.", lookups),
        ] {
            // `encode_counter` would add `_total` to the sample alone, as OpenMetrics requires.
            encoder.encode_descriptor(name, help, None, kind)?.encode_gauge(&value)?;
        }
        Ok(())
    }
}

//! HTTP server: connection limit, timeouts and graceful shutdown.
//!
//! A connection over the limit gets a 503 and is closed. Connections end with a lingering close.

mod guard;

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};

use axum::body::Body;
use axum::http::StatusCode;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use raftkv_support::accept;
use raftkv_support::accept::{Connections, LINGER_TIME};
use raftkv_support::contain::contained;
use raftkv_support::tls::{Acceptor, Port};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, warn};

use guard::{End, Guard, Phases, ResponseBody, Stream};

use super::console::playground::{self, Playground};
use super::departure::{self, Departure};
use super::message::error::Failure;
use super::options::Options;
use super::router::Service;
use super::watch::WatcherSlot;
use crate::backend::{Backend, placement};
use crate::login::LOGIN_TIMEOUT;

/// The most connections over [`Options::max_connections`] that are being sent a 503 at one time.
/// Further ones are closed without a response.
pub const REFUSALS: usize = 64;

/// The most input that a lingering close reads and discards.
const LINGER_BYTES: u64 = 16 << 20;

/// The read buffer: it holds a request head with a 64 KiB target, and limits a body's read-ahead.
const BUFFER_BYTES: usize = 256 << 10;

/// Serves HTTP until `stop` is ready. Then it finishes the completely received requests, within
/// [`Options::stop_timeout`], and closes all connections.
///
/// It uses TLS if `tls` is set. A handshake counts as a connection.
///
/// # Errors
///
/// None at present: the server continues after any error of a connection.
pub async fn serve(
    listener: TcpListener,
    tls: Option<Acceptor>,
    backend: impl Into<Backend>,
    options: Options,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let (stopping, stopped) = watch::channel(());
    let routes = Routes::Node(Service::new(backend.into(), &options, stopped));
    serve_routes(listener, tls, routes, options, stopping, stop).await;
    Ok(())
}

/// Serves the console of `raftkv dev`, until the future is dropped.
pub async fn serve_playground(
    listener: TcpListener,
    playground: Arc<dyn Playground>,
    options: Options,
) {
    let routes = Routes::Playground(playground::Service::new(playground, &options));
    let stopping = watch::Sender::new(());
    serve_routes(listener, None, routes, options, stopping, std::future::pending()).await;
}

/// The handler of a server's requests.
enum Routes {
    Node(Service),
    Playground(playground::Service),
}

/// Runs the accept loop. Dropping `stopping` tells the connections that the server stops.
async fn serve_routes(
    listener: TcpListener,
    tls: Option<Acceptor>,
    routes: Routes,
    options: Options,
    stopping: watch::Sender<()>,
    stop: impl Future<Output = ()>,
) {
    let port = Port::new("HTTP", encode_tls_error, tls);
    let (routes, stopped) = (Arc::new(routes), stopping.subscribe());
    let slots = Arc::new(Semaphore::new(options.max_connections.min(Semaphore::MAX_PERMITS)));
    let (refusals, options) = (Arc::new(Semaphore::new(REFUSALS)), Arc::new(options));
    let mut connections = Connections {
        tasks: JoinSet::new(),
        log_accept_error: |error| warn!(%error, "cannot accept HTTP connections; retrying"),
        log_end: |ended| {
            ended.unwrap_or_else(|error| error!(%error, "HTTP connection task panicked"));
        },
    };
    let start = |tasks: &mut JoinSet<()>, stream: TcpStream, peer| {
        let (port, mut stopped) = (port.clone(), stopped.clone());
        if let Ok(held) = slots.clone().try_acquire_owned() {
            // Without it a response of two segments waits for the client's delayed acknowledgement.
            let _ = stream.set_nodelay(true);
            let (routes, options) = (routes.clone(), options.clone());
            let runtime = match &*routes {
                Routes::Node(service) => service.connection_runtime(),
                Routes::Playground(_) => None,
            };
            placement::spawn(tasks, runtime, stream, |stream| async move {
                if let Some(stream) = open(&port, stream, &mut stopped).await {
                    let client = HttpClient { peer: Some(peer), slots: Held::connection(held) };
                    serve_boxed(stream, client, routes, options, stopped).await;
                }
            });
        } else if let Ok(held) = refusals.clone().try_acquire_owned() {
            tasks.spawn(refuse(port, stream, stopped, held));
        }
    };
    connections.accept_until(&listener, stop, start).await;
    drop((listener, stopping));
    if !connections.drain(options.stop_timeout).await {
        warn!("shutdown timed out; aborting HTTP requests in progress");
    }
}

/// Serves HTTP on one open stream of any transport, until either side closes it.
pub async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    backend: impl Into<Backend>,
    options: Options,
) {
    let (_stopping, stopped) = watch::channel(());
    let routes = Arc::new(Routes::Node(Service::new(backend.into(), &options, stopped.clone())));
    serve_boxed(Box::new(stream), HttpClient::default(), routes, Arc::new(options), stopped).await;
}

/// Runs the TLS handshake, if the port has one, unless the server stops first.
async fn open(port: &Port, stream: TcpStream, stopped: &mut watch::Receiver<()>) -> Option<Stream> {
    tokio::select! {
        biased;
        opened = port.open(stream) => Some(Box::new(opened?)),
        _ = stopped.changed() => None,
    }
}

/// Encodes the response to plaintext on a TLS port. A TLS client on a plaintext port gets it too,
/// and sees only that it is not TLS.
fn encode_tls_error(reason: &str) -> String {
    let message = format!("{reason}; use an https:// URL");
    let body = format!("{}\n", serde_json::json!({ "error": "tls_required", "message": message }));
    format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// The address of a connection's client, and its slots.
#[derive(Clone, Default)]
struct HttpClient {
    peer: Option<SocketAddr>,
    slots: Arc<Mutex<Held>>,
}

/// The slots that a connection holds until it is closed.
#[derive(Default)]
struct Held {
    connection: Option<OwnedSemaphorePermit>,
    _watcher: Option<WatcherSlot>,
}

impl Held {
    fn connection(permit: OwnedSemaphorePermit) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { connection: Some(permit), _watcher: None }))
    }

    fn become_watcher(&mut self, slot: WatcherSlot) {
        let connection = self.connection.take().filter(|_| !slot.replaces_connection);
        *self = Self { connection, _watcher: Some(slot) };
    }
}

/// Serves one connection until either side closes. Boxed, so that generic callers do not compile it
/// again.
fn serve_boxed(
    stream: Stream,
    client: HttpClient,
    routes: Arc<Routes>,
    options: Arc<Options>,
    stopped: watch::Receiver<()>,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(async move {
        let _counted = match &*routes {
            Routes::Node(service) => Some(service.count_connection()),
            Routes::Playground(_) => None,
        };
        // The original holds the slots through the lingering close.
        let serve = serve_requests(stream, client.clone(), Arc::clone(&routes), options, stopped);
        contained("HTTP connection", pin!(departure::scope(serve))).await;
    })
}

async fn serve_requests(
    stream: Stream,
    HttpClient { peer, slots }: HttpClient,
    routes: Arc<Routes>,
    options: Arc<Options>,
    mut stopped: watch::Receiver<()>,
) {
    let phases = Phases::default();
    let (head, stall) = (options.header_timeout, options.write_timeout);
    let departure = match &*routes {
        Routes::Node(service) if peer.is_some() => Some(Departure::new(service.services())),
        _ => None,
    };
    let guard = Guard::new(stream, head, stall, phases.clone(), departure);
    let service_phases = phases.clone();
    let mut silence = pin!(silence(Arc::clone(&routes), phases.clone()));
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(peer) = peer {
            request.extensions_mut().insert(peer);
        }
        let (routes, slots) = (Arc::clone(&routes), Arc::clone(&slots));
        let active = service_phases.begin();
        // Upstash's protocol also writes with GET.
        let is_read = request.method().is_safe() && !request.uri().path().starts_with("/upstash");
        departure::set_outlasts_input(!is_read);
        Box::pin(async move {
            let request = request.map(Body::new);
            let mut response = match &*routes {
                Routes::Node(service) => service.answer(request).await,
                Routes::Playground(service) => Box::pin(service.answer(request)).await,
            };
            if let Some(slot) = response.extensions_mut().remove() {
                slots.lock().unwrap_or_else(PoisonError::into_inner).become_watcher(slot);
            }
            Ok::<_, Infallible>(response.map(|body| ResponseBody::new(body, active)))
        })
    });
    let mut connection = Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(options.idle_timeout)
        .max_buf_size(BUFFER_BYTES)
        .max_header_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(guard), service);
    let mut is_stopping = false;
    let ended = loop {
        tokio::select! {
            ended = poll_fn(|context| connection.poll_without_shutdown(context)) => break ended,
            () = &mut silence => break Ok(()),
            _ = stopped.changed(), if !is_stopping => {
                is_stopping = true;
                // No request is active, so any unread input is an incomplete one.
                if phases.is_settled() {
                    break Ok(());
                }
                Pin::new(&mut connection).graceful_shutdown();
            }
        }
    };
    if let Err(error) = &ended {
        debug!(%error, "an HTTP connection ended early");
    }
    let parts = connection.into_parts();
    let (mut stream, end) = parts.io.into_inner().into_parts(&parts.read_buf);
    if let Some(failure) = last_failure(&end, ended.err(), phases.is_settled()) {
        let response = failure.closing_response(end.is_head);
        let _ = timeout(LINGER_TIME, send(&mut stream, &response)).await;
    }
    // A stopping server has finished its requests, and does not linger.
    if !is_stopping {
        linger(stream, stopped).await;
    }
}

/// Resolves if a node has users, and a new connection sends no request within the login timeout.
async fn silence(routes: Arc<Routes>, phases: Phases) {
    sleep(LOGIN_TIMEOUT).await;
    let has_users = matches!(&*routes, Routes::Node(service) if service.has_users());
    if phases.count() > 0 || !has_users {
        std::future::pending().await
    }
}

/// Returns the error response that a closing connection still needs, if any.
fn last_failure(end: &End, error: Option<hyper::Error>, is_settled: bool) -> Option<Failure> {
    if end.head_timed_out {
        return Some(Failure::SlowHead);
    }
    if end.has_fragment {
        let reason = "the target contains #; encode it as %23".to_owned();
        return Some(Failure::Rejected(StatusCode::BAD_REQUEST, reason));
    }
    // An error during another response would be taken for a part of that response.
    let error = error.filter(|error| error.is_parse() && is_settled)?;
    let status = end.hyper_status.unwrap_or(StatusCode::BAD_REQUEST);
    Some(Failure::Rejected(status, error.to_string()))
}

/// Sends 503 to a connection over the limit.
async fn refuse(
    port: Port,
    stream: TcpStream,
    mut stopped: watch::Receiver<()>,
    _held: OwnedSemaphorePermit,
) {
    let response = Failure::Busy("too many open connections; retry later").closing_response(false);
    let tell = async {
        let mut stream = open(&port, stream, &mut stopped).await?;
        send(&mut stream, &response).await.ok().map(|()| stream)
    };
    if let Ok(Some(stream)) = timeout(LINGER_TIME, tell).await {
        linger(stream, stopped).await;
    }
}

async fn send(stream: &mut Stream, response: &[u8]) -> io::Result<()> {
    stream.write_all(response).await?;
    stream.flush().await
}

/// Runs a lingering close, unless the server stops first.
async fn linger(stream: Stream, mut stopped: watch::Receiver<()>) {
    tokio::select! {
        () = accept::linger(stream, &[], LINGER_BYTES) => {}
        _ = stopped.changed() => {}
    }
}

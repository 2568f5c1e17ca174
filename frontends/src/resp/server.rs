//! RESP server: accepts connections, runs a task for each, and shuts down gracefully.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_support::accept::{Connections, canonical};
use raftkv_support::contain::{catching, restarting};
use raftkv_support::task;
use raftkv_support::task::{BoxFuture, boxed};
use raftkv_support::tls::{Acceptor, Port};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{debug, error, warn};

use super::commands;
use super::connection::Connection;
use super::connection::input::Reader;
use super::connection::output::Writer;
use super::dispatch::direct;
use super::options::Options;
use super::session::Session;
use super::shared::ServerState;
use super::shared::registry::Client;
use super::shared::tracking::Closing;
use crate::backend::command_request::{CommandOutcome, CommandRequest, Halt};
use crate::backend::{Backend, SessionCalls, placement};
use crate::login::Login;
use crate::services::console::Tunnel;

pub(super) const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";
/// TLS clients over the connection limit that get a handshake and an error, at one time, and how
/// long each may take. Further ones are just closed.
const TLS_REFUSALS: usize = 8;
const TLS_REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A RESP server for streams that the caller accepts. [`serve`] adds the TCP accept loop.
pub struct Server {
    shared: Arc<ServerState>,
    /// Started by the accept loop or the first connection, which are in a runtime. Aborted on drop.
    background: OnceLock<JoinSet<()>>,
}

impl Server {
    /// Creates a server without connections. INFO and CONFIG GET report `port`.
    pub fn new(backend: impl Into<Backend>, options: Options, port: u16) -> Arc<Self> {
        let shared = Arc::new(ServerState::new(backend.into(), options, port));
        let server = Arc::new(Self { shared, background: OnceLock::new() });
        let services = &server.shared.backend.services;
        services.dispatcher.register(Arc::new(DirectCalls(Arc::downgrade(&server))));
        services.acl_log().set_clients(Box::new(ScriptClients(Arc::downgrade(&server.shared))));
        server
    }

    /// Serves one connection until the client disconnects or breaks the protocol, or the server
    /// stops.
    ///
    /// # Errors
    ///
    /// I/O errors of the stream, and [`io::ErrorKind::TimedOut`] if the client does not read.
    pub fn serve_connection(
        self: Arc<Self>,
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: impl AsyncWrite + Unpin + Send + 'static,
        peer: String,
        local: String,
    ) -> impl Future<Output = io::Result<()>> + Send + 'static {
        self.serve_boxed((Box::new(reader), Box::new(writer)), peer, local, None)
    }

    /// Returns a boxed future, so that generic callers do not compile the connection code again.
    /// A network client starts without a `session`.
    fn serve_boxed(
        self: Arc<Self>,
        (reader, writer): (Reader, Writer),
        peer: String,
        local: String,
        session: Option<Box<Session>>,
    ) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>> {
        Box::pin(async move {
            self.start_background();
            let client = self.shared.clients.register(peer, local);
            let _registration = Registration { shared: &self.shared, client: &client };
            let _counted = self.shared.metrics.resp_clients.enter();
            self.shared.stats.connections_received.add(1);
            let new = || {
                let peer: Option<std::net::SocketAddr> = client.peer.parse().ok();
                client.info().expects_standalone = self.shared.is_standalone();
                Session { login: Login::new(peer), ..Session::default() }
            };
            let session = session.map_or_else(new, |session| *session);
            let connection = Connection::new(&self.shared, &client, session, reader, writer);
            // Passed by value, the future would be stored twice.
            client.run_until_killed(pin!(connection.run())).await
        })
    }

    fn start_background(&self) {
        self.background.get_or_init(|| {
            let mut tasks = JoinSet::new();
            let mut spawn = |name, start: fn(Arc<ServerState>) -> BoxFuture<'static, ()>| {
                let shared = Arc::clone(&self.shared);
                task::spawn_in(&mut tasks, restarting(name, move || start(Arc::clone(&shared))));
            };
            spawn("client rediscovery", |shared| boxed(shared.rediscovery_task()));
            spawn("client notifications", |shared| boxed(shared.background_task()));
            spawn("monitor", |shared| {
                boxed(async move { shared.monitors.run(&shared.access, &shared.backend).await })
            });
            spawn("idle clients", |shared| {
                boxed(async move { shared.client_limits.close_idle_clients(&shared.clients).await })
            });
            spawn("idle cursors", |shared| {
                boxed(async move { shared.cursors.close_idle_cursors().await })
            });
            tasks
        });
    }

    /// Asks every connection to finish what it has read and to close.
    pub fn stop(&self) {
        // Jedis goes on using its cache until it next reads from the closed connection.
        self.shared.tracking.end_caching(Closing::AfterReplies);
        self.shared.clients.stop();
    }
}

/// Describes the clients of denied scripts for ACL LOG.
#[derive(Debug)]
struct ScriptClients(Weak<ServerState>);

impl crate::services::access::Clients for ScriptClients {
    fn describe(&self, id: u64) -> Option<String> {
        let shared = self.0.upgrade()?;
        Some(commands::client::describe(&shared, &*shared.clients.find(id)?))
    }
}

/// Serves scripts and the HTTP frontend. The reference is weak because the server owns the store.
struct DirectCalls(Weak<Server>);

impl SessionCalls for DirectCalls {
    fn call(
        &self,
        spec: &'static Spec,
        args: Vec<Vec<u8>>,
    ) -> Pin<Box<dyn Future<Output = Reply> + Send + '_>> {
        Box::pin(async move {
            let Some(server) = self.0.upgrade() else {
                return Reply::error("ERR the node is shutting down");
            };
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let reply = catching(pin!(direct::run_for_script(&server.shared, spec, &args))).await;
            reply.unwrap_or_else(|panic| panic.into_reply(spec.name))
        })
    }

    fn control_clients(
        &self,
        words: Vec<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Reply> + Send + '_>> {
        Box::pin(async move {
            let Some(server) = self.0.upgrade() else {
                return Reply::error("ERR the node is shutting down");
            };
            let words = Vec::from_iter(words.iter().map(|word| &word[..]));
            commands::client_control::run_for_peer(&server.shared, &words).await
        })
    }

    fn cluster_pause(&self) -> Option<Vec<Bytes>> {
        let (milliseconds, only_writes) = self.0.upgrade()?.shared.pause.rest_of_cluster_pause()?;
        let mode = if only_writes { "write" } else { "all" };
        Some(vec!["pause".into(), milliseconds.to_string().into(), mode.into()])
    }

    fn hold(&self, is_write: bool) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let server = self.0.upgrade().filter(|server| server.shared.pause.is_active())?;
        Some(Box::pin(async move { server.shared.pause.wait(|| is_write).await }))
    }

    fn connect(&self, Tunnel { stream, peer, caller, db, permit }: Tunnel) {
        let Some(server) = self.0.upgrade() else { return };
        let login = Login::resume(peer, caller);
        let peer = peer.map(|peer| peer.to_string()).unwrap_or_default();
        let session = Box::new(Session { login, db, is_standalone: true, ..Session::default() });
        let (reader, writer) = tokio::io::split(stream);
        let halves = (Box::new(reader) as Reader, Box::new(writer) as Writer);
        let local = format!("localhost:{}", server.shared.port);
        task::spawn(async move {
            let _ = server.serve_boxed(halves, peer, local, Some(session)).await;
            drop(permit);
        });
    }

    fn run(&self, request: CommandRequest) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            let Some(server) = self.0.upgrade() else {
                let stopping = Halt::Store(Error::Unavailable(Unavailable::Stopping));
                let halted = (0..request.commands.len()).map(|_| stopping.clone());
                let _ = request.outcomes.send(halted.map(CommandOutcome::Halted).collect()).await;
                return;
            };
            server.start_background();
            let shared = &server.shared;
            let peer = request.peer.map(|peer| peer.to_string()).unwrap_or_default();
            let local = format!("localhost:{}", shared.port);
            let client = shared.clients.register(peer, local);
            client.info().is_direct = true;
            let _registration = Registration { shared, client: &client };
            let run = async {
                direct::run(shared, &client, request).await;
                Ok(())
            };
            let _ = client.run_until_killed(run).await;
        })
    }
}

/// Unregisters a client on drop, even if its connection panics.
struct Registration<'a> {
    shared: &'a ServerState,
    client: &'a Client,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.shared.clients.unregister(self.client.id);
        self.shared.tracking.stop(self.client.id);
        self.shared.broker.leave(self.client);
        self.shared.monitors.remove(self.client);
    }
}

/// Serves RESP until `stop` is ready. Then it finishes the requests that it has read, and closes
/// all connections.
///
/// It uses TLS if `tls` is set. A handshake counts as a connection.
///
/// # Errors
///
/// Fails only if the listener has no address. Errors of clients and of `accept` do not end it.
pub async fn serve(
    listener: TcpListener,
    tls: Option<Acceptor>,
    backend: impl Into<Backend>,
    options: Options,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let local = listener.local_addr()?;
    let server = Server::new(backend, options, local.port());
    // Start them here, so that they run on the event loop's thread and not the first connection's.
    server.start_background();
    let port = Port::new("RESP", encode_error, tls);
    let (mut connections, mut refusals) = (new_connections(), JoinSet::new());
    // Dropping the sender cancels the handshakes.
    let (accepting, _) = watch::channel(());
    let start = |tasks: &mut JoinSet<_>, stream, peer| {
        if tasks.len() < server.shared.options.max_connections {
            let runtime = server.shared.backend.store.connection_runtime();
            placement::spawn(tasks, runtime, stream, |stream| {
                accept(Arc::clone(&server), port.clone(), stream, peer, accepting.subscribe())
            });
        } else {
            server.shared.stats.connections_rejected.add(1);
            refuse(&port, stream, &mut refusals);
        }
    };
    connections.accept_until(&listener, stop, start).await;
    drop((listener, accepting));
    server.stop();
    if !connections.drain(server.shared.options.stop_timeout).await {
        warn!(connections = connections.tasks.len(), "shutdown timed out; closing RESP clients");
        connections.tasks.shutdown().await;
    }
    Ok(())
}

async fn accept(
    server: Arc<Server>,
    port: Port,
    stream: TcpStream,
    peer: SocketAddr,
    mut stopped: watch::Receiver<()>,
) -> io::Result<()> {
    set_socket_options(&stream)?;
    let local = canonical(stream.local_addr()?).to_string();
    let opened = tokio::select! {
        biased;
        opened = port.open(stream) => opened,
        _ = stopped.changed() => None,
    };
    let Some(stream) = opened else { return Ok(()) };
    server.serve_boxed(stream.split(), peer.to_string(), local, None).await
}

/// Sends an error to a client over the connection limit.
fn refuse(port: &Port, stream: TcpStream, refusals: &mut JoinSet<()>) {
    while refusals.try_join_next().is_some() {}
    if port.requires_tls() && refusals.len() < TLS_REFUSALS {
        let port = port.clone();
        let tell = async move {
            let mut stream = port.open(stream).await?;
            stream.write_all(TOO_MANY_CLIENTS).await.ok()?;
            stream.shutdown().await.ok()
        };
        task::spawn_in(refusals, async move {
            let _ = tokio::time::timeout(TLS_REFUSAL_TIMEOUT, tell).await;
        });
    } else if let Ok(mut stream) = stream.into_std() {
        // The send buffer of a new socket accepts this short line without blocking.
        let _ = stream.write(TOO_MANY_CLIENTS);
    }
}

/// Encodes the error for a client that uses TLS on a plaintext port, or the reverse.
pub(super) fn encode_error(reason: &str) -> String {
    format!("-ERR {reason}\r\n")
}

/// Disables Nagle's algorithm, and enables TCP keepalive to detect dead peers.
pub(super) fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(300))
        .with_interval(Duration::from_secs(100))
        .with_retries(3);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Returns an empty set of connections for the RESP or the Sentinel port.
pub(super) fn new_connections() -> Connections<io::Result<()>> {
    Connections {
        tasks: JoinSet::new(),
        log_accept_error: |error| warn!(%error, "cannot accept RESP connections"),
        log_end: |ended| match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => debug!(%error, "RESP connection closed after an I/O error"),
            Err(error) => error!(%error, "RESP connection task panicked"),
        },
    }
}

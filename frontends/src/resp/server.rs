//! RESP server: accepts connections, runs a task for each, and shuts down gracefully.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use raftkv_proxy::link::{Side, TCP_TIMEOUT_MS};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::platform;
use raftkv_support::accept::{Connections, canonical};
use raftkv_support::contain::{catching, restarting};
use raftkv_support::task;
use raftkv_support::task::{BoxFuture, boxed};
use raftkv_support::tls::{Acceptor, Port};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tracing::{debug, error, warn};

use super::commands;
use super::connection::Connection;
use super::connection::input::Reader;
use super::connection::output::Writer;
use super::dispatch::direct;
use super::link::{Halves, SharedLink};
use super::options::Options;
use super::session::Session;
use super::shared::registry::Client;
use super::shared::tracking::Closing;
use super::shared::{ServerState, old_logins};
use crate::backend::command_request::{CommandOutcome, CommandRequest, Halt};
use crate::backend::{Backend, SessionCalls, placement};
use crate::login::Login;
use crate::services::console::Tunnel;

pub(super) const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";
/// TLS clients over the connection limit that get a handshake and an error, at one time, and how
/// long each may take. Further ones are just closed.
const TLS_REFUSALS: usize = 8;
const TLS_REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// How a client has reached this node.
enum Way {
    Socket,
    /// On a stream of the link from this address.
    Link(SocketAddr),
    /// Through the web console, where it has logged in.
    Console(Box<Session>),
}

/// A RESP server for streams that the caller accepts. [`serve`] adds the TCP accept loop.
pub struct Server {
    shared: Arc<ServerState>,
    /// One permit for each client that may still connect, by itself or on the link of a proxy.
    free_places: Arc<Semaphore>,
    /// Started by the accept loop or the first connection, which are in a runtime. Aborted on drop.
    background: OnceLock<JoinSet<()>>,
}

impl Server {
    /// Creates a server without connections. INFO and CONFIG GET report `port`.
    pub fn new(backend: impl Into<Backend>, options: Options, port: u16) -> Arc<Self> {
        let free_places =
            Semaphore::new(options.max_connections.min(Semaphore::MAX_PERMITS)).into();
        let shared = Arc::new(ServerState::new(backend.into(), options, port));
        let server = Arc::new(Self { shared, free_places, background: OnceLock::new() });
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
        let served =
            self.serve_boxed((Box::new(reader), Box::new(writer)), peer, local, Way::Socket);
        async { served.await.map(drop) }
    }

    /// Returns a boxed future, so that generic callers do not compile the connection code again.
    /// Its result is the stream, if the client has begun a link on it.
    fn serve_boxed(
        self: Arc<Self>,
        (reader, writer): Halves,
        peer: String,
        local: String,
        way: Way,
    ) -> BoxFuture<'static, io::Result<Option<Halves>>> {
        Box::pin(async move {
            self.start_background();
            let client = self.shared.clients.register(peer, local);
            let _registration = Registration { shared: &self.shared, client: &client };
            let _counted = self.shared.metrics.resp_clients.enter();
            self.shared.stats.connections_received.add(1);
            let new = |proxy| {
                let mut info = client.info();
                (info.expects_standalone, info.proxy) = (self.shared.is_standalone(), proxy);
                let login = Login::new(client.peer.parse().ok()).through(proxy);
                Session { login, ..Session::default() }
            };
            let session = match way {
                Way::Socket => new(None),
                Way::Link(proxy) => new(Some(proxy)),
                Way::Console(session) => *session,
            };
            let connection = Connection::new(&self.shared, &client, session, reader, writer);
            let mut link = None;
            // Passed by value, the future would be stored twice.
            client.run_until_killed(pin!(connection.run(&mut link))).await?;
            Ok(link)
        })
    }

    /// Serves each stream of a proxy's link as a connection, until the link fails, or until its
    /// streams have ended after `stop`.
    async fn serve_link(
        self: Arc<Self>,
        link: SharedLink,
        halves: Halves,
        (proxy, local): (SocketAddr, String),
        stop: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let mut streams = JoinSet::new();
        // A paused proxy cannot report a worker that has left. It resumes the others' streams.
        let end_blocked = || self.shared.clients.kill_blocked_behind(proxy);
        let carried = link.run(halves, stop, end_blocked, |stream, client| {
            while streams.try_join_next().is_some() {}
            let Ok(place) = Arc::clone(&self.free_places).try_acquire_owned() else {
                return self.shared.stats.connections_rejected.add(1);
            };
            let (peer, way) = (address_behind(proxy, client).to_string(), Way::Link(proxy));
            let served = Arc::clone(&self).serve_boxed(stream, peer, local.clone(), way);
            task::spawn_in(&mut streams, async move {
                let _ = served.await;
                drop(place);
            });
        });
        let result = carried.await;
        // Each connection now sees the end of its input, and withdraws its request.
        while streams.join_next().await.is_some() {}
        result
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
            spawn("monitor relay", |shared| {
                boxed(async move { shared.monitors.run_relay(&shared.backend).await })
            });
            spawn("idle clients", |shared| {
                boxed(async move { shared.client_limits.close_idle_clients(&shared.clients).await })
            });
            spawn("old logins", |shared| boxed(async move { old_logins::announce(&shared).await }));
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

/// Returns the address of a proxy's client. A loopback address is on the proxy's host, and would be
/// the same for the clients of all hosts.
fn address_behind(proxy: SocketAddr, client: SocketAddr) -> SocketAddr {
    match [proxy, client].map(canonical) {
        [proxy, client] if client.ip().is_loopback() && !proxy.ip().is_loopback() => {
            SocketAddr::new(proxy.ip(), client.port())
        }
        [_, client] => client,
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

    fn answer_query(&self, words: Vec<Bytes>) -> Pin<Box<dyn Future<Output = Reply> + Send + '_>> {
        Box::pin(async move {
            let Some(server) = self.0.upgrade() else {
                return Reply::error("ERR the node is shutting down");
            };
            let words = Vec::from_iter(words.iter().map(|word| &word[..]));
            commands::peer_query::answer(&server.shared, &words).await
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
            let _ = server.serve_boxed(halves, peer, local, Way::Console(session)).await;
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
            // Pinned here, or this large future would be stored and copied twice.
            let run = pin!(async {
                direct::run(shared, &client, request).await;
                Ok(())
            });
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
        // A link needs a descriptor, but takes no place of a client.
        if tasks.len() < server.shared.options.max_connections
            && let Ok(place) = Arc::clone(&server.free_places).try_acquire_owned()
        {
            let runtime = server.shared.backend.store.connection_runtime();
            placement::spawn(tasks, runtime, stream, |stream| {
                let (server, stopped) = (Arc::clone(&server), accepting.subscribe());
                accept(server, port.clone(), (stream, peer), place, stopped)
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
    (stream, peer): (TcpStream, SocketAddr),
    place: OwnedSemaphorePermit,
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
    let descriptor = stream.tcp().as_raw_fd();
    let served = Arc::clone(&server).serve_boxed(
        stream.split(),
        peer.to_string(),
        local.clone(),
        Way::Socket,
    );
    let Some(halves) = served.await? else { return Ok(()) };
    drop(place);
    // SAFETY: `halves` own the socket, and outlive this use of it.
    #[expect(unsafe_code, reason = "the halves of a stream do not show their socket")]
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let (link, timeout) = (SharedLink::new(Side::Node), Duration::from_millis(TCP_TIMEOUT_MS));
    // A proxy that is paused or short of CPU keeps its clients, as their own connections would.
    if platform::process().set_tcp_user_timeout(socket, timeout)? {
        link.tolerate_pauses();
    }
    let stop = async move { _ = stopped.changed().await };
    Box::pin(server.serve_link(link, halves, (peer, local), stop)).await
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

#[cfg(test)]
mod tests {
    #[test]
    fn loopback_client_of_a_remote_proxy_has_the_address_of_that_host() {
        for [proxy, client, shown] in [
            ["10.0.0.9:1", "127.0.0.1:5", "10.0.0.9:5"],
            ["10.0.0.9:1", "10.0.0.2:5", "10.0.0.2:5"],
            ["127.0.0.1:1", "127.0.0.2:5", "127.0.0.2:5"],
        ] {
            let address = super::address_behind(proxy.parse().unwrap(), client.parse().unwrap());
            assert_eq!(address.to_string(), shown);
        }
    }
}

//! The connector: opens and replaces every gRPC connection to a peer.
//!
//! A connection is TCP, then either TLS and the check of the peer's node id, or the handshake.
//! Each one resolves the host name again. A gRPC channel reconnects only when its socket fails, and
//! a server that is not the peer keeps the socket open. So a caller must give up its connection
//! when a call fails.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use raftkv_storage::types::NodeId;
use raftkv_support::resolver::resolve;
use raftkv_support::task;
use raftkv_support::tls::{Stream, explain_io, log_failure};
use raftkv_tls::certificate::Certificate;
use raftkv_tls::client;
use raftkv_tls::node::NodeTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{ConnectError, Status};
use tower::util::BoxCloneService;
use tower::{BoxError, ServiceExt, service_fn};

use super::keyring::Trust;
use super::network::Network;
use super::responses::lock;
use super::socket::Socket;
use super::timeouts::Timeouts;
use super::{handshake, login};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The use of a connection, which decides its settings.
#[derive(Clone, Copy, Debug)]
pub enum Traffic {
    /// Long-lived streams: large flow-control windows, pings and an inactivity timeout.
    Streams(Timeouts),
    /// Small calls, which the caller times out. TCP and the TLS handshake may each take this long.
    Calls(Duration),
}

/// Connects to one peer at one address.
#[derive(Debug)]
pub struct Connector {
    endpoint: Endpoint,
    traffic: Traffic,
    dialer: Dialer,
    /// The channel that calls share, and the time of its first use.
    shared: Mutex<Option<(Channel, Instant)>>,
}

impl Connector {
    pub fn new(
        peer: NodeId,
        endpoint: Endpoint,
        tls: Option<Arc<NodeTls>>,
        network: Arc<Network>,
        traffic: Traffic,
    ) -> Self {
        let (connected, dialing) = (Arc::default(), Arc::default());
        let dialer = Dialer { peer, tls, network, connected, dialing, met_stranger: None };
        Self { endpoint, traffic, dialer, shared: Mutex::default() }
    }

    /// Lets the connector also connect to a [stranger](Trust::Stranger). It must send no data.
    #[must_use]
    pub fn allowing_strangers(mut self) -> Self {
        self.dialer.met_stranger = Some(Arc::default());
        self
    }

    /// Returns whether any of its connections has led to a stranger.
    pub fn has_met_stranger(&self) -> bool {
        self.dialer.met_stranger.as_ref().is_some_and(|it| it.load(Ordering::Relaxed))
    }

    pub fn is_at(&self, endpoint: &Endpoint) -> bool {
        self.endpoint.uri() == endpoint.uri()
    }

    /// Returns a channel with a connection of its own, which it opens on first use.
    pub fn new_channel(&self) -> Channel {
        let endpoint = self.endpoint.clone();
        let Traffic::Streams(timeouts) = self.traffic else {
            return Channel::new(self.service(None), endpoint);
        };
        let endpoint = endpoint
            .initial_stream_window_size(8 << 20)
            .initial_connection_window_size(16 << 20)
            .http2_keep_alive_interval(timeouts.ping())
            .keep_alive_timeout(Timeouts::PING_REPLY)
            .keep_alive_while_idle(true);
        Channel::new(self.service(Some(timeouts.silence())), endpoint)
    }

    /// Opens a connection now, so that a failure proves that no request was sent. The connection
    /// is pinged during calls.
    pub async fn connect(&self, ping: Duration) -> Result<Channel, BoxError> {
        let timeout = self.connect_timeout();
        let endpoint = self.endpoint.clone();
        let endpoint = endpoint.http2_keep_alive_interval(ping).keep_alive_timeout(timeout);
        Ok(tokio::time::timeout(timeout, Channel::connect(self.service(None), endpoint)).await??)
    }

    /// Returns the shared channel. A call in progress keeps the channel on which it began.
    pub fn channel(&self) -> Channel {
        lock(&self.shared).get_or_insert_with(|| (self.new_channel(), Instant::now())).0.clone()
    }

    /// Returns a future that is ready once this connector begins to open its next connection.
    pub fn next_dial(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.dialer.dialing).notified_owned()
    }

    /// Replaces the shared channel after a failed call.
    pub(crate) fn note_failure(&self) {
        *lock(&self.shared) = None;
    }

    /// As [`Connector::note_failure`], unless the handshakes may have used up the call's time.
    pub(crate) fn note_timeout(&self) {
        lock(&self.shared).take_if(|(_, since)| since.elapsed() >= self.open_timeout());
    }

    /// Awaits the call that opens a stream. Another server may answer pings, and never the call.
    pub async fn open_stream<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let opened = tokio::time::timeout(self.open_timeout(), call).await;
        opened.map_err(|_| Status::unavailable("timed out opening the stream"))?
    }

    /// Records whether the peer has answered on the last connection. Later connections of all
    /// connectors prefer an IP address at which it has.
    pub fn record_answer(&self, is_peer: bool) {
        if let Some(tls) = self.login_tls().filter(|_| is_peer) {
            tls.members.clear_refusals(&self.endpoint.uri().to_string());
        }
        if let Some(address) = *lock(&self.dialer.connected) {
            self.dialer.network.record_answer(self.dialer.peer, address, is_peer);
        }
    }

    /// Returns the TLS settings if the peer was reached, and may need a login from this node.
    fn login_tls(&self) -> Option<&Arc<NodeTls>> {
        let tls = self.dialer.tls.as_ref().filter(|tls| !tls.current().certificate.declares_node);
        tls.filter(|_| lock(&self.dialer.connected).is_some())
    }

    /// Sends a [login] in the background after a failed call, if one is needed and due.
    /// The returned task ends when the peer has checked it.
    pub fn log_in(&self) -> Option<JoinHandle<()>> {
        let tls = self.login_tls().cloned()?;
        if !tls.members.note_refusal(self.endpoint.uri().to_string(), Instant::now().into_std()) {
            return None;
        }
        let (dialer, uri, timeout) =
            (self.dialer.clone(), self.endpoint.uri().clone(), self.connect_timeout());
        let logins = async move {
            for credentials in tls.members.own_credentials() {
                let Ok(stream) = dialer.clone().connect(uri.clone(), timeout).await else { return };
                let _ = login::send(stream, &credentials).await;
            }
        };
        Some(task::spawn(async { _ = tokio::time::timeout(LOGIN_TIMEOUT, logins).await }))
    }

    fn connect_timeout(&self) -> Duration {
        match self.traffic {
            Traffic::Streams(timeouts) => timeouts.call(),
            Traffic::Calls(timeout) => timeout,
        }
    }

    /// Returns the time for connecting and getting a first response.
    fn open_timeout(&self) -> Duration {
        match self.traffic {
            Traffic::Streams(timeouts) => timeouts.silence(),
            Traffic::Calls(timeout) => timeout,
        }
    }

    /// Returns the service that opens a channel's sockets, with an optional inactivity timeout.
    fn service(&self, silence: Option<Duration>) -> BoxCloneService<Uri, Io, ConnectError> {
        let (dialer, timeout) = (self.dialer.clone(), self.connect_timeout());
        BoxCloneService::new(service_fn(move |uri| {
            let dialer = dialer.clone();
            async move {
                let stream = dialer.connect(uri, timeout).await.map_err(ConnectError)?;
                Ok(Io::new(match silence {
                    Some(silence) => Box::new(Socket::new(stream, silence)),
                    None => Box::new(stream),
                }))
            }
        }))
    }
}

/// The socket type of all channels. It is boxed so that the HTTP/2 client is compiled only once.
type Io = TokioIo<Box<dyn Duplex>>;

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// The part of a connector that its channels keep, to open their sockets.
#[derive(Clone, Debug)]
struct Dialer {
    peer: NodeId,
    tls: Option<Arc<NodeTls>>,
    network: Arc<Network>,
    /// The IP address of the connector's last TCP connection.
    connected: Arc<Mutex<Option<IpAddr>>>,
    dialing: Arc<Notify>,
    /// Set if strangers are allowed, and true once one was reached.
    met_stranger: Option<Arc<AtomicBool>>,
}

impl Dialer {
    async fn connect(self, uri: Uri, timeout: Duration) -> Result<Stream, BoxError> {
        self.dialing.notify_waiters();
        let socket = self.connect_tcp(&uri, timeout).await?;
        let Some(tls) = &self.tls else { return self.open_plain(socket, &uri, timeout).await };
        let config = Arc::clone(&tls.current().to_peers);
        let handshake = client::connect(config, uri.host().unwrap_or_default(), socket);
        let cause = match tokio::time::timeout(timeout, handshake).await {
            Ok(Ok(stream)) => match self.check(&stream) {
                Ok(()) => {
                    tls.note_reached(self.peer);
                    return Ok(stream);
                }
                Err(cause) => cause,
            },
            // A bad certificate is never a reason to fall back: it must be fixed before the end of
            // the move to TLS.
            Ok(Err(error)) if is_closed(&error) && tls.may_fall_back(self.peer) => {
                let socket = self.connect_tcp(&uri, timeout).await?;
                return self.open_plain(socket, &uri, timeout).await;
            }
            Ok(Err(error)) if is_closed(&error) => {
                "it closed the connection; if it has no TLS yet, see --tls-mode mixed".to_owned()
            }
            Ok(Err(error)) => explain_io(&error).unwrap_or_else(|| error.to_string()),
            Err(_) => return Err("the TLS handshake timed out".into()),
        };
        let what = format!("the TLS handshake with node {} failed", self.peer);
        log_failure(&what, uri.authority().map_or("", |it| it.as_str()), &cause);
        Err(format!("{what}: {cause}").into())
    }

    /// Runs the handshake of a connection without TLS, and fails if the peer is a stranger.
    async fn open_plain(
        &self,
        mut socket: TcpStream,
        uri: &Uri,
        timeout: Duration,
    ) -> Result<Stream, BoxError> {
        let Some(keyring) = self.network.keyring() else { return Ok(Stream::plain(socket)) };
        let dialing = handshake::dial(&mut socket, &keyring, self.peer);
        let answer = tokio::time::timeout(timeout, dialing).await;
        let (trust, cause) = match answer.map_err(|_| "the handshake timed out")?? {
            Some(trust) => (trust, handshake::NO_SHARED_SECRET),
            None => {
                socket = self.connect_tcp(uri, timeout).await?;
                let cause = "it does not answer the handshake; it requires TLS, or runs a release \
                             before 0.2.0 and must be updated";
                (keyring.trust_without_handshake(), cause)
            }
        };
        if trust == Trust::Stranger {
            let what = format!("cannot authenticate with node {}", self.peer);
            log_failure(&what, uri.authority().map_or("", |it| it.as_str()), cause);
            let met = self.met_stranger.as_ref().ok_or_else(|| format!("{what}: {cause}"))?;
            met.store(true, Ordering::Relaxed);
        }
        Ok(Stream::plain(socket))
    }

    fn check(&self, stream: &Stream) -> Result<(), String> {
        let der = stream.certificate().ok_or("it presented no certificate")?;
        Certificate::parse(der)?.check_node(self.peer)
    }

    async fn connect_tcp(&self, uri: &Uri, timeout: Duration) -> Result<TcpStream, BoxError> {
        let (peer, network) = (self.peer, Arc::clone(&self.network));
        let resolve = move |name: Name| {
            let network = Arc::clone(&network);
            async move {
                // The connector fills in the port.
                let mut addresses = resolve(name.as_str(), 0).await?;
                network.sort_addresses(peer, &mut addresses);
                io::Result::Ok(addresses.into_iter())
            }
        };
        let mut connector = HttpConnector::new_with_resolver(service_fn(resolve));
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(timeout));
        let socket = connector.oneshot(uri.clone()).await?.into_inner();
        let address = socket.peer_addr()?.ip();
        *lock(&self.connected) = Some(address);
        Ok(socket)
    }
}

/// A node without TLS closes a connection that does not begin with the HTTP/2 preface.
fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}

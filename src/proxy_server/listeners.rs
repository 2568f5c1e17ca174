//! The proxy's listening sockets: binds them, or takes over those that exist, and accepts on them.
//!
//! A socket that stays open while the proxy is replaced queues new connections, and refuses none.
//! The proxy gets such sockets from its program before a reload, and from the service manager.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll};
use std::{fmt, iter};

use anyhow::Context as _;
use raftkv_support::address::bind;
use raftkv_support::tls::Stream;
use sd_notify::NotifyState;
use serde::{Deserialize, Serialize};
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream, lookup_host};

use crate::descriptor::Descriptor;

const BACKLOG: i32 = 4096;
/// The name under which systemd keeps the sockets that the proxy has bound.
const KEPT: &str = "raftkv-proxy-kept";
/// The `FileDescriptorName` of a socket unit for the HTTP routes.
const HTTP: &str = "http";

/// An address that the operator has given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// The host `localhost` stands for both loopback addresses.
    Tcp(String, u16),
    Unix(PathBuf),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host, port) if host.contains(':') => write!(formatter, "[{host}]:{port}"),
            Self::Tcp(host, port) => write!(formatter, "{host}:{port}"),
            Self::Unix(path) => write!(formatter, "{}", path.display()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Redis,
    Http,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Listener {
    socket: Descriptor,
    pub role: Role,
    /// Whether a socket unit defines it, and not the proxy's settings.
    pub is_activated: bool,
}

impl Listener {
    /// Wraps a socket for Redis clients.
    pub fn new(listener: TcpListener) -> io::Result<Self> {
        let socket = Descriptor(listener.into_std()?.into());
        Ok(Self { socket, role: Role::Redis, is_activated: false })
    }

    /// Takes the sockets that the service manager has passed. Call it at most once.
    pub fn from_service_manager() -> anyhow::Result<Vec<Self>> {
        let take = |(number, name): (_, String)| {
            let role = if name == HTTP { Role::Http } else { Role::Redis };
            let socket = Descriptor::adopt(number)?;
            let listener = Self { socket, role, is_activated: name != KEPT };
            let socket = SockRef::from(&listener.socket.0);
            // A connected socket, as `Accept=yes` passes it, has a peer.
            anyhow::ensure!(
                socket.r#type()? == Type::STREAM && socket.peer_addr().is_err(),
                "it is not a listening socket; use ListenStream= without Accept=yes"
            );
            Ok(listener)
        };
        let passed = sd_notify::listen_fds_with_names().map_err(anyhow::Error::from);
        let listeners = passed.and_then(|passed| passed.map(take).collect());
        listeners.context("cannot use a socket of the service manager (LISTEN_FDS)")
    }

    pub fn endpoint(&self) -> io::Result<Endpoint> {
        let address = SockRef::from(&self.socket.0).local_addr()?;
        Ok(match address.as_socket() {
            Some(address) => Endpoint::Tcp(address.ip().to_string(), address.port()),
            None => Endpoint::Unix(address.as_pathname().unwrap_or(Path::new("@")).to_owned()),
        })
    }

    /// Returns whether it listens at an address. The file of a Unix socket may have been deleted.
    fn is_at(&self, wanted: &SockAddr) -> bool {
        let Ok(own) = SockRef::from(&self.socket.0).local_addr() else { return false };
        match (own.as_socket(), wanted.as_socket()) {
            (Some(own), Some(wanted)) if wanted.port() == 0 => own.ip() == wanted.ip(),
            (Some(own), wanted) => Some(own) == wanted,
            (None, _) => own
                .as_pathname()
                .is_some_and(|path| Some(path) == wanted.as_pathname() && path.exists()),
        }
    }

    fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { socket: Descriptor(self.socket.0.try_clone()?), ..*self })
    }
}

/// The addresses on which the proxy must listen, each with its role and whether it is optional.
#[derive(Debug)]
pub struct Wanted(Vec<(SockAddr, Role, bool)>);

impl Wanted {
    /// Looks up the hosts. An address of `localhost` that this host lacks is optional.
    pub async fn resolve(endpoints: &[(Endpoint, Role)]) -> anyhow::Result<Self> {
        let mut wanted = Vec::new();
        for (endpoint, role) in endpoints {
            let addresses = resolve(endpoint).await;
            let addresses = addresses.with_context(|| cannot_listen(endpoint, *role))?;
            wanted.extend((0..).zip(addresses).map(|(place, it)| (it, *role, place > 0)));
        }
        Ok(Self(wanted))
    }

    /// Returns whether a socket is still needed.
    #[must_use]
    pub fn includes(&self, listener: &Listener) -> bool {
        listener.is_activated || self.0.iter().any(|(address, ..)| listener.is_at(address))
    }

    /// Returns the sockets for all addresses, and the activated ones. It binds only those that are
    /// not among `existing`. A Unix socket gets the permissions `mode`.
    pub fn open(&self, existing: &[Listener], mode: u32) -> anyhow::Result<Vec<Listener>> {
        let activated = existing.iter().filter(|it| it.is_activated).map(Listener::try_clone);
        let mut listeners = activated.collect::<io::Result<Vec<_>>>()?;
        for (address, role, is_optional) in &self.0 {
            if listeners.iter().any(|it| it.role == *role && it.is_at(address)) {
                continue;
            }
            let is_free = |it: &&Listener| {
                it.is_at(address) && !listeners.iter().any(|taken| taken.is_at(address))
            };
            let socket = match existing.iter().find(is_free) {
                Some(listener) => listener.socket.0.try_clone().map(Socket::from),
                None => bind_any(address),
            };
            let listening = socket.and_then(|socket| {
                let set_mode = |path| fs::set_permissions(path, Permissions::from_mode(mode));
                address.as_pathname().map(set_mode).transpose()?;
                socket.listen(BACKLOG).map(|()| Descriptor(socket.into()))
            });
            match listening {
                Ok(socket) => listeners.push(Listener { socket, role: *role, is_activated: false }),
                Err(error) if *is_optional && error.kind() != ErrorKind::AddrInUse => {}
                Err(error) => return Err(error).context(cannot_listen(&shown(address), *role)),
            }
        }
        Ok(listeners)
    }
}

fn cannot_listen(address: &dyn fmt::Display, role: Role) -> String {
    let flag = if role == Role::Http { "--http-listen" } else { "--listen" };
    format!("cannot listen on {address} ({flag})")
}

fn shown(address: &SockAddr) -> String {
    let path = || address.as_pathname().unwrap_or(Path::new("")).display().to_string();
    address.as_socket().map_or_else(path, |address| address.to_string())
}

async fn resolve(endpoint: &Endpoint) -> io::Result<Vec<SockAddr>> {
    Ok(match endpoint {
        Endpoint::Unix(path) => vec![SockAddr::unix(path)?],
        // Some clients try only one of the two addresses.
        Endpoint::Tcp(host, port) if host.eq_ignore_ascii_case("localhost") => {
            let second = (*port > 0).then_some(SocketAddr::from((Ipv6Addr::LOCALHOST, *port)));
            let first = SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
            iter::once(first).chain(second).map(SockAddr::from).collect()
        }
        Endpoint::Tcp(host, port) => {
            let address =
                lookup_host((host.as_str(), *port)).await?.min_by_key(SocketAddr::is_ipv6);
            vec![address.ok_or(ErrorKind::AddrNotAvailable)?.into()]
        }
    })
}

fn bind_any(address: &SockAddr) -> io::Result<Socket> {
    if let Some(address) = address.as_socket() {
        return Ok(bind(address)?.as_fd().try_clone_to_owned()?.into());
    }
    // The file of a socket outlives its process. It is replaced only if nothing listens there.
    let is_socket = |path: &&Path| fs::metadata(path).is_ok_and(|it| it.file_type().is_socket());
    if let Some(path) = address.as_pathname().filter(is_socket) {
        let client = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        client.set_nonblocking(true)?;
        if client.connect(address).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused) {
            fs::remove_file(path)?;
        }
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(address).map(|()| socket)
}

/// Asks systemd to keep these sockets, and no others, through a restart or a crash.
pub fn keep_in_service_manager(listeners: &[Listener]) -> io::Result<()> {
    sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(KEPT)])?;
    let own = listeners.iter().filter(|it| !it.is_activated).map(|it| it.socket.0.as_fd());
    match &Vec::from_iter(own)[..] {
        [] => Ok(()),
        own => sd_notify::notify_with_fds(&[NotifyState::FdStore, NotifyState::FdName(KEPT)], own),
    }
}

/// A client's connection, of any kind.
pub(crate) trait ClientSocket: AsyncRead + AsyncWrite + AsFd + Unpin + Send {}

impl ClientSocket for Stream {}
impl ClientSocket for UnixStream {}

/// A connection that has just been accepted.
#[derive(Debug)]
pub(crate) enum Accepted {
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
}

impl Accepted {
    /// Takes over a connection of the proxy before a reload.
    pub(crate) fn resume(socket: Descriptor, peer: SocketAddr) -> io::Result<Self> {
        match SockRef::from(&socket.0).local_addr()?.is_unix() {
            true => UnixStream::from_std(socket.0.into()).map(Self::Unix),
            false => Ok(Self::Tcp(TcpStream::from_std(socket.0.into())?, peer)),
        }
    }

    /// Returns the client's address. That of a Unix socket is loopback, with port 0.
    pub(crate) fn peer(&self) -> SocketAddr {
        match self {
            Self::Tcp(_, peer) => *peer,
            Self::Unix(_) => (Ipv4Addr::LOCALHOST, 0).into(),
        }
    }

    pub(crate) fn into_plain(self) -> Box<dyn ClientSocket> {
        match self {
            Self::Tcp(socket, _) => Box::new(Stream::plain(socket)),
            Self::Unix(socket) => Box::new(socket),
        }
    }
}

enum Acceptor {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// Accepts on all sockets of one role, in turns.
pub(crate) struct Acceptors(Vec<Acceptor>);

impl Acceptors {
    pub(crate) fn new(listeners: &[Listener], role: Role) -> io::Result<Self> {
        let register = |listener: &Listener| {
            let socket = Socket::from(listener.socket.0.try_clone()?);
            socket.set_nonblocking(true)?;
            match socket.local_addr()?.is_unix() {
                true => UnixListener::from_std(socket.into()).map(Acceptor::Unix),
                false => TcpListener::from_std(socket.into()).map(Acceptor::Tcp),
            }
        };
        listeners
            .iter()
            .filter(|it| it.role == role)
            .map(register)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(crate) async fn accept(&mut self) -> io::Result<Accepted> {
        std::future::poll_fn(|context| self.poll_accept(context)).await
    }

    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        for place in 0..self.0.len() {
            let polled = match &self.0[place] {
                Acceptor::Tcp(it) => it.poll_accept(context).map_ok(|it| Accepted::Tcp(it.0, it.1)),
                Acceptor::Unix(it) => it.poll_accept(context).map_ok(|it| Accepted::Unix(it.0)),
            };
            if polled.is_ready() {
                self.0.rotate_left(place + 1);
                return polled;
            }
        }
        Poll::Pending
    }
}

//! Protocol clients of the load generator, behind one trait.
//!
//! They are minimal, to leave the CPU to the servers: RESP and HTTP/1.1 requests are written
//! directly to the socket. The gRPC client is heavier, because it needs a full HTTP/2 stack.

pub(crate) mod etcd_messages;
pub(crate) mod grpc;
pub(crate) mod http;
pub(crate) mod resp;

use std::fmt::Debug;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use raftkv_test_support::process::client::encode;
use raftkv_test_support::random::Random;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::common::Fallible;
use crate::common::peers::{Peer, Protocol, System};

/// No answer takes longer; a server that needs more is taken for one that hangs.
pub(crate) const ANSWER_DEADLINE: Duration = Duration::from_secs(20);

/// What one request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) is_write: bool,
    pub(crate) key: u64,
}

/// Where a connection goes, how it speaks, and what it writes.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    pub(crate) protocol: Protocol,
    pub(crate) value: Rc<str>,
    pub(crate) access: Access,
    /// Whether a RESP client confirms its writes with WAITAOF.
    pub(crate) waits_for_aof: bool,
}

impl Target {
    pub(crate) fn of(
        peer: &Peer,
        address: SocketAddr,
        protocol: Protocol,
        value_bytes: usize,
    ) -> Self {
        Self {
            address,
            protocol,
            value: value_of(value_bytes),
            access: peer.access.clone(),
            waits_for_aof: peer.system == System::RedisWaitAof,
        }
    }
}

/// How a RESP client gets in. The default is plaintext, without a login.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// A user and its password.
    pub(crate) login: Option<(&'static str, &'static str)>,
}

/// A connection to a server.
pub(crate) trait Client: Sized + 'static {
    async fn connect(target: &Target) -> Fallible<Self>;

    /// Sends the requests, together if the protocol can, waits for all answers, and returns how
    /// many were not good: an error, or no value where each key has one.
    async fn call(&mut self, requests: &[Request]) -> Fallible<usize>;
}

/// The prefix of every [`key_name`].
pub(crate) const KEY_PREFIX: &str = "key:";

/// Returns a key's name, as long and as plain as those of redis-benchmark.
pub(crate) fn key_name(key: u64) -> String {
    format!("{KEY_PREFIX}{key:012}")
}

/// Returns a value of so many bytes, of letters that no two of the protocols write differently.
pub(crate) fn value_of(bytes: usize) -> Rc<str> {
    const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
    let mut random = Random::for_part(bytes as u64, "value");
    let letter = |_| char::from(LETTERS[random.below_u64(LETTERS.len() as u64) as usize]);
    (0..bytes).map(letter).collect::<String>().into()
}

trait Stream: AsyncRead + AsyncWrite + Debug + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Unpin> Stream for S {}

/// A socket and its unparsed input.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    pub(crate) received: BytesMut,
}

impl Socket {
    pub(crate) async fn connect(address: SocketAddr) -> Fallible<Self> {
        Self::connect_with(address, &Access::default()).await
    }

    /// Connects, and completes the TLS handshake and the login that `access` asks for.
    pub(crate) async fn connect_with(address: SocketAddr, access: &Access) -> Fallible<Self> {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match access.tls.clone().map(TlsConnector::from) {
            Some(tls) => Box::new(tls.connect(address.ip().into(), tcp).await?),
            None => Box::new(tcp),
        };
        let mut socket = Self { stream, received: BytesMut::with_capacity(16 << 10) };
        if let Some((user, password)) = access.login {
            socket.send(&["AUTH", user, password]).await?;
            socket.line().await?;
        }
        Ok(socket)
    }

    async fn write(&mut self, bytes: &[u8]) -> Fallible<()> {
        self.stream.write_all(bytes).await?;
        Ok(self.stream.flush().await?)
    }

    /// Sends one RESP command.
    pub(crate) async fn send(&mut self, args: &[&str]) -> Fallible<()> {
        let mut request = Vec::with_capacity(256);
        encode(args, &mut request);
        self.write(&request).await
    }

    /// Waits for one line, and returns it without the line break. A RESP error fails.
    pub(crate) async fn line(&mut self) -> Fallible<String> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let line = str::from_utf8(&self.received.split_to(end + 1))?.trim_end().to_owned();
                return if line.starts_with('-') { Err(line.into()) } else { Ok(line) };
            }
            self.receive().await?;
        }
    }

    /// Waits for more input.
    pub(crate) async fn receive(&mut self) -> Fallible<()> {
        match self.stream.read_buf(&mut self.received).await? {
            0 => Err("the server has closed a connection".into()),
            _ => Ok(()),
        }
    }
}

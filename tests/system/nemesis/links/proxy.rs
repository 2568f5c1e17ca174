//! In-process TCP proxy for each port, which can hold back data, delay it or close the connection.
//!
//! A node advertises one address to all peers, so the proxy tells links apart by source address.
//!
//! A cut direction holds its data until it is healed, as TCP retransmission would. Packet loss
//! appears as the delay of one retransmission.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use raftkv_test_support::process::{End, Host, Port};
use raftkv_test_support::random::Random;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};

use super::{Links, Map};

/// When what was lost is sent again, as TCP does at first.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// What is carried at once.
const CHUNK_BYTES: usize = 64 << 10;
/// Each proxy listens on this address, at the port of its target.
const PROXY_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Returns the host of a node. The `LD_PRELOAD` shim applies its source address.
pub(super) fn host(at: usize, mut variables: Vec<(String, String)>) -> Host {
    variables.push(("NEMESIS_SOURCE".to_owned(), format!("127.0.1.{}", at + 1)));
    Host { variables, ..Host::default() }
}

/// Returns the end that connects from an address.
fn source(address: IpAddr) -> End {
    match address {
        IpAddr::V4(ip) if ip.octets()[2] == 1 => End::Node(usize::from(ip.octets()[3]) - 1),
        _ => End::Clients,
    }
}

/// All proxies, which run on a thread of their own until this is dropped.
pub(crate) struct Proxies {
    impairment: watch::Sender<Map>,
    targets: Vec<[SocketAddr; 3]>,
    /// Dropped, it ends the thread.
    _running: oneshot::Sender<()>,
}

/// A way through a proxy.
#[derive(Clone, Debug)]
struct Link {
    from: End,
    to: End,
    target: SocketAddr,
    impairment: watch::Receiver<Map>,
}

impl Proxies {
    /// Starts a proxy for each port of each node.
    pub(crate) fn new(addresses: &[[SocketAddr; 3]]) -> Self {
        let (impairment, seen) = watch::channel(Map::new());
        let mut listeners = Vec::new();
        for (to, targets) in addresses.iter().enumerate() {
            for target in targets {
                let listener = std::net::TcpListener::bind((PROXY_HOST, target.port())).unwrap();
                listener.set_nonblocking(true).unwrap();
                listeners.push((listener, End::Node(to), *target));
            }
        }
        let (running, end) = oneshot::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                for (listener, to, target) in listeners {
                    let listener = TcpListener::from_std(listener).unwrap();
                    tokio::spawn(serve(listener, to, target, seen.clone()));
                }
                let _: Result<(), _> = end.await;
            });
        });
        Self { impairment, targets: addresses.to_vec(), _running: running }
    }
}

impl Links for Proxies {
    fn describe(&self) -> &'static str {
        "a proxy for each port"
    }

    fn route(&self, to: usize, port: Port) -> SocketAddr {
        (PROXY_HOST, self.targets[to][port as usize].port()).into()
    }

    fn set(&mut self, impairment: &Map) {
        self.impairment.send_replace(impairment.clone());
    }
}

async fn serve(listener: TcpListener, to: End, target: SocketAddr, map: watch::Receiver<Map>) {
    loop {
        // Out of file descriptors, mostly: whoever connects tries again.
        let Ok((stream, peer)) = listener.accept().await else { continue };
        let link = Link { from: source(peer.ip()), to, target, impairment: map.clone() };
        tokio::spawn(carry(stream, link));
    }
}

/// Carries one connection, until an end closes it or the weather resets it.
async fn carry(near: TcpStream, link: Link) -> io::Result<()> {
    let (mut reset, mut open) = (link.impairment.clone(), link.impairment.clone());
    let is_reset = |map: &Map| {
        [(link.from, link.to), (link.to, link.from)]
            .iter()
            .any(|way| map.get(way).is_some_and(|impairment| impairment.is_reset))
    };
    let is_open = |map: &Map| {
        [(link.from, link.to), (link.to, link.from)]
            .iter()
            .all(|way| map.get(way).is_none_or(|impairment| !impairment.is_cut))
    };
    let conversation = async {
        // To connect takes both directions.
        let _ = open.wait_for(is_open).await;
        let far = TcpStream::connect(link.target).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let ((near_read, near_write), (far_read, far_write)) =
            (near.into_split(), far.into_split());
        let there = pump(near_read, far_write, (link.from, link.to), link.impairment.clone());
        let back = pump(far_read, near_write, (link.to, link.from), link.impairment.clone());
        tokio::select! {
            ended = there => ended,
            ended = back => ended,
        }
    };
    tokio::select! {
        ended = conversation => ended,
        _ = reset.wait_for(is_reset) => Ok(()),
    }
}

async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    way: (End, End),
    mut impairment: watch::Receiver<Map>,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut random = Random::for_part(u64::from(from.peer_addr()?.port()), "loss");
    loop {
        let read = from.read(&mut chunk).await?;
        if read == 0 {
            return Ok(());
        }
        let of = |map: &Map| map.get(&way).copied().unwrap_or_default();
        let mut now = of(&impairment.borrow_and_update());
        if now.is_cut {
            let Ok(map) = impairment.wait_for(|map| !of(map).is_cut).await else { return Ok(()) };
            now = of(&map);
        }
        tokio::time::sleep(now.delay).await;
        while random.below_u64(100) < u64::from(now.loss) {
            tokio::time::sleep(RETRANSMISSION).await;
            now = of(&impairment.borrow());
        }
        to.write_all(&chunk[..read]).await?;
    }
}

//! TCP relay that adds a fixed delay in each direction, to stand in for a network between nodes.
//!
//! It reads on while earlier data waits, so it adds latency without limiting throughput.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use crate::common::Fallible;
use crate::common::load::block_on;
use crate::common::pacer::Timer;

/// A relay listens on this address, at its target's port. A node advertises its own port with the
/// host by which its peers know it, so that address leads through the relay too.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const BUFFER_BYTES: usize = 64 << 10;
/// The most chunks in flight in one direction.
const CHUNKS_MAX: usize = 1024;

/// A relay to one target. Its thread ends when this is dropped.
pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    _running: oneshot::Sender<()>,
}

impl Relay {
    pub(crate) fn start(target: SocketAddr, delay: Duration) -> Fallible<Self> {
        let address = SocketAddr::from((HOST, target.port()));
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let (running, dropped) = oneshot::channel();
        std::thread::spawn(move || {
            let served = block_on(async {
                tokio::select! {
                    failed = accept(TcpListener::from_std(listener)?, target, delay) => failed,
                    _ = dropped => Ok(()),
                }
            });
            served.expect("the relay accepts connections");
        });
        Ok(Self { address, _running: running })
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, delay: Duration) -> Fallible<()> {
    loop {
        let (client, _) = listener.accept().await?;
        // An error closes the connection, and the node reconnects.
        tokio::task::spawn_local(relay(client, target, delay));
    }
}

async fn relay(mut client: TcpStream, target: SocketAddr, delay: Duration) -> Fallible<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::try_join!(copy(from_client, to_server, delay), copy(from_server, to_client, delay))?;
    Ok(())
}

/// Copies one direction until it ends. Each chunk is written `delay` after it was read.
async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, delay: Duration) -> Fallible<()> {
    let (sender, mut in_flight) = mpsc::channel(CHUNKS_MAX);
    let read = async move {
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        while from.read_buf(&mut buffer).await? > 0 {
            sender.send((Instant::now() + delay, buffer.split())).await?;
            if buffer.capacity() < BUFFER_BYTES / 4 {
                buffer.reserve(BUFFER_BYTES);
            }
        }
        Fallible::Ok(())
    };
    let write = async {
        let timer = Timer::new()?;
        while let Some((due, chunk)) = in_flight.recv().await {
            if due > Instant::now() {
                timer.sleep_until(due).await?;
            }
            to.write_all(&chunk).await?;
        }
        Fallible::Ok(to.shutdown().await?)
    };
    tokio::try_join!(read, write)?;
    Ok(())
}

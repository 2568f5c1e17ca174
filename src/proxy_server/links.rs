//! The proxy's link to each node, on which its clients open their streams.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use raftkv_frontends::resp::link::{Halves, SharedLink};
use raftkv_proxy::Address;
use raftkv_proxy::link::Side;
use raftkv_proxy::protocol::{LINK_GREETING, Notice};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::debug;

use crate::shared::{DIAL_TIMEOUT, Shared};

/// A link, its other end, and the task that moves its bytes. Dropping it closes the link.
type Running = (SharedLink, SocketAddr, JoinSet<()>);
/// It is locked while the link is being opened.
type Entry = Arc<tokio::sync::Mutex<Option<Running>>>;

#[derive(Debug, Default)]
pub(crate) struct Links(Mutex<BTreeMap<Address, Entry>>);

impl Links {
    /// Opens a client's stream to a node.
    pub(crate) async fn open_stream(
        &self,
        shared: &Shared,
        node: &Address,
        client: SocketAddr,
    ) -> io::Result<Halves> {
        self.connect(shared, node).await?.open(client)
    }

    /// Returns the link to a node. Opens a new one if the last has failed, or the node has moved.
    pub(crate) async fn connect(&self, shared: &Shared, node: &Address) -> io::Result<SharedLink> {
        let entry = Arc::clone(self.entries().entry(node.clone()).or_default());
        let mut running = entry.lock().await;
        let at = shared.location(node)?;
        if let Some((link, ..)) = running.as_ref().filter(|it| !it.0.has_failed() && it.1 == at) {
            return Ok(link.clone());
        }
        Ok(running.insert(Box::pin(open_link(shared, node, at)).await?).0.clone())
    }

    /// Closes the link to a node that the proxy no longer uses.
    pub(crate) fn close(&self, node: &Address) {
        self.entries().remove(node);
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Address, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Opens a link, and waits until it is [proven](SharedLink::is_proven).
async fn open_link(shared: &Shared, node: &Address, at: SocketAddr) -> io::Result<Running> {
    let mut socket = shared.dial(node, at).await?;
    let (link, node) = (SharedLink::new(Side::Proxy), node.clone());
    let handshake = async {
        socket.write_all(LINK_GREETING).await?;
        socket.flush().await?;
        let mut answer = [0; b"@ready\r\n".len()];
        socket.read_exact(&mut answer).await?;
        if !matches!(Notice::parse(&answer), Ok(Some((Notice::Ready, _)))) {
            return Err(io::Error::other("it has refused a link"));
        }
        let carried = link.clone();
        let mut carry =
            Box::pin(async move { carried.run(socket.split(), pending(), || (), |_, _| ()).await });
        poll_fn(|context| match carry.as_mut().poll(context) {
            Poll::Pending if link.is_proven() => Poll::Ready(Ok(())),
            polled => polled,
        })
        .await?;
        Ok(carry)
    };
    let silent = || io::Error::other("its link passes no large packets; check the network's MTU");
    let carry = timeout(DIAL_TIMEOUT, handshake).await.map_err(|_| silent())??;
    let mut task = JoinSet::new();
    task.spawn(async move {
        if let Err(error) = carry.await {
            debug!(%node, %error, "the link to a node has ended");
        }
    });
    Ok((link, at, task))
}

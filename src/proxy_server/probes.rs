//! Probes every known node on a connection of its own, and publishes the route that results.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::anyhow;
use bytes::{Buf, BytesMut};
use raftkv_proxy::protocol::{Greeting, Header, NodeReport, Notice};
use raftkv_proxy::{Address, Move};
use raftkv_storage::random::SplitMix64;
use raftkv_support::tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::shared::Shared;

/// The time between probes varies, so that it cannot match the rhythm of a throttled node.
const INTERVAL_MS_MIN: u64 = 50;
const INTERVAL_MS_RANGE: u64 = 100;
/// After a network fault, a new connection recovers sooner than TCP's retransmissions do.
const RECONNECT_AFTER: Duration = Duration::from_secs(3);
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);
/// The lack of a node that serves is logged after this time, and then at this interval.
const OUTAGE_LOG_DELAY_MS: u64 = 2_000;
const OUTAGE_LOG_INTERVAL_MS: u64 = 30_000;
/// The same for a member that has never answered.
const UNREACHED_LOG_DELAY_MS: u64 = 5_000;
const UNREACHED_LOG_INTERVAL_MS: u64 = 600_000;
const REPORT_BYTES_MAX: usize = 1 << 20;

/// Keeps a probe running for each node. Returns only if the nodes are refused at the start.
pub(crate) async fn run(shared: &Arc<Shared>) -> anyhow::Error {
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::new());
    let (mut warn_at_ms, mut remind_at_ms) = (OUTAGE_LOG_DELAY_MS, UNREACHED_LOG_DELAY_MS);
    let mut has_served = false;
    loop {
        update(shared);
        let addresses = Vec::from_iter(shared.nodes().addresses().cloned());
        for (address, task) in running.extract_if(.., |address, _| !addresses.contains(address)) {
            tokio::task::AbortHandle::abort(&task);
            shared.links.close(&address);
        }
        while tasks.try_join_next().is_some() {}
        for address in addresses {
            let start = |address: &Address| tasks.spawn(probe(Arc::clone(shared), address.clone()));
            running.entry(address).or_insert_with_key(start);
        }
        let (route, now_ms) = (Arc::clone(&shared.route.borrow()), shared.now_ms());
        if let Some(reason) = shared.refusal()
            && !has_served
            && shared.options.exits_on_refusal
        {
            return anyhow!(reason);
        }
        has_served |= route.serving > 0;
        if route.serving == 0 || !shared.nodes().has_unreached_member() {
            remind_at_ms = now_ms + UNREACHED_LOG_DELAY_MS;
        } else if now_ms >= remind_at_ms {
            remind_at_ms = now_ms + UNREACHED_LOG_INTERVAL_MS;
            let nodes = shared.nodes().describe(now_ms);
            warn!(
                nodes,
                "the proxy has never reached some members, and cannot move clients to them; \
                 check their --advertise-host or --resp-peers, and the firewall"
            );
        }
        if route.serving > 0 {
            warn_at_ms = now_ms + OUTAGE_LOG_DELAY_MS;
        } else if now_ms >= warn_at_ms {
            warn_at_ms = now_ms + OUTAGE_LOG_INTERVAL_MS;
            let nodes = shared.nodes().describe(now_ms);
            warn!(nodes, "the proxy has no node that can serve its clients");
        }
        sleep(UPDATE_INTERVAL).await;
    }
}

fn update(shared: &Shared) {
    let mut nodes = shared.nodes();
    let (change, route) = (nodes.update(shared.now_ms()), nodes.route());
    shared.commit_index.store(nodes.commit_index(), Ordering::Relaxed);
    let before = Arc::clone(&shared.route.borrow());
    if *route == *before {
        return;
    }
    let clients = shared.metrics.clients.load(Ordering::Relaxed);
    if let (Some(old), Some(new)) = (before.cluster, route.cluster)
        && old != new
    {
        warn!(%old, %new, clients, "the nodes now form another cluster; disconnecting all clients");
    }
    match change {
        Some(Move { from: Some(from), to: Some(to), reason }) => {
            shared.metrics.moves.fetch_add(1, Ordering::Relaxed);
            info!(%from, %to, clients, reason, "moving the clients to another node");
        }
        Some(Move { to: Some(node), .. }) => info!(%node, clients, "the proxy has found a node"),
        Some(Move { reason, .. }) => warn!(clients, reason, "the proxy has lost its last node"),
        None => {}
    }
    shared.publish(Arc::new(route.clone()));
}

async fn probe(shared: Arc<Shared>, address: Address) {
    let mut random = SplitMix64::new(u64::from(address.port) ^ shared.now_ms());
    let mut interval =
        || Duration::from_millis(INTERVAL_MS_MIN + random.next_u64() % INTERVAL_MS_RANGE);
    loop {
        let mut has_answered = false;
        let Err(error) = converse(&shared, &address, &mut interval, &mut has_answered).await;
        // A node also closes a connection that has no login, or that CLIENT KILL names.
        if !has_answered && error.kind() != ErrorKind::WouldBlock {
            let is_too_old = error.kind() == ErrorKind::Unsupported;
            shared.nodes().note_failure(&address, error.to_string(), is_too_old, shared.now_ms());
            update(&shared);
            sleep(interval()).await;
        } else {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Probes a node until the connection fails. [`ErrorKind::WouldBlock`] means that the node hangs.
async fn converse(
    shared: &Shared,
    address: &Address,
    interval: &mut impl FnMut() -> Duration,
    has_answered: &mut bool,
) -> io::Result<std::convert::Infallible> {
    shared.nodes().note_probe(address, shared.now_ms());
    let mut stream = shared.dial(address).await?;
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    Greeting::default().encode(&mut output);
    loop {
        Header::Probe.encode(&mut output);
        let exchange = async {
            stream.write_all_buf(&mut output).await?;
            stream.flush().await?;
            read_report(&mut stream, &mut input).await
        };
        let report =
            timeout(RECONNECT_AFTER, exchange).await.map_err(|_| ErrorKind::WouldBlock)??;
        // Until its link works, the node counts as one that has not answered.
        if report.takes_links {
            let link = shared.links.connect(shared, address).await;
            link.inspect_err(|_| *has_answered = false)?;
        }
        shared.nodes().note_report(address, report, shared.now_ms());
        update(shared);
        *has_answered = true;
        // Reading meanwhile finds a killed node at once.
        if timeout(interval(), stream.read_buf(&mut input)).await.is_ok() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        shared.nodes().note_probe(address, shared.now_ms());
    }
}

async fn read_report(stream: &mut Stream, input: &mut BytesMut) -> io::Result<NodeReport> {
    loop {
        match Notice::parse(input) {
            Ok(Some((Notice::Ready, length))) => input.advance(length),
            Ok(Some((Notice::Report(report), length))) => {
                input.advance(length);
                return Ok(*report);
            }
            Ok(None) if input.len() < REPORT_BYTES_MAX => {
                if stream.read_buf(input).await? == 0 {
                    return Err(io::Error::other("it has closed the connection"));
                }
            }
            _ => return Err(unexpected(input)),
        }
    }
}

fn unexpected(input: &[u8]) -> io::Error {
    let line = input.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let is_too_old = line.starts_with(b"-ERR unknown command") || line.starts_with(b"-NOAUTH");
    let kind = if is_too_old { ErrorKind::Unsupported } else { ErrorKind::InvalidData };
    let line = line[..line.len().min(200)].escape_ascii();
    let advice = "name a node's Redis port, with rediss:// if it has TLS";
    io::Error::new(kind, format!("it answers '{line}' ({advice})"))
}

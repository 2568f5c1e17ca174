//! Finds a node at one of the addresses of its name, and exchanges probes with it.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raftkv_proxy::Address;
use raftkv_proxy::protocol::{Greeting, NodeReport, Notice};
use raftkv_support::resolver;
use raftkv_support::tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::shared::Shared;

/// After a network fault, a new connection recovers sooner than TCP's retransmissions do.
const RECONNECT_AFTER: Duration = Duration::from_secs(3);
const REPORT_BYTES_MAX: usize = 1 << 20;
/// Each address of a name is tried this much later than the one before it.
const STAGGER: Duration = Duration::from_millis(100);
/// The address that has just worked is tried alone for this long, which outlasts a lost packet.
/// Another address would replace the link, and break its streams.
const HEAD_START: Duration = Duration::from_millis(1_500);
/// A name is looked up at the first interval while its node serves, and else at the second.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);

/// A probe's connection, on which the node has answered.
pub(crate) struct Contact {
    pub(crate) at: SocketAddr,
    pub(crate) report: NodeReport,
    stream: Stream,
    input: BytesMut,
    output: BytesMut,
}

impl Contact {
    async fn open(shared: &Shared, node: &Address, at: SocketAddr) -> io::Result<Self> {
        let (stream, report) = (shared.dial(node, at).await?, NodeReport::default());
        let mut contact =
            Self { at, report, stream, input: BytesMut::new(), output: BytesMut::new() };
        Greeting::default().encode(&mut contact.output);
        contact.probe(shared).await.map(|()| contact)
    }

    /// Fetches a new report. [`ErrorKind::TimedOut`] means that the node may only be slow.
    pub(crate) async fn probe(&mut self, shared: &Shared) -> io::Result<()> {
        shared.describe_self().encode(&mut self.output);
        let exchange = async {
            self.stream.write_all_buf(&mut self.output).await?;
            self.stream.flush().await?;
            read_report(&mut self.stream, &mut self.input).await
        };
        self.report = timeout(RECONNECT_AFTER, exchange).await??;
        Ok(())
    }

    /// Waits for the next probe. Reading meanwhile finds a killed node at once.
    pub(crate) async fn wait(&mut self, time: Duration) -> io::Result<()> {
        match timeout(time, self.stream.read_buf(&mut self.input)).await {
            Ok(_) => Err(ErrorKind::UnexpectedEof.into()),
            Err(_) => Ok(()),
        }
    }
}

/// The error of the last lookup, if it has failed. It also changes with each new address.
pub(crate) type Lookups = watch::Sender<Option<String>>;

/// Keeps the addresses of a node's name current. No connection waits for this, except the first.
pub(crate) async fn look_up(shared: &Shared, node: &Address, lookups: &Lookups) -> Infallible {
    loop {
        let result = resolver::resolve(&node.host, node.port).await.map_err(|it| it.to_string());
        let (had_failed, error) = (lookups.borrow().is_some(), result.as_ref().err().cloned());
        let has_news = result.is_ok_and(|found| shared.locate(node, |it| it.note_lookup(found)));
        match &error {
            Some(error) if !had_failed => {
                warn!(%node, error, "cannot look up a node's name; using its last address, if any");
            }
            None if had_failed => info!(%node, "the lookup of a node's name works again"),
            _ => {}
        }
        shared.metrics.failed_lookups.fetch_add(error.is_some().into(), Ordering::Relaxed);
        let is_waited_for = shared.locate(node, |it| it.candidates().is_empty());
        lookups.send_if_modified(|last| {
            *last = error;
            has_news || is_waited_for
        });
        let next = Instant::now() + LOOKUP_INTERVAL;
        sleep(SEARCH_INTERVAL).await;
        while Instant::now() < next && !shared.is_in_trouble(node) {
            sleep(SEARCH_INTERVAL).await;
        }
    }
}

/// Returns the first of a node's addresses that answers, or the error of the most promising one.
/// `has_worked` means that the last connection has ended after an answer.
pub(crate) async fn find(
    shared: &Arc<Shared>,
    node: &Address,
    lookups: &Lookups,
    has_worked: bool,
) -> io::Result<Contact> {
    let has_choice = shared.locate(node, |it| it.candidates().len() > 1);
    if let Some(at) = shared.location(node).ok().filter(|_| has_worked && has_choice)
        && let Ok(Ok(contact)) = timeout(HEAD_START, Contact::open(shared, node, at)).await
    {
        return Ok(contact);
    }
    let mut news = lookups.subscribe();
    loop {
        let candidates = shared.locate(node, |it| it.candidates());
        if let Some(error) = news.borrow().as_ref().filter(|_| candidates.is_empty()) {
            return Err(io::Error::other(format!("cannot look up its name: {error}")));
        }
        let mut attempts = attempt(shared, node, &candidates);
        let race = async {
            let mut errors = Vec::new();
            while let Some((place, result)) = attempts.join_next().await.transpose()? {
                match result {
                    Ok(contact) => return Ok(contact),
                    Err(error) => errors.push((place, error)),
                }
            }
            let first = errors.into_iter().min_by_key(|(place, _)| *place);
            Err(first.expect("there is a candidate").1)
        };
        tokio::select! {
            result = race, if !candidates.is_empty() => return result,
            _ = news.changed() => {}
        }
    }
}

/// Waits until another address of the node answers better than `current`, where `id` has answered.
pub(crate) async fn find_better(
    shared: &Arc<Shared>,
    node: &Address,
    (current, id): (SocketAddr, &str),
) -> Contact {
    loop {
        sleep(2 * SEARCH_INTERVAL).await;
        if shared.locate(node, |it| it.lists(current)) && !shared.is_in_trouble(node) {
            continue;
        }
        let mut others = shared.locate(node, |it| it.candidates());
        others.retain(|address| *address != current);
        let mut attempts = attempt(shared, node, &others);
        while let Some(ended) = attempts.join_next().await {
            let Ok((_, Ok(other))) = ended else { continue };
            let now_ms = shared.running_ms();
            let old = shared.nodes().rating(node, now_ms);
            let new = Some(shared.nodes().rate(&other.report, now_ms));
            if shared.locate(node, |it| {
                it.preference(other.at, &other.report.node, new) > it.preference(current, id, old)
            }) {
                info!(%node, from = %current, to = %other.at, "a node's name has a new address");
                return other;
            }
        }
    }
}

/// Tries the addresses side by side, so that a silent one delays no other.
fn attempt(
    shared: &Arc<Shared>,
    node: &Address,
    addresses: &[SocketAddr],
) -> JoinSet<(u32, io::Result<Contact>)> {
    let attempts = (0..).zip(addresses).map(|(place, &at)| {
        let (shared, node) = (Arc::clone(shared), node.clone());
        async move {
            if place > 0 {
                sleep(place * STAGGER).await;
            }
            (place, Box::pin(Contact::open(&shared, &node, at)).await)
        }
    });
    attempts.collect()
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

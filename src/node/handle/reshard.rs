//! The requests of `raftkv cluster reshard`, and the thread that encodes a source's changes.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use raftkv_frontends::backend::Store;
use raftkv_frontends::{Error, Routing, Unavailable, barrier};
use raftkv_storage::keyspace::reshard::{self, Chunks, Sent};
use raftkv_storage::keyspace::{Reply, View};
use raftkv_storage::reshard::{Request, Step};
use raftkv_support::task;
use raftkv_support::vital::in_scope;
use tokio::sync::oneshot;

use super::Handle;
use crate::backup::archive::Source;
use crate::process::clock;
use crate::shared::NodeShared;
use crate::spanning::switch::Poller;

/// The encoder keeps the old versions of changed keys, so it ends if the command stops pulling.
const PULL_TIMEOUT: Duration = Duration::from_secs(90);
const BUSY: Error = Error::Unavailable(Unavailable::Busy);

/// The view for a new round, if the last one has ended, and the recipient of the next chunks.
type Pull = (Option<View>, oneshot::Sender<Vec<Reply>>);

/// The link to the encoder thread, between two pulls.
#[derive(Debug)]
pub(super) struct Encoder {
    /// The attempt, and the number of the next pull.
    next: (u64, u64),
    is_in_round: bool,
    pulls: mpsc::Sender<Pull>,
}

pub(super) async fn run(
    node: &Handle,
    request: Request,
    chunk: &[u8],
) -> Result<Vec<Reply>, Error> {
    match request {
        Request::Describe(groups) => describe(node, groups.into()).await,
        Request::Pull { id, number } => pull(node, id, number).await,
        Request::Load => node.execute(reshard::load(chunk)).await,
        Request::Step(step) => {
            // Without this connection, the group would depend on the command to end its pause.
            if let Step::Begin(record) = &step
                && record.pause_ms.is_none()
                && let Err(error) =
                    Poller::new(&record.coordinator).probe(record, &node.shared).await
            {
                return Ok(vec![Reply::error(format!(
                    "cannot reach the gRPC port of the first old shard ({error}); the nodes of \
                     both deployments must reach each other, and trust each other's CA"
                ))]);
            }
            node.execute(reshard::step(&step)).await
        }
    }
}

async fn current_view(node: &Handle) -> Result<View, Error> {
    barrier::attempt(node).await.map_err(|_| Error::NoLeader)?;
    Ok(node.freeze().await?.map_err(|_| BUSY)?.1)
}

async fn describe(node: &Handle, groups: usize) -> Result<Vec<Reply>, Error> {
    let (view, shared) = (current_view(node).await?, &node.shared);
    let facts = task::spawn_blocking(move || reshard::describe(&view, groups));
    let mut facts = facts.await.map_err(|_| BUSY)?;
    facts.forwards = shared.routing == Routing::Forward;
    facts.value_bytes_max = shared.limits.value_bytes();
    facts.obstacle = list_steps(facts.obstacle, shared);
    facts.time_ms = facts.time_ms.max(clock::wall_ms());
    Ok(vec![Reply::bulk(serde_json::to_vec(&facts).unwrap_or_default())])
}

/// Returns the steps that make this node fit to be a source, in an order that works. `data` names
/// the data that must be removed, and `--strict-slots` refuses the commands for that.
fn list_steps(data: Option<String>, shared: &NodeShared) -> Option<String> {
    let must_relax = data.is_some() && shared.has_strict_slots;
    let flags = [
        (must_relax || !shared.has_strict_slots, "with --strict-slots"),
        (shared.routing == Routing::Forward, "without --routing forward"),
        (shared.has_sentinel, "without --sentinel-port"),
    ];
    let flags = Vec::from_iter(flags.iter().filter(|it| it.0).map(|it| it.1)).join(" and ");
    let steps = [
        must_relax.then(|| "first restart every node without --strict-slots".to_owned()),
        data,
        (!flags.is_empty()).then(|| format!("restart every node {flags}")),
    ];
    steps.into_iter().flatten().reduce(|all, next| format!("{all}; then {next}"))
}

/// Returns no replies if this node has lost the encoder. After an error, the pull may be repeated.
async fn pull(node: &Handle, id: u64, number: u64) -> Result<Vec<Reply>, Error> {
    let mut stored = node.encoder.lock().await;
    if number == 0 {
        let (pulls, receiver) = mpsc::channel();
        let thread = std::thread::Builder::new().name("reshard".into());
        thread.spawn(in_scope(move || encode(id, &receiver))).map_err(|_| BUSY)?;
        *stored = Some(Encoder { next: (id, 0), is_in_round: false, pulls });
    }
    let Some(encoder) = stored.as_mut().filter(|it| it.next == (id, number)) else {
        return Ok(Vec::new());
    };
    let view = if encoder.is_in_round { None } else { Some(current_view(node).await?) };
    let (reply, chunks) = oneshot::channel();
    encoder.next.1 += 1;
    let _ = encoder.pulls.send((view, reply));
    let chunks = chunks.await.unwrap_or_default();
    encoder.is_in_round = chunks.last() == Some(&Reply::Integer(0));
    Ok(chunks)
}

/// Encodes one batch of chunks ahead of the pulls.
fn encode(id: u64, pulls: &mpsc::Receiver<Pull>) -> io::Result<()> {
    let (mut sent, next) = (Sent::default(), || pulls.recv_timeout(PULL_TIMEOUT).ok());
    let replies = |chunks: Chunks, is_last: bool| {
        let chunks = chunks.into_iter().map(|chunk| Reply::Bulk(chunk.into()));
        Vec::from_iter(chunks.chain([Reply::Integer(is_last.into())]))
    };
    while let Some((Some(view), reply)) = next() {
        let mut waiting = Some(reply);
        let mut send = |replies| {
            let sent =
                waiting.take().or_else(|| Some(next()?.1)).and_then(|it| it.send(replies).ok());
            sent.ok_or(io::Error::from(io::ErrorKind::TimedOut))
        };
        match sent.round(id, &view, &mut |chunks| send(replies(chunks, false))) {
            Ok(chunks) => send(replies(chunks, true))?,
            Err(error) if error.kind() == io::ErrorKind::TimedOut => break,
            Err(error) => return send(vec![Reply::error(error.to_string())]),
        }
    }
    Ok(())
}

//! Snapshot receiver: stores and decodes one transfer, whose chunks may arrive in several calls.
//!
//! A transfer belongs to a task, not to a call, so its partial file and keyspace outlive a broken
//! connection. The leader draws a random id for each file that it sends, and only a call with that
//! id, sender and term can add to the transfer. Two such calls carry the same bytes at the same
//! offsets, so a half-open call need not end before the next begins: repeated bytes are skipped.
//! One reader verifies the checksums of the whole file, however many calls have carried it.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raftkv_raft::Message;
use raftkv_replica::persist::{ReceivedSnapshot, restore};
use raftkv_storage::background::{Schedule, Throttle};
use raftkv_storage::fs::Place;
use raftkv_storage::snapshot::SnapshotReceiver;
use raftkv_storage::types::SnapshotMeta;
use raftkv_support::task;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tonic::Status;
use tracing::{error, info};

use super::{malformed, report_progress};
use crate::connection::incoming::{Event, Incoming};
use crate::connection::responses::lock;
use crate::events::Inbound;
use crate::shared::{TransportState, stopping};
use crate::wire::{self, Header, Malformed, proto};

/// The most snapshot chunks that may wait to be written.
const CHUNKS_WAITING_MAX: usize = 4;
/// Unless a transfer is urgent, the follower leaves its disk idle for this many times as long as it
/// uses it. It writes and reads each chunk, and the leader only reads it, so a leader with an equal
/// disk keeps most of it for its clients. A link that is slower than that is used in full.
const THROTTLE_FACTOR: u32 = 1;

type Chunk = proto::InstallSnapshotRequest;
type Outcome = Result<proto::InstallSnapshotResponse, Status>;

/// The incoming snapshot transfers of a node.
#[derive(Debug)]
pub(super) struct Transfers {
    shared: Arc<TransportState>,
    /// One snapshot is received at a time: each costs a file and a keyspace.
    slot: Arc<Semaphore>,
    /// The latest transfer, which dropping the sender cancels. It stays here after it has ended,
    /// because the leader may have missed the response.
    latest: Mutex<Option<(Transfer, oneshot::Sender<()>)>>,
}

/// A handle on the task of one transfer.
#[derive(Clone, Debug)]
struct Transfer {
    header: Header,
    id: u64,
    chunks: mpsc::Sender<Chunk>,
    received_bytes: Arc<AtomicU64>,
    outcome: watch::Receiver<Option<Outcome>>,
}

impl Transfers {
    pub(super) fn new(shared: Arc<TransportState>) -> Self {
        Self { shared, slot: Arc::new(Semaphore::new(1)), latest: Mutex::default() }
    }

    /// Returns the offset at which a transfer can continue.
    pub(super) fn offset(&self, header: Header, id: u64) -> Result<u64, Status> {
        let transfer = self.find(header, id).ok_or_else(unknown_transfer)?;
        Ok(transfer.received_bytes.load(Ordering::Acquire))
    }

    /// Serves one `InstallSnapshot` call, which begins a transfer or continues one.
    pub(super) async fn receive(
        &self,
        header: Header,
        first: Chunk,
        mut inbound: Incoming<Chunk>,
    ) -> Outcome {
        let transfer = match self.find(header, first.transfer) {
            Some(transfer) if first.offset > transfer.received_bytes.load(Ordering::Acquire) => {
                return Err(malformed(Malformed("snapshot offset beyond the received bytes")));
            }
            Some(transfer) => {
                info!(from = %header.from, offset = first.offset, "resuming snapshot transfer");
                transfer
            }
            None if first.offset > 0 => return Err(unknown_transfer()),
            None => self.begin(header, &first).await?,
        };
        let Transfer { chunks, mut outcome, .. } = transfer;
        tokio::select! {
            biased;
            ended = outcome.wait_for(Option::is_some) => {
                ended.ok().and_then(|it| it.clone()).unwrap_or_else(|| Err(stopping()))
            }
            Err(status) = self.read_call(header, first, &mut inbound, chunks) => Err(status),
        }
    }

    /// Returns the transfer with this sender, term and id, unless it has failed or was replaced.
    fn find(&self, header: Header, id: u64) -> Option<Transfer> {
        let transfer = lock(&self.latest).as_ref()?.0.clone();
        let has_failed = matches!(*transfer.outcome.borrow(), Some(Err(_)));
        let is_same = id != 0 && (transfer.header, transfer.id) == (header, id);
        (is_same && !has_failed).then_some(transfer)
    }

    /// Starts a transfer. A leader sends one at a time, so a transfer of the same or an earlier
    /// term is obsolete and is cancelled.
    async fn begin(&self, header: Header, first: &Chunk) -> Result<Transfer, Status> {
        let meta = wire::decode_snapshot_meta(first.meta.clone()).map_err(malformed)?;
        lock(&self.latest).take_if(|(latest, _)| latest.header.term <= header.term);
        // The cancelled transfer keeps the slot until it has freed its keyspace.
        let slot = Arc::clone(&self.slot).acquire_owned();
        let Ok(Ok(slot)) = tokio::time::timeout(self.shared.timeouts.stall(), slot).await else {
            return Err(Status::resource_exhausted("a snapshot is being received already"));
        };
        let (chunks, arriving) = mpsc::channel(1);
        let (ended, outcome) = watch::channel(None);
        let (cancel, superseded) = oneshot::channel();
        let (id, received_bytes) = (first.transfer, Arc::default());
        let transfer = Transfer { header, id, chunks, received_bytes, outcome };
        *lock(&self.latest) = Some((transfer.clone(), cancel));
        info!(from = %header.from, snapshot = %meta.last, "receiving snapshot");
        let (shared, received_bytes) = (self.shared.clone(), transfer.received_bytes.clone());
        task::spawn(async move {
            let (ordered, to_write) = mpsc::channel(CHUNKS_WAITING_MAX);
            let timeout = shared.timeouts.resume();
            let received = tokio::select! {
                biased;
                () = shared.inbound.closed() => {
                    ended.send_replace(Some(Err(stopping())));
                    return;
                }
                _ = superseded => Err(Status::aborted("superseded by a newer snapshot transfer")),
                Err(status) = merge_calls(arriving, ordered, &received_bytes, timeout) => {
                    Err(status)
                }
                written = write(shared.snapshot_dir.clone(), header, meta, to_write, slot) => {
                    written
                }
            };
            ended.send_replace(Some(install(&shared, header, received).await));
        });
        Ok(transfer)
    }

    /// Passes the chunks of one call to its transfer, for as long as that takes any.
    async fn read_call(
        &self,
        header: Header,
        mut chunk: Chunk,
        inbound: &mut Incoming<Chunk>,
        transfer: mpsc::Sender<Chunk>,
    ) -> Result<(), Status> {
        let id = chunk.transfer;
        loop {
            let (is_done, end) = (chunk.done, chunk.offset + chunk.data.len() as u64);
            if transfer.send(chunk).await.is_err() || is_done {
                return Ok(());
            }
            let next = next_chunk(&self.shared, inbound, Some(header)).await?;
            chunk = next.ok_or_else(|| {
                Status::cancelled("the snapshot stream ended before its last chunk")
            })?;
            if (chunk.transfer, chunk.offset) != (id, end) {
                return Err(malformed(Malformed("snapshot chunk out of order")));
            }
        }
    }
}

fn unknown_transfer() -> Status {
    Status::not_found("the follower has no part of this snapshot transfer")
}

/// Waits for the next chunk of a snapshot for as long as its bytes keep arriving.
pub(super) async fn next_chunk(
    shared: &TransportState,
    inbound: &mut Incoming<Chunk>,
    sender: Option<Header>,
) -> Result<Option<Chunk>, Status> {
    let stall = shared.timeouts.stall();
    let stalled = |_| Status::deadline_exceeded(format!("no snapshot data for {stall:?}"));
    loop {
        match tokio::time::timeout(stall, inbound.next()).await.map_err(stalled)?? {
            Event::Message(chunk) => return Ok(Some(chunk)),
            Event::Progress => report_progress(shared, sender).await?,
            Event::End => return Ok(None),
        }
    }
}

/// Passes on each byte of the calls' chunks once, up to the last chunk. Fails if no chunk has
/// arrived for `timeout`, and no call is open.
async fn merge_calls(
    mut arriving: mpsc::Receiver<Chunk>,
    ordered: mpsc::Sender<Chunk>,
    received_bytes: &AtomicU64,
    timeout: Duration,
) -> Result<(), Status> {
    loop {
        let mut chunk = match tokio::time::timeout(timeout, arriving.recv()).await {
            Ok(Some(chunk)) => chunk,
            // `Transfers` holds one sender, and each open call holds another.
            Err(_) if arriving.sender_strong_count() > 1 => continue,
            Ok(None) | Err(_) => {
                let reason = format!("the leader has not resumed the transfer for {timeout:?}");
                return Err(Status::deadline_exceeded(reason));
            }
        };
        let next = received_bytes.load(Ordering::Acquire);
        let repeated_bytes = next.saturating_sub(chunk.offset);
        if repeated_bytes > chunk.data.len() as u64 {
            continue;
        }
        chunk.data = chunk.data.slice(repeated_bytes as usize..);
        chunk.offset += repeated_bytes;
        received_bytes.store(next + chunk.data.len() as u64, Ordering::Release);
        let is_done = chunk.done;
        // If the writer has failed, its error ends the transfer.
        if ordered.send(chunk).await.is_err() || is_done {
            return Ok(());
        }
    }
}

/// Writes the chunks to a temporary file, which `persist` verifies and decodes as it grows.
/// That happens on a worker thread, and before Raft sees the snapshot.
async fn write(
    dir: Place,
    header: Header,
    meta: SnapshotMeta,
    mut chunks: mpsc::Receiver<Chunk>,
    permit: OwnedSemaphorePermit,
) -> Result<ReceivedSnapshot, Status> {
    let writing = task::spawn_blocking(move || {
        let (due, mut is_done) = (Schedule::default(), false);
        // The total size is unknown, so throttling is either on or off.
        let mut throttle = Throttle::new(due.clone(), 0).with_sleep_ratio(THROTTLE_FACTOR);
        let next_chunk = move |busy| {
            if is_done {
                return Ok(None);
            }
            let chunk = chunks.blocking_recv().ok_or(io::ErrorKind::ConnectionAborted)?;
            is_done = chunk.done;
            if chunk.hurry {
                due.set_all_due();
            } else {
                due.set_nothing_due();
            }
            throttle.pause_after_io(chunk.data.len(), busy);
            Ok(Some((chunk.offset, chunk.data)))
        };
        let decoded = SnapshotReceiver::create(&dir, &meta)?.finish_from(next_chunk, restore);
        let envelope = header.envelope(Message::InstallSnapshot { meta });
        // The permit stays with the snapshot even if the transfer is cancelled.
        decoded.map(|decoded| ReceivedSnapshot::new(decoded, envelope, permit))
    });
    let written = writing.await.map_err(|error| Status::internal(error.to_string()))?;
    written.map_err(|error| Status::internal(error.to_string()))
}

/// Delivers a received snapshot to the event loop, and waits for Raft's response.
async fn install(
    shared: &TransportState,
    header: Header,
    received: Result<ReceivedSnapshot, Status>,
) -> Outcome {
    let snapshot = received.inspect_err(|status| {
        // The leader logs this too, but the cause, such as a full disk, is often local.
        error!(
            from = %header.from, reason = status.message(),
            "transfer failed; no snapshot received"
        );
    })?;
    let response = shared.responses.expect_install(header.from);
    shared.deliver(Inbound::Snapshot(Box::new(snapshot))).await?;
    let response = tokio::time::timeout(shared.timeouts.install(), response)
        .await
        .map_err(|_| Status::deadline_exceeded("the snapshot was not installed in time"))?;
    response.map_err(|_| Status::aborted("the snapshot was not needed"))
}

//! Snapshot sender: streams the newest file, or a diskless snapshot, in one `InstallSnapshot` call.
//!
//! A worker thread produces the chunks, and runs only a few of them ahead of the connection.

use std::io::{self, Read};
use std::sync::Arc;

use raftkv_raft::Envelope;
use raftkv_replica::persist::DisklessSnapshot;
use raftkv_storage::fs::{DirectReader, Place};
use raftkv_storage::log::info;
use raftkv_storage::types::SnapshotMeta;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use crate::shared::TransportState;
use crate::wire::proto::raft_client::RaftClient;
use crate::wire::{self, Header, proto};

const CHUNK_BYTES: usize = 256 << 10;
/// A snapshot transfer should finish before the log grows by this many bytes. The install and the
/// catch-up take about as long again, and must end well before the retained log is compacted.
const LOG_GROWTH_MAX: usize = 64 << 20;
const PREFETCH_CHUNKS: usize = 4;

/// Sends `diskless`, or else the newest file, and waits until the follower has installed it.
///
/// A diskless transfer fails when memory gets short, because it keeps old values of keys in memory
/// for as long as the follower takes.
pub(super) async fn send(
    channel: Channel,
    shared: &Arc<TransportState>,
    envelope: &Envelope,
    diskless: Option<DisklessSnapshot>,
) -> Result<proto::InstallSnapshotResponse, Status> {
    let (path, meta) =
        shared.snapshot().ok_or_else(|| Status::not_found("there is no snapshot yet"))?;
    let meta = diskless.as_ref().map_or(meta, |snapshot| snapshot.meta().clone());
    let is_diskless = diskless.is_some();
    info!(peer = %envelope.to, snapshot = %meta.last, diskless = is_diskless, "sending snapshot");
    let (sender, receiver) = mpsc::channel(PREFETCH_CHUNKS);
    let (call, is_running) = oneshot::channel();
    let mut chunks = Chunks {
        header: Header::of(envelope, shared.cluster()),
        meta: Some(meta),
        offset: 0,
        pending: None,
        log_bytes_at_start: shared.log_bytes(),
        shared: Arc::clone(shared),
        sender,
        call,
    };
    let producing = shared.runtime.spawn_blocking(move || match diskless {
        Some(snapshot) => chunks.encode(snapshot),
        None => chunks.read(&path).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot read the snapshot: {error}"))
        }),
    });
    let (mut client, mut memory) = (RaftClient::new(channel), shared.is_memory_short.subscribe());
    // The view is gone once the producer has ended, while the follower may still be installing.
    let shortage = async {
        let _ = memory.wait_for(|is_short| *is_short).await;
        is_diskless && !producing.is_finished()
    };
    let answer = tokio::select! {
        answer = client.install_snapshot(ReceiverStream::new(receiver)) => answer,
        true = shortage => {
            Err(Status::resource_exhausted("memory is short, so the next attempt sends the file"))
        }
    };
    drop(is_running);
    // A failed producer ends the stream early, which the peer reports only as an incomplete file.
    // A read that hangs must not block the next attempt.
    if let Ok(produced) = tokio::time::timeout(shared.timeouts.call(), producing).await
        && let Err(error) = produced.map_err(|error| Status::internal(error.to_string()))?
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(Status::internal(error.to_string()));
    }
    Ok(answer?.into_inner())
}

/// Turns the bytes of a snapshot into messages. It fails with `BrokenPipe` once the call has ended,
/// whose result then has the cause.
struct Chunks {
    header: Header,
    /// Only the first message carries it.
    meta: Option<SnapshotMeta>,
    offset: u64,
    /// The latest chunk, which is held until it is known whether it is the last.
    pending: Option<Vec<u8>>,
    log_bytes_at_start: usize,
    shared: Arc<TransportState>,
    sender: mpsc::Sender<proto::InstallSnapshotRequest>,
    /// Closed when the call has ended. The connection may keep `sender` open for longer.
    call: oneshot::Sender<()>,
}

impl Chunks {
    fn read(&mut self, path: &Place) -> io::Result<()> {
        let file = path.open().map_err(io::Error::other)?;
        let (length, mut read) = (file.len()?, 0);
        let mut file = DirectReader::new(file)?;
        while read < length {
            let mut data = Vec::with_capacity(CHUNK_BYTES);
            match (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut data)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes => read += bytes as u64,
            }
            self.push(Some(data), length)?;
        }
        self.push(None, length)
    }

    fn encode(&mut self, snapshot: DisklessSnapshot) -> io::Result<()> {
        let length = snapshot.estimated_bytes();
        snapshot.encode(|data| self.push(Some(data), length))?;
        self.push(None, length)
    }

    /// Takes the next chunk of about `length` bytes in all, or `None` after the last. Waits until
    /// the previous chunk is queued.
    fn push(&mut self, next: Option<Vec<u8>>, length: u64) -> io::Result<()> {
        let Some(data) = std::mem::replace(&mut self.pending, next) else { return Ok(()) };
        let (shared, offset, is_last) = (&self.shared, self.offset, self.pending.is_none());
        self.offset += data.len() as u64;
        // The follower must not throttle a transfer on which commits depend, or one that progresses
        // more slowly than the log grows.
        let log_growth = shared.log_bytes().wrapping_sub(self.log_bytes_at_start);
        let is_urgent = !shared.has_quorum() || is_late(log_growth, offset, length);
        let (header, meta) = (self.header, self.meta.take());
        let mut chunk =
            wire::encode_chunk(header, meta.as_ref(), offset, data.into(), is_last, is_urgent);
        wire::stamp(&mut chunk.header, shared.incarnation());
        shared.runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.call.closed() => Err(io::ErrorKind::BrokenPipe.into()),
                sent = self.sender.send(chunk) => sent.or(Err(io::ErrorKind::BrokenPipe.into())),
            }
        })
    }
}

/// Returns whether the fraction of the file sent is below the fraction of [`LOG_GROWTH_MAX`] used.
fn is_late(log_growth: usize, sent: u64, length: u64) -> bool {
    log_growth as u128 * u128::from(length) > u128::from(sent) * LOG_GROWTH_MAX as u128
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_is_late_when_the_log_grows_faster_than_it_progresses() {
        assert!(!is_late(0, 0, 1_000), "the log has not grown");
        assert!(!is_late(LOG_GROWTH_MAX / 2, 500, 1_000));
        assert!(is_late(LOG_GROWTH_MAX / 2, 499, 1_000));
        assert!(is_late(usize::MAX, u64::MAX, u64::MAX), "there is no time left");
    }
}

//! Snapshot sender: streams the newest file, or a diskless snapshot, to a follower.
//!
//! A worker thread produces the chunks, and runs only a few of them ahead of the connection.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use raftkv_raft::Envelope;
use raftkv_replica::persist::DisklessSnapshot;
use raftkv_storage::fs::{DirectReader, Place};
use raftkv_storage::types::SnapshotMeta;
use ring::rand::{self, SystemRandom};
use tokio::sync::{mpsc, watch};
use tonic::Status;
use tracing::info;

use super::resume::Transfer;
use crate::connection::connector::Connector;
use crate::shared::TransportState;
use crate::wire::{self, Header, proto};

const CHUNK_BYTES: usize = 256 << 10;
/// A transfer should finish before the log has grown by the leader's log retention divided by this
/// number. The log between two snapshots already takes up to four fifths of the retention.
const RETENTION_PARTS: usize = 8;
/// The log may grow by this many bytes during a throttled transfer, however small the retention is.
const LOG_GROWTH_MIN: usize = 64 << 20;
const PREFETCH_CHUNKS: usize = 4;

/// Sends `diskless`, or else the newest file, and waits until the follower has installed it.
pub(super) async fn send(
    connector: &Connector,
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
    let (progress, mut progressed) = watch::channel(());
    let id = rand::generate(&SystemRandom::new()).map(|it| u64::from_le_bytes(it.expose()));
    let id = id.map_err(|_| Status::internal("the system provides no random numbers"))?;
    let header = Header::of(envelope, shared.cluster());
    let transfer = Transfer { connector, shared, header, id, index: meta.last.index };
    let mut chunks = Chunks {
        header,
        transfer: id,
        meta: Some(meta),
        offset: 0,
        pending: None,
        log_bytes_at_start: shared.log_bytes(),
        shared: Arc::clone(shared),
        sender,
        progress,
    };
    let producing = shared.runtime.spawn_blocking(move || match diskless {
        Some(snapshot) => chunks.encode(snapshot),
        None => chunks.read(&path).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot read the snapshot: {error}"))
        }),
    });
    let (memory, stall) = (shared.is_memory_short.subscribe(), shared.timeouts.install());
    let answer = tokio::select! {
        answer = transfer.run(receiver) => answer,
        Some(status) = supervise(memory, &mut progressed, stall), if is_diskless => Err(status),
    };
    // A failed producer ends the stream early, which the peer reports only as an incomplete file.
    // A read that hangs must not block the next attempt.
    if let Ok(produced) = tokio::time::timeout(shared.timeouts.call(), producing).await
        && let Err(error) = produced.map_err(|error| Status::internal(error.to_string()))?
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(Status::internal(error.to_string()));
    }
    answer
}

/// Returns the reason to abort a diskless transfer, or `None` once all of it is encoded. Until then
/// it keeps old values of keys in memory, for as long as the follower takes.
async fn supervise(
    mut is_memory_short: watch::Receiver<bool>,
    progress: &mut watch::Receiver<()>,
    stall: Duration,
) -> Option<Status> {
    loop {
        tokio::select! {
            _ = is_memory_short.wait_for(|is_short| *is_short) => {
                let reason = "memory is short, so the next attempt sends the file";
                return Some(Status::resource_exhausted(reason));
            }
            changed = tokio::time::timeout(stall, progress.changed()) => {
                let Ok(changed) = changed else {
                    let reason = format!("the follower has taken no data for {stall:?}");
                    return Some(Status::deadline_exceeded(reason));
                };
                changed.ok()?;
            }
        }
    }
}

/// Turns the bytes of a snapshot into messages. It fails with `BrokenPipe` once the transfer has
/// ended, whose result then has the cause.
struct Chunks {
    header: Header,
    transfer: u64,
    /// Only the first message carries it.
    meta: Option<SnapshotMeta>,
    offset: u64,
    /// The latest chunk, which is held until it is known whether it is the last.
    pending: Option<Vec<u8>>,
    log_bytes_at_start: usize,
    shared: Arc<TransportState>,
    sender: mpsc::Sender<proto::InstallSnapshotRequest>,
    /// Notified of each chunk.
    progress: watch::Sender<()>,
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

    /// Takes the next chunk, or `None` after the last, and waits until the previous one is queued.
    /// `total_bytes` estimates the size of the whole snapshot.
    fn push(&mut self, next: Option<Vec<u8>>, total_bytes: u64) -> io::Result<()> {
        let Some(data) = std::mem::replace(&mut self.pending, next) else { return Ok(()) };
        let (shared, offset, is_last) = (&self.shared, self.offset, self.pending.is_none());
        self.offset += data.len() as u64;
        // The follower must not throttle a transfer on which commits depend, or one that progresses
        // more slowly than the log grows.
        let log_growth = shared.log_bytes().wrapping_sub(self.log_bytes_at_start);
        let is_urgent = !shared.has_quorum()
            || is_late((log_growth, shared.log_retention_bytes()), (offset, total_bytes));
        let (header, meta) = (self.header, self.meta.take());
        let mut chunk =
            wire::encode_chunk(header, meta.as_ref(), offset, data.into(), is_last, is_urgent);
        chunk.transfer = self.transfer;
        wire::stamp(&mut chunk.header, shared.incarnation());
        self.progress.send_replace(());
        self.sender.blocking_send(chunk).or(Err(io::ErrorKind::BrokenPipe.into()))
    }
}

/// Returns whether, at the rates so far, the log will exceed its allowed growth before the transfer
/// ends.
fn is_late((log_growth, retention_bytes): (usize, usize), (sent, length): (u64, u64)) -> bool {
    let allowance = (retention_bytes / RETENTION_PARTS).max(LOG_GROWTH_MIN);
    log_growth as u128 * u128::from(length) > u128::from(sent) * allowance as u128
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn diskless_transfer_may_be_slow_but_must_not_stall() {
        let (second, memory) = (Duration::from_secs(1), watch::Sender::new(false));
        for (pause, expected) in [(59, None), (61, Some(tonic::Code::DeadlineExceeded))] {
            let (progress, mut progressed) = watch::channel(());
            tokio::spawn(async move {
                for _ in 0..5 {
                    progress.send_replace(());
                    tokio::time::sleep(pause * second).await;
                }
            });
            let status = supervise(memory.subscribe(), &mut progressed, 60 * second).await;
            assert_eq!(status.map(|status| status.code()), expected);
        }
    }

    #[test]
    fn transfer_is_late_when_the_log_grows_faster_than_it_progresses() {
        assert!(!is_late((0, 0), (0, 1_000)), "the log has not grown");
        for (half, retention) in [(32 << 20, 0), (1 << 30, 16 << 30)] {
            assert!(!is_late((half, retention), (500, 1_000)));
            assert!(is_late((half, retention), (499, 1_000)));
        }
        assert!(is_late((usize::MAX, usize::MAX), (u64::MAX, u64::MAX)), "there is no time left");
    }
}

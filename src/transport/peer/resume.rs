//! Resumption of a snapshot transfer: sends its chunks in as many calls as the link requires.
//!
//! The leader keeps the chunks that may be in flight. When a call fails, it asks the follower for
//! the offset that has arrived, and repeats the chunks from there. The snapshot is thus read or
//! encoded only once, and a newer one does not disturb it. Raft sees one long transfer, and retains
//! the log after the snapshot within its usual limits.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tracing::{info, warn};

use super::reason;
use crate::connection::connector::Connector;
use crate::shared::TransportState;
use crate::wire::proto::raft_client::RaftClient;
use crate::wire::{Header, proto};

/// Covers the follower's flow-control window of 8 MiB, and the queues at both ends.
const REPLAY_BYTES: u64 = 12 << 20;
/// The delay before each attempt to reach the follower after a failed call.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

type Chunk = proto::InstallSnapshotRequest;

/// One outgoing transfer.
pub(super) struct Transfer<'a> {
    pub(super) connector: &'a Connector,
    pub(super) shared: &'a TransportState,
    pub(super) header: Header,
    pub(super) id: u64,
    /// The snapshot's last included index.
    pub(super) index: u64,
}

impl Transfer<'_> {
    /// Sends the chunks, and waits until the follower has installed them. If the transfer cannot
    /// continue, returns the error of its last call.
    pub(super) async fn run(
        &self,
        produced: mpsc::Receiver<Chunk>,
    ) -> Result<proto::InstallSnapshotResponse, Status> {
        let mut chunks = ReplayBuffer { produced, recent: VecDeque::new() };
        let mut client = RaftClient::new(self.connector.new_channel());
        let (mut offset, mut progressed_at) = (0, Instant::now());
        loop {
            let (sender, receiver) = mpsc::channel(1);
            let answer = tokio::select! {
                answer = client.install_snapshot(ReceiverStream::new(receiver)) => answer,
                never = chunks.feed(offset, sender) => match never {},
            };
            let status = match answer {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if is_refusal(&status) || chunks.has_failed() => return Err(status),
                Err(status) => status,
            };
            let peer = self.header.to;
            warn!(%peer, error = reason(&status), "snapshot transfer interrupted");
            let asking = tokio::time::timeout(self.shared.timeouts.resume(), self.ask_offset());
            let Ok(Some((connected, received))) = asking.await else { return Err(status) };
            if received > offset {
                progressed_at = Instant::now();
            }
            if !chunks.covers(received) || progressed_at.elapsed() > self.shared.timeouts.resume() {
                return Err(status);
            }
            (client, offset) = (connected, received);
            info!(%peer, offset, "resuming snapshot transfer");
        }
    }

    /// Reconnects until the follower answers, and returns the connection and the follower's offset.
    /// Returns `None` if the follower cannot resume, or if the entries after the snapshot are gone.
    async fn ask_offset(&self) -> Option<(RaftClient<Channel>, u64)> {
        loop {
            tokio::time::sleep(RECONNECT_DELAY).await;
            if self.shared.log_floor() > self.index {
                return None;
            }
            let mut client = RaftClient::new(self.connector.new_channel());
            let header = self.header.stamped(self.shared.incarnation());
            let request = proto::GetSnapshotOffsetRequest { header, transfer: self.id };
            match self.connector.open_stream(client.get_snapshot_offset(request)).await {
                Ok(response) => return Some((client, response.get_ref().offset)),
                Err(status) if is_refusal(&status) => return None,
                Err(_) => {}
            }
        }
    }
}

/// Returns whether a status comes from a follower that would give it again, not from a broken link.
fn is_refusal(status: &Status) -> bool {
    use Code::{FailedPrecondition, InvalidArgument, NotFound, PermissionDenied, Unimplemented};

    [FailedPrecondition, InvalidArgument, NotFound, PermissionDenied, Unimplemented]
        .contains(&status.code())
}

/// The chunks of a snapshot, of which the latest can be sent again.
struct ReplayBuffer {
    produced: mpsc::Receiver<Chunk>,
    /// Consecutive chunks, up to the latest that was produced.
    recent: VecDeque<Chunk>,
}

impl ReplayBuffer {
    /// Feeds a call, beginning with the chunk that contains `offset`, and then ends its stream.
    /// No chunk is lost if this is cancelled.
    async fn feed(&mut self, offset: u64, call: mpsc::Sender<Chunk>) -> Infallible {
        let first = self.recent.partition_point(|chunk| chunk.offset <= offset).saturating_sub(1);
        for chunk in self.recent.range(first..) {
            let _ = call.send(chunk.clone()).await;
        }
        while let Ok(slot) = call.reserve().await
            && let Some(chunk) = self.produced.recv().await
        {
            self.recent.retain(|old| old.offset + REPLAY_BYTES >= chunk.offset);
            self.recent.push_back(chunk.clone());
            slot.send(chunk);
        }
        drop(call);
        std::future::pending().await
    }

    /// Returns whether a call can continue at an offset that the follower has named.
    fn covers(&self, offset: u64) -> bool {
        let ends = self.recent.front().zip(self.recent.back());
        ends.is_some_and(|(oldest, latest)| {
            (oldest.offset..=latest.offset + latest.data.len() as u64).contains(&offset)
        })
    }

    /// Returns whether the producer has ended before the last chunk.
    fn has_failed(&self) -> bool {
        let is_complete = self.recent.back().is_some_and(|chunk| chunk.done);
        self.produced.is_closed() && self.produced.is_empty() && !is_complete
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const MEBIBYTE: u64 = 1 << 20;

    /// Returns the offsets, in mebibytes, of the chunks that a call gets before it breaks.
    async fn call(chunks: &mut ReplayBuffer, offset: u64, count: usize) -> Vec<u64> {
        let (sender, mut receiver) = mpsc::channel::<Chunk>(1);
        let mut offsets = Vec::new();
        let reading = async {
            while offsets.len() < count
                && let Some(chunk) = receiver.recv().await
            {
                offsets.push(chunk.offset / MEBIBYTE);
            }
        };
        tokio::select! {
            () = reading => offsets,
            never = chunks.feed(offset, sender) => match never {},
        }
    }

    #[tokio::test]
    async fn only_offsets_of_recent_chunks_are_resumed() {
        let (producer, produced) = mpsc::channel(20);
        let data = Bytes::from(vec![0; MEBIBYTE as usize]);
        for at in 0..20 {
            let (offset, data, done) = (at * MEBIBYTE, data.clone(), at == 19);
            producer.try_send(Chunk { offset, data, done, ..Chunk::default() }).unwrap();
        }
        drop(producer);
        let mut chunks = ReplayBuffer { produced, recent: VecDeque::new() };
        assert!(!chunks.covers(0), "nothing was sent");
        assert_eq!(call(&mut chunks, 0, 3).await, [0, 1, 2]);
        assert_eq!(call(&mut chunks, MEBIBYTE + 1, 99).await, Vec::from_iter(1..20));
        assert_eq!(call(&mut chunks, 20 * MEBIBYTE, 99).await, [19], "the response was lost");
        assert!(!chunks.has_failed());
        let offsets = [7 * MEBIBYTE - 1, 7 * MEBIBYTE, 20 * MEBIBYTE, 20 * MEBIBYTE + 1, u64::MAX];
        assert_eq!(offsets.map(|it| chunks.covers(it)), [false, true, true, false, false]);
    }
}

//! Packets: many small frames share one gRPC message, and a large frame is split over several.
//!
//! Large frames are encoded and decoded on a worker thread. The runtime thread copies one packet at
//! a time, so no request or reply delays heartbeats.

use bytes::Bytes;
use prost::Message as _;
use raftkv_replica::router::Frame;
use raftkv_storage::keyspace::acl::{CallerDecoder, CallerEncoder};
use raftkv_support::contain;
use tokio::sync::mpsc;
use tonic::Status;

use super::codec::proto::{self, Packet};
use super::codec::{self, Message};

/// The most bytes of frames in a packet.
const PAYLOAD_BYTES: usize = 256 << 10;
/// The size limit of a packet, with the length prefixes of its frames.
pub(super) const PACKET_BYTES_MAX: usize = 2 * PAYLOAD_BYTES;
/// The packets that may wait for HTTP/2 flow control.
pub(super) const PACKETS_QUEUED: usize = 2;

/// Sends frames in order, waiting while the stream is full.
pub(super) async fn write<M: Message>(
    frames: Vec<Frame<M>>,
    stream: &mpsc::Sender<Packet>,
) -> Result<(), Status> {
    let (mut packet, mut packet_bytes) = (Packet::default(), 0);
    let mut callers = CallerEncoder::default();
    packet.frames.reserve(frames.len());
    for frame in frames {
        let frame = if frame.message.is_costly() {
            offload(move || codec::encode(frame, &mut CallerEncoder::default())).await?
        } else {
            codec::encode(frame, &mut callers)
        };
        let frame_bytes = frame.encoded_len();
        if packet_bytes > 0 && packet_bytes + frame_bytes > PAYLOAD_BYTES {
            send(std::mem::take(&mut packet), stream).await?;
            packet_bytes = 0;
        }
        if frame_bytes > PAYLOAD_BYTES {
            write_parts(frame, stream).await?;
        } else {
            packet_bytes += frame_bytes;
            packet.frames.push(frame);
        }
    }
    if packet.frames.is_empty() { Ok(()) } else { send(packet, stream).await }
}

async fn write_parts(frame: proto::Frame, stream: &mpsc::Sender<Packet>) -> Result<(), Status> {
    let mut rest = Bytes::from(offload(move || frame.encode_to_vec()).await?);
    while !rest.is_empty() {
        let part = rest.split_to(rest.len().min(PAYLOAD_BYTES));
        send(Packet { part, is_last_part: rest.is_empty(), ..Packet::default() }, stream).await?;
        tokio::task::yield_now().await;
    }
    Ok(())
}

pub(super) async fn send(packet: Packet, stream: &mpsc::Sender<Packet>) -> Result<(), Status> {
    stream.send(packet).await.map_err(|_| Status::unavailable("the stream is closed"))
}

/// Turns the packets of one stream back into frames.
pub(super) struct Reader {
    parts: Vec<Bytes>,
    frame_bytes_max: usize,
}

impl Reader {
    pub(super) fn new(frame_bytes_max: usize) -> Self {
        Self { parts: Vec::new(), frame_bytes_max }
    }

    /// Returns the frames that a packet completes.
    pub(super) async fn read<M: Message>(
        &mut self,
        Packet { frames, part, is_last_part, .. }: Packet,
    ) -> Result<Vec<Frame<M>>, Status> {
        let malformed = || Status::invalid_argument("malformed forwarding frame");
        if part.is_empty() {
            let mut callers = CallerDecoder::default();
            let decoded = frames.into_iter().map(|frame| codec::decode(frame, &mut callers));
            return decoded.collect::<Option<_>>().ok_or_else(malformed);
        }
        if !is_last_part && part.len() != PAYLOAD_BYTES {
            return Err(malformed());
        }
        if self.parts.len() * PAYLOAD_BYTES + part.len() > self.frame_bytes_max {
            return Err(Status::invalid_argument(format!(
                "forwarding frame exceeds {} bytes; --max-value-bytes must agree on all nodes",
                self.frame_bytes_max
            )));
        }
        self.parts.push(part);
        if !is_last_part {
            return Ok(Vec::new());
        }
        let parts = std::mem::take(&mut self.parts);
        let frame = offload(move || {
            let whole = Bytes::from(parts.concat());
            drop(parts);
            codec::decode(proto::Frame::decode(whole).ok()?, &mut CallerDecoder::default())
        });
        Ok(vec![frame.await?.ok_or_else(malformed)?])
    }
}

async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let result = contain::on_worker("forwarding stream", work).await;
    result.ok_or_else(|| Status::internal("the worker for a large frame has failed"))
}

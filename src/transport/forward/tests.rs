//! Tests of packing, splitting and validating frames.

use std::sync::Arc;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::sync::mpsc;
use tonic::Status;

use super::codec::proto::Packet;
use super::codec::{self, Message};
use super::packets::{self, PACKET_BYTES_MAX, Reader};
use crate::replica::{Outcome, RequestId};
use crate::router::{Frame, Tag, ToFollower, ToLeader};

const TAG: Tag = Tag { request: RequestId(7), attempt: 1 };

/// Returns the messages as they arrive, and the number of packets.
async fn transfer<M: Message>(
    messages: Vec<M>,
    bytes_max: usize,
) -> Result<(Vec<M>, usize), Status> {
    let frames =
        (0..).zip(messages).map(|(sequence, message)| Frame { link: 1, sequence, message });
    let (sender, mut stream) = mpsc::channel(100);
    packets::write(frames.collect(), &sender).await?;
    let (mut reader, mut messages, count) = (Reader::new(bytes_max), Vec::new(), stream.len());
    while let Ok(packet) = stream.try_recv() {
        assert!(prost::Message::encoded_len(&packet) <= PACKET_BYTES_MAX);
        messages.extend(reader.read(packet).await?.into_iter().map(|frame| frame.message));
    }
    Ok((messages, count))
}

fn set(bytes: usize) -> ToLeader {
    let mut batch = Batch::new();
    batch.push(lookup(b"set").expect("a command"), &[b"k", &vec![0; bytes]]);
    ToLeader::Execute { tag: TAG, dedup_id: None, batch: Arc::new(batch) }
}

#[tokio::test]
async fn small_requests_share_a_packet() -> Result<(), Status> {
    let (messages, packets) = transfer(vec![set(100); 500], 0).await?;
    assert_eq!((messages.len(), packets), (500, 1));
    Ok(())
}

#[tokio::test]
async fn outcomes_of_any_size_arrive_in_order() -> Result<(), Status> {
    use Unavailable::{Busy, Loading, NoSpace, Overloaded, Stopping, TooLarge};
    let sizes = [1, 200 << 10, 200 << 10, 5 << 20, 0, 256 << 10];
    let mut sent: Vec<Outcome> = sizes.map(|bytes| Ok(vec![Reply::bulk(vec![1; bytes])])).into();
    let leader = "B".parse().expect("an id");
    sent.extend([Error::Unknown, Error::NoLeader, Error::NotLeader { leader }].map(Err));
    let reasons = [Busy, Loading, NoSpace, Overloaded, Stopping, TooLarge];
    sent.extend(reasons.map(Error::Unavailable).map(Err));
    let response = |outcome| ToFollower::Response { tag: TAG, applied: 3, outcome };
    let (messages, _) = transfer(sent.iter().cloned().map(response).collect(), 6 << 20).await?;
    let received = messages.into_iter().filter_map(|message| match message {
        ToFollower::Response { tag: TAG, applied: 3, outcome } => Some(outcome),
        _ => None,
    });
    assert!(received.eq(sent));
    Ok(())
}

#[tokio::test]
async fn oversized_request_names_the_flag() {
    let error = transfer(vec![set(2 << 20)], 1 << 20).await.map(drop).expect_err("too large");
    assert!(error.message().contains("--max-value-bytes"), "{error}");
}

#[tokio::test]
async fn only_valid_blocking_calls_are_accepted() {
    let valid = ["BLPOP k 0", "XREAD BLOCK 0 STREAMS s $"];
    let invalid = ["GET k", "BLPOP", "BLPOP k soon", "BLMPOP 0 9 k LEFT", "XREAD STREAMS s 0"];
    for line in valid.into_iter().chain(invalid) {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let call = Call::new(lookup(words[0]).expect("a command"), &words[1..]).into();
        let result = transfer(vec![ToLeader::Block { tag: TAG, call }], 0).await;
        assert_eq!(result.is_ok(), valid.contains(&line), "{line}");
    }
}

#[tokio::test]
async fn malformed_packets_are_rejected() {
    let part = Bytes::from_static(b"\xff\xff");
    let response = codec::encode(Frame { link: 1, sequence: 0, message: ToFollower::Reset });
    for packet in [
        Packet { frames: vec![response], ..Packet::default() },
        Packet { part: part.clone(), ..Packet::default() },
        Packet { part, is_last_part: true, ..Packet::default() },
    ] {
        assert!(Reader::new(1 << 20).read::<ToLeader>(packet).await.is_err());
    }
}

//! Tests of packing, splitting and validating frames.

use std::sync::Arc;

use bytes::Bytes;
use raftkv_replica::router::{Frame, Tag, ToFollower, ToLeader};
use raftkv_replica::{Outcome, RequestId};
use raftkv_storage::keyspace::acl::{Caller, CallerEncoder, Operation, Rules, Users};
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::memory::WorkingMemory;
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::keyspace::{Reply, reply_codec};
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::sync::mpsc;
use tonic::Status;

use super::codec::proto::piece::Content;
use super::codec::proto::{Begin, Packet};
use super::codec::{self, Message};
use super::events::Downstream;
use super::offered::Offered;
use super::packets::{self, PACKET_BYTES_MAX, Reader};
use super::pieces::{Joiner, Splitter};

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
async fn isolated_read_is_isolated_on_the_leader_too() -> Result<(), Status> {
    for is_isolated in [false, true] {
        let mut batch = Batch::new();
        batch.push(lookup(b"get").expect("a command"), &[b"k"]);
        if is_isolated {
            batch.isolate_reads();
        }
        let sent = ToLeader::Execute { tag: TAG, dedup_id: None, batch: Arc::new(batch) };
        let (messages, _) = transfer(vec![sent], 0).await?;
        let [ToLeader::Execute { batch, .. }] = &messages[..] else { panic!("{messages:?}") };
        assert_eq!(batch.is_isolated(), is_isolated);
    }
    Ok(())
}

#[test]
fn request_whose_decoding_panics_is_cancelled_and_reported() {
    let decoded = codec::request_or_cancel(TAG, || panic!("on purpose"));
    assert!(matches!(decoded, Some(ToLeader::Cancel(TAG))), "{decoded:?}");
    let sites = raftkv_storage::keyspace::panics::sites();
    assert!(sites.iter().any(|site| site.command == "forwarded request"));
    assert!(codec::request_or_cancel(TAG, || None).is_none());
}

fn caller(name: &str, key_pattern: &str) -> Arc<Caller> {
    let words = ["on", "+@all", key_pattern].map(str::as_bytes);
    let rules = Rules::parse(&words, &|_, _, _| Ok(())).expect("valid rules");
    let change = Operation::Set(name.into(), rules).into();
    let users = Users::default().with(&change).expect("a valid user").0;
    Caller::without_password(&users, 1, name.as_bytes()).expect("an enabled user").into()
}

#[tokio::test]
async fn each_request_of_a_packet_keeps_its_own_caller() -> Result<(), Status> {
    let requests = [
        ("evalsha", Some(caller("a", "~*"))),
        ("evalsha", Some(caller("a", "~*"))),
        ("evalsha", Some(caller("b", "~*"))),
        ("evalsha", Some(caller("b", "~x"))),
        ("evalsha", None),
        // A plain command is sent without its caller's permissions.
        ("set", Some(caller("b", "~x"))),
        ("evalsha", Some(caller("b", "~x"))),
        ("evalsha", Some(Arc::new(caller("b", "~x").at_revision(2)))),
    ];
    let batches = requests.map(|(name, caller)| {
        let mut batch = Batch::new();
        batch.push(lookup(name.as_bytes()).expect("a command"), &[b"k", b"0"]);
        caller.into_iter().for_each(|caller| batch.set_caller(caller));
        Arc::new(batch)
    });
    let execute = |batch| ToLeader::Execute { tag: TAG, dedup_id: None, batch };
    let (messages, packets) = transfer(batches.clone().map(execute).into(), 0).await?;
    assert_eq!((messages.len(), packets), (batches.len(), 1));
    let mut callers = Vec::new();
    for (sent, message) in batches.iter().zip(&messages) {
        let ToLeader::Execute { batch, .. } = message else { panic!("not a batch: {message:?}") };
        let alone = Batch::from_wire(&sent.to_wire()).expect("an encoded batch decodes");
        assert_eq!(batch.caller(), alone.caller());
        callers.extend(batch.caller());
    }
    assert!(std::ptr::eq(callers[0], callers[1]), "equal callers are decoded only once");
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

#[test]
fn reply_of_any_shape_travels_in_small_pieces() {
    let long = || Reply::bulk(vec![7; 700_001]);
    let numbers = |count| (0..count).map(Reply::Integer);
    let pairs = || numbers(9_000).zip(numbers(9_000)).chain([(long(), long())]).collect();
    let reply = Reply::Array(vec![
        Reply::Array(vec![Reply::Set(numbers(50_000).collect())]),
        Reply::Array(Vec::new()),
        Reply::Verbatim(vec![1; 200_000].into()),
        Reply::Map(pairs()),
        Reply::error("ERR no"),
        Reply::ByKey(vec![(long(), Reply::Pairs(pairs()))]),
        Reply::by_protocol(long(), Reply::Pairs(pairs())),
    ]);
    let mut joiner = Joiner::new(reply.bytes() - size_of::<Reply>());
    for piece in Splitter::new(reply.clone()) {
        assert!(piece.encoded_len() <= PACKET_BYTES_MAX && joiner.complete.is_none());
        assert_eq!(joiner.push(piece), Some(()));
    }
    assert!(joiner.complete == Some(reply));
}

#[test]
fn malformed_pieces_are_rejected() {
    let begin = |empty: Reply, length| {
        Content::Begin(Begin { empty: reply_codec::encode(&[empty]).into(), length })
    };
    let (string, text) = (|| Reply::bulk(""), || Content::Text("abc".into()));
    let whole = || Content::Replies(reply_codec::encode(&[Reply::Ok]).into());
    for pieces in [
        vec![text()],
        vec![begin(string(), 2), text()],
        vec![begin(string(), 2), whole()],
        vec![begin(string(), u64::MAX)],
        vec![begin(Reply::Array(Vec::new()), 0)],
        vec![begin(Reply::Map(Vec::new()), 3), whole()],
        vec![begin(Reply::Ok, 1)],
        vec![begin(Reply::Array(Vec::new()), 1); 300],
        vec![whole(), whole()],
    ] {
        let mut joiner = Joiner::new(1 << 20);
        assert_eq!(pieces.into_iter().try_for_each(|piece| joiner.push(piece)), None);
    }
}

#[tokio::test]
async fn offered_replies_that_own_memory_are_bounded() {
    let (offered, to) = (Offered::new(), "B".parse().expect("an id"));
    let working_memory = Arc::new(WorkingMemory::new(usize::MAX));
    let (stored, owned) = (Reply::bulk(vec![0; 9 << 20]), |bytes| Reply::bulk(vec![0; bytes]));
    let replies = [owned(100), stored.clone(), owned(1 << 20), owned(3 << 20), owned(2 << 20)];
    for (sequence, reply) in (0..).zip(replies) {
        let response = ToFollower::Response { tag: TAG, applied: 3, outcome: Ok(vec![reply]) };
        let mut frame = Frame { link: 1, sequence, message: Downstream::Message(response) };
        offered.replace_if_large(to, &mut frame, 4 << 20, &working_memory);
        assert_eq!(matches!(frame.message, Downstream::Offer(_)), sequence > 0);
    }
    let taken = [1, 2, 3, 4].map(|sequence| offered.take((to, 1, sequence)));
    assert_eq!(taken.each_ref().map(Option::is_some), [true, true, false, true]);
    assert_eq!(working_memory.used(), 3 << 20);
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
    let reset = Frame { link: 1, sequence: 0, message: ToFollower::Reset };
    let response = codec::encode(reset, &mut CallerEncoder::default());
    for packet in [
        Packet { frames: vec![response], ..Packet::default() },
        Packet { part: part.clone(), ..Packet::default() },
        Packet { part, is_last_part: true, ..Packet::default() },
    ] {
        assert!(Reader::new(1 << 20).read::<ToLeader>(packet).await.is_err());
    }
}

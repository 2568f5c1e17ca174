//! A connection keeps several batches in flight, and replies in order.

use std::sync::mpsc::Receiver;
use std::task::Waker;
use std::time::Instant;

use raftkv_frontends::Routing;
use raftkv_frontends::backend::SlotSender;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Batch, Position};
use raftkv_storage::outcome::{Error, Unavailable};

use crate::conversation::{Client, server};
use crate::support::Memory;

const BUSY: Error = Error::Unavailable(Unavailable::Busy);
const POSITION: Position = Position::Write(3, 7);

type Started = Receiver<(Batch, SlotSender)>;

fn connect() -> (Client, Started) {
    let kv = Memory::upgraded(Routing::Redirect);
    (Client::connect(&server(&kv)), kv.intercept())
}

/// Sends requests that must start at once, and lets others follow them.
async fn start(client: &mut Client, started: &Started, requests: &str) -> SlotSender {
    assert_eq!(client.ask_arrays(requests).await, "");
    let (_, sender) = started.try_recv().unwrap();
    sender.place(POSITION, Instant::now());
    sender
}

fn answer(sender: SlotSender, outcome: Result<&[i64], Error>) {
    let replies = outcome.map(|numbers| numbers.iter().copied().map(Reply::Integer).collect());
    sender.send(replies, Instant::now()).into_iter().for_each(Waker::wake);
}

#[tokio::test(start_paused = true)]
async fn commands_gather_until_their_predecessor_has_a_position() {
    let (mut client, started) = connect();
    for request in ["INCR a", "INCR b", "GET c"] {
        assert_eq!(client.ask_arrays(request).await, "");
    }
    let (_, first) = started.try_recv().unwrap();
    assert!(started.try_recv().is_err());
    first.place(POSITION, Instant::now());
    assert_eq!(client.read().await, "");
    let (batch, second) = started.try_recv().unwrap();
    assert_eq!((batch.len(), batch.predecessor()), (2, Some(POSITION)));
    answer(second, Ok(&[2, 3]));
    assert_eq!(client.read().await, "");
    answer(first, Ok(&[1]));
    assert_eq!(client.read().await, ":1 :2 :3");
}

#[tokio::test(start_paused = true)]
async fn other_requests_wait_for_the_batches_in_flight() {
    let kv = Memory::upgraded(Routing::Redirect);
    let (mut client, started) = (Client::connect(&server(&kv)), kv.intercept());
    let first = start(&mut client, &started, "INCR a").await;
    assert_eq!(client.ask_arrays("MULTI|INCR b|EXEC|INCR c").await, "");
    assert!(started.try_recv().is_err() && kv.batches().is_empty());
    answer(first, Ok(&[5]));
    assert_eq!(client.read().await, ":5 +OK +QUEUED *1 :1 :1");
}

#[tokio::test(start_paused = true)]
async fn first_error_covers_everything_behind_it() {
    for (later, outcome, code) in [
        ("GET b", Ok(&[1][..]), "-TRYAGAIN"),
        ("INCR b", Err(Error::NoLeader), "-TRYAGAIN"),
        ("INCR b", Ok(&[1]), "-TIMEOUT"),
        ("INCR b", Err(Error::Unknown), "-TIMEOUT"),
    ] {
        let (mut client, started) = connect();
        let first = start(&mut client, &started, "GET a").await;
        let second = start(&mut client, &started, later).await;
        answer(first, Err(BUSY));
        assert_eq!(client.read().await, "");
        answer(second, outcome);
        let replies = client.read().await;
        assert_eq!(replies.matches(code).count(), 2, "{later}: {replies}");
        answer(start(&mut client, &started, "INCR c").await, Ok(&[1]));
        assert_eq!(client.read().await, ":1");
    }
}

#[tokio::test(start_paused = true)]
async fn batches_in_flight_are_bounded_and_a_refusal_stops_those_that_wait() {
    let (mut client, started) = connect();
    let mut senders = Vec::new();
    for _ in 0..32 {
        senders.push(start(&mut client, &started, "INCR a").await);
    }
    assert_eq!(client.ask_arrays("INCR a").await, "");
    senders.into_iter().for_each(|sender| answer(sender, Err(BUSY)));
    assert_eq!(client.read().await.matches("-TRYAGAIN").count(), 33);
    assert!(started.try_recv().is_err());
}

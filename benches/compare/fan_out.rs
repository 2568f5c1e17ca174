//! Pub/sub fan-out: closed-loop publishers on the leader, and subscribers of one channel.
//!
//! The rate counts messages that subscribers have received, up to a final marker message, so a
//! backlog counts against the server. Latencies are those of PUBLISH.

use bytes::Buf;
use raftkv_test_support::process::client::encode;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::options::Options;
use crate::common::Fallible;
use crate::common::clients::{ANSWER_DEADLINE, Operation, Socket, block_on, value_of};
use crate::common::load::{Figures, Load, Meter, connect, measure_clients};
use crate::common::peers::{Peer, System, THREE_NODES};
use crate::common::report::{Row, print_head};

const SUBSCRIBERS: usize = 100;
const CHANNEL: &str = "events";
pub(super) const PUBLISH: Operation = Operation::write("PUBLISH events {v}");
const END_MARKER: &str = "end";

pub(crate) fn compare(options: &Options) -> Fallible<()> {
    let peers = Peer::start_all(&[System::Raftkv, System::Redis], THREE_NODES)?;
    print_head(&format!("Pub/sub: messages delivered to {SUBSCRIBERS} subscribers"));
    for (placement, nodes) in [("the leader", 1), ("all nodes", 3)] {
        for connections in [1, 50] {
            let label = format!("{connections} publishing, subscribers on {placement}");
            let load =
                Load { operations: &[PUBLISH], connections, value_bytes: 100, ..options.load() };
            let measure = |peer: &Peer| block_on(measure(peer, nodes, load));
            Row::measure(&label, &peers, options.rounds, measure)?;
        }
    }
    Ok(())
}

/// Measures with the subscribers spread over at most `nodes` nodes, starting with the leader.
async fn measure(peer: &Peer, nodes: usize, load: Load) -> Fallible<Figures> {
    let message = frame(&value_of(load.value_bytes));
    let mut subscribers = JoinSet::new();
    for number in 0..SUBSCRIBERS {
        let address = peer.addresses[(peer.leader + number % nodes) % peer.addresses.len()];
        let mut socket = Socket::connect(address, &peer.access).await?;
        timeout(ANSWER_DEADLINE, socket.call(&["SUBSCRIBE", CHANNEL])).await??;
        subscribers.spawn_local(count_messages(socket, message.clone()));
    }
    let mut control = Socket::connect(peer.address(), &peer.access).await?;
    let publishers = connect(peer, load).await?;

    let meter = Meter::start(peer)?;
    let Figures { p50_ms, p99_ms, refused, .. } = measure_clients(peer, load, publishers).await?;
    timeout(ANSWER_DEADLINE, control.call(&["PUBLISH", CHANNEL, END_MARKER])).await??;
    let counts = timeout(ANSWER_DEADLINE, subscribers.join_all()).await?;
    let counts = counts.into_iter().collect::<Fallible<Vec<u64>>>()?;
    if counts.iter().any(|count| *count != counts[0]) {
        return Err("the subscribers received different numbers of messages".into());
    }
    let delivered = meter.figures(peer, counts.iter().sum::<u64>() as f64)?;
    Ok(Figures { p50_ms, p99_ms, refused, ..delivered })
}

/// Counts the copies of a message that precede the end marker.
async fn count_messages(mut socket: Socket, message: Vec<u8>) -> Fallible<u64> {
    let end = frame(END_MARKER);
    let mut count = 0;
    while socket.received != end {
        socket.received.reserve(16 << 10);
        socket.receive().await?;
        while socket.received.starts_with(&message) {
            socket.received.advance(message.len());
            count += 1;
        }
        if socket.received.len() > message.len().max(end.len()) {
            return Err("a subscriber received an unexpected message".into());
        }
    }
    Ok(count)
}

/// Returns the bytes that a RESP2 subscriber receives for a payload.
fn frame(payload: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&["message", CHANNEL, payload], &mut bytes);
    bytes
}

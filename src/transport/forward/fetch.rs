//! Both ends of the stream that carries offered replies.
//!
//! The follower asks only for replies that it has reserved memory for, so it never stops reading.
//! The leader interleaves the pieces of all replies, so that none waits for a much larger one.

use std::collections::{BTreeMap, VecDeque};

use raftkv_replica::router::Frame;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use super::codec::proto::forwarding_client::ForwardingClient;
use super::codec::proto::piece::Content;
use super::codec::proto::{Empty, FetchRequest, Piece};
use super::events::{Event, Events, Offer};
use super::offered::{Offered, free};
use super::pieces::{Joiner, Splitter};
use crate::connection::connector::Connector;
use crate::shared::stopping;

/// An offer, and the memory reserved for its replies. `None` tells the leader to discard them.
pub(super) type Decision = (Frame<Offer>, Option<Reservation>);

/// Runs the follower's end. It connects only when the first offer is decided.
pub(super) async fn receive(
    peer: NodeId,
    connector: &Connector,
    header: FetchRequest,
    mut decisions: mpsc::UnboundedReceiver<Decision>,
    events: &Events,
) -> Result<(), Status> {
    let malformed = || Status::invalid_argument("malformed piece of a forwarded reply");
    let mut next = decisions.recv().await;
    if next.is_none() {
        return Ok(());
    }
    // The requests in flight bound the queue.
    let (outgoing, body) = mpsc::unbounded_channel();
    let _ = outgoing.send(header);
    // An error reply is never split, and a script may return a long one.
    let mut client =
        ForwardingClient::new(connector.new_channel()).max_decoding_message_size(u32::MAX as usize);
    let opening = client.fetch(UnboundedReceiverStream::new(body));
    let mut incoming = connector.open_stream(opening).await?.into_inner();
    let mut transfers = BTreeMap::new();
    loop {
        if let Some((Frame { link, sequence, message: offer }, memory)) = next.take() {
            let is_discarded = memory.is_none();
            let _ = outgoing.send(FetchRequest { header: None, link, sequence, is_discarded });
            if let Some(memory) = memory {
                transfers.insert((link, sequence), (offer, Joiner::new(offer.bytes), memory));
            }
        }
        let piece = tokio::select! {
            biased;
            Some(decision) = decisions.recv() => {
                next = Some(decision);
                continue;
            }
            piece = incoming.message() => piece?,
        };
        let Some(Piece { link, sequence, content }) = piece else { return Ok(()) };
        let key = (link, sequence);
        let (offer, mut joiner, memory) = transfers.remove(&key).ok_or_else(malformed)?;
        let outcome = match content.ok_or_else(malformed)? {
            Content::Missing(_) => Err(Error::Unknown),
            content => {
                joiner.push(content).ok_or_else(malformed)?;
                match joiner.complete.take() {
                    Some(Reply::Array(replies)) => Ok(replies),
                    Some(_) => return Err(malformed()),
                    None => {
                        transfers.insert(key, (offer, joiner, memory));
                        tokio::task::yield_now().await;
                        continue;
                    }
                }
            }
        };
        let fetched = Event::Fetched(Box::new((offer, outcome, memory)));
        events.send((peer, fetched)).await.map_err(|_| stopping())?;
    }
}

/// Runs the leader's end, until the stream ends.
pub(super) async fn send(
    peer: NodeId,
    offered: &Offered,
    mut incoming: Streaming<FetchRequest>,
    outgoing: mpsc::Sender<Piece>,
) {
    let mut transfers = VecDeque::<(u64, u64, Splitter, Reservation)>::new();
    loop {
        let request = tokio::select! {
            biased;
            request = incoming.message() => request,
            Ok(permit) = outgoing.reserve(), if !transfers.is_empty() => {
                if let Some((link, sequence, mut pieces, memory)) = transfers.pop_front()
                    && let content @ Some(_) = pieces.next()
                {
                    permit.send(Piece { link, sequence, content });
                    transfers.push_back((link, sequence, pieces, memory));
                }
                tokio::task::yield_now().await;
                continue;
            }
        };
        let Ok(Some(FetchRequest { link, sequence, is_discarded, .. })) = request else { break };
        match offered.take((peer, link, sequence)) {
            dropped if is_discarded => free(dropped),
            Some((replies, memory)) => {
                transfers.push_back((link, sequence, Splitter::new(Reply::Array(replies)), memory));
            }
            None => {
                let content = Some(Content::Missing(Empty {}));
                let _ = outgoing.send(Piece { link, sequence, content }).await;
            }
        }
    }
    free(transfers);
}

//! Relays the messages of PUBLISH from a shard's leader to every node of the other shards.
//!
//! Each recipient has its own task and one batch in flight, so a slow one delays no other. Delivery
//! is at most once: a batch is sent again only if it was refused. A recipient drops a batch that a
//! later one has overtaken. Without messages, no connection is open.
//!
//! Each call holds an encoded copy of its batch, so very large messages go to a few at a time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::pubsub::{ChannelKind, Message, Messages};
use raftkv_storage::types::{ClusterId, Term};
use raftkv_support::task;
use raftkv_support::vital::vital;
use raftkv_transport::connection::connector::{Connector, Traffic};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use tracing::warn;

use super::links::proto::{self, RelayRequest};
use super::links::{Client, Links, RETRY_INTERVAL, Recipient, Sender, call};
use crate::peers::contacts::endpoint;
use crate::shared::relay_queue::{self, BATCH_BYTES, RelayBatch, RelayQueue};

/// The pause after a batch, during which the next one accumulates.
const BATCH_INTERVAL: Duration = Duration::from_millis(1);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Limits the memory for encoded copies of messages that are larger than [`BATCH_BYTES`].
struct Copies {
    bytes: Semaphore,
    bytes_max: usize,
    /// One permit, shared by the recipients whose last call failed, so that they delay no others.
    for_failed: Semaphore,
}

impl Copies {
    fn new(bytes_max: usize) -> Self {
        Self { bytes: Semaphore::new(bytes_max), bytes_max, for_failed: Semaphore::new(1) }
    }

    /// Waits until a batch of this size may be encoded.
    async fn admit(&self, bytes: usize, has_failed: bool) -> Option<SemaphorePermit<'_>> {
        match bytes {
            ..=BATCH_BYTES => None,
            _ if has_failed => self.for_failed.acquire().await.ok(),
            _ => self.bytes.acquire_many(bytes.min(self.bytes_max).try_into().ok()?).await.ok(),
        }
    }
}

/// Keeps one task running for each node of the other shards, and expires the queue.
pub(super) async fn run(links: &Links, traffic: Traffic) {
    let (mut groups, mut tasks) = (links.shards.groups.subscribe(), JoinSet::new());
    let mut running = BTreeMap::<Recipient, AbortHandle>::new();
    let copies = Arc::new(Copies::new(2 * links.shared.limits.waiting_bytes()));
    loop {
        let mut obsolete = std::mem::take(&mut running);
        for to in links.other_shards().flat_map(|shard| links.members(shard)) {
            let task = obsolete.remove(&to).unwrap_or_else(|| {
                let sending =
                    Box::pin(send(links.clone(), to.clone(), traffic, Arc::clone(&copies)));
                task::spawn_in(&mut tasks, vital("message-relay", sending))
            });
            running.insert(to, task);
        }
        obsolete.values().for_each(AbortHandle::abort);
        while tasks.try_join_next().is_some() {}
        with_queue(links, |queue| queue.expire(Instant::now()));
        let _ = timeout(EXPIRY_INTERVAL, groups.changed()).await;
    }
}

/// Changes the queue without waking the senders.
fn with_queue<T: Default>(links: &Links, change: impl FnOnce(&mut RelayQueue) -> T) -> T {
    let mut result = T::default();
    links.shared.relayed.send_if_modified(|queue| {
        result = change(queue);
        false
    });
    result
}

async fn send(links: Links, to: Recipient, traffic: Traffic, copies: Arc<Copies>) {
    let (Some(at), shared) = (endpoint(&to.address), &links.shared) else { return };
    let (tls, network) = (shared.tls.clone(), Arc::clone(&shared.host.network));
    let connector = Connector::new(to.node, at, tls, network, traffic);
    let (mut added, mut kept) = (shared.relayed.subscribe(), None);
    let (mut expected, mut log_at, mut has_failed) = (None, Instant::now(), false);
    loop {
        let batch = with_queue(&links, |queue| queue.take(to.node));
        let Some(RelayBatch { term, sequence, messages }) = batch else {
            if timeout(IDLE_TIMEOUT, added.changed()).await.is_err() {
                kept = None;
            }
            continue;
        };
        let mut is_lossy = expected.is_some_and(|expected| expected < sequence);
        expected = Some(sequence + messages.len() as u64);
        let copy = copies.admit(messages.iter().map(relay_queue::size).sum(), has_failed).await;
        let encode = |Message { channel, payload, .. }| proto::Message { channel, payload };
        let messages = messages.into_iter().map(encode).collect();
        let request = RelayRequest { header: Some(links.header(&to)), term, sequence, messages };
        let mut client = kept.take().unwrap_or_else(|| Client::new(connector.new_channel()));
        let result = call(client.relay(request)).await;
        drop(copy);
        has_failed = result.is_err();
        match &result {
            Ok(_) => kept = Some(client),
            Err(status) if status.code() == Code::FailedPrecondition => {
                with_queue(&links, |queue| queue.rewind(to.node, sequence));
                expected = Some(sequence);
            }
            Err(_) => is_lossy = true,
        }
        if is_lossy && Instant::now() >= log_at {
            log_at = Instant::now() + LOG_INTERVAL;
            let error = result.as_ref().map_or_else(Status::message, |_| "it is too far behind");
            warn!(peer = %to.node, error, "a node of another shard misses pub/sub messages");
        }
        sleep(if result.is_ok() { BATCH_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

/// The position of the last delivered batch of each shard.
#[derive(Default)]
struct Positions(BTreeMap<u16, (ClusterId, (Term, u64))>);

impl Positions {
    /// Returns whether a batch is in order. A shard's new owner has its own terms.
    fn advance(&mut self, Sender { shard, group, .. }: Sender, position: (Term, u64)) -> bool {
        let is_new = self.0.get(&shard).is_none_or(|last| last.0 != group || last.1 < position);
        if is_new {
            self.0.insert(shard, (group, position));
        }
        is_new
    }
}

/// Passes relayed messages to this node's subscribers.
#[derive(Default)]
pub(super) struct Inbox(Mutex<Positions>);

impl Inbox {
    pub(super) async fn deliver(
        &self,
        links: &Links,
        sender: Sender,
        request: RelayRequest,
    ) -> Result<(), Status> {
        // This node may not have applied an acknowledged revocation of a subscriber's permission.
        if sender.users != links.users_version() {
            links.pass_barrier().await?;
        }
        let mut positions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if positions.advance(sender, (request.term, request.sequence))
            && let Some(observer) = links.shared.observer.get()
        {
            let kind = ChannelKind::Plain;
            let decode = |proto::Message { channel, payload }| Message { kind, channel, payload };
            let list = request.messages.into_iter().map(decode).collect();
            observer.published(Messages { list, has_gap: false });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn copies_of_large_messages_are_bounded_and_failed_recipients_delay_no_other() {
        let (large, copies) = (2 * BATCH_BYTES, Copies::new(4 * BATCH_BYTES));
        let admit = |bytes, has_failed| timeout(IDLE_TIMEOUT, copies.admit(bytes, has_failed));
        let _stalled = admit(large, true).await.unwrap();
        assert!(admit(large, true).await.is_err());
        let sending = (admit(large, false).await.unwrap(), admit(large, false).await.unwrap());
        assert!(admit(large, false).await.is_err());
        assert!(admit(BATCH_BYTES, false).await.is_ok());
        drop(sending);
        assert!(admit(5 * BATCH_BYTES, false).await.is_ok());
    }

    #[test]
    fn repeated_and_overtaken_batches_are_dropped() {
        let mut positions = Positions::default();
        for (shard, group, position, is_delivered) in [
            (1, 7, (2, 5), true),
            (1, 7, (2, 5), false),
            (1, 7, (2, 0), false),
            (2, 8, (1, 0), true),
            (1, 7, (3, 0), true),
            (1, 7, (2, 9), false),
            (1, 9, (1, 0), true),
        ] {
            let sender = Sender { shard, group: ClusterId(group), users: None };
            assert_eq!(positions.advance(sender, position), is_delivered, "{position:?}");
        }
    }
}

//! gRPC transport for subscriber counts (`proto/subscriptions.proto`): one sending task for each
//! peer, and the service that receives the peers' streams. A stream also announces its sender's
//! Sentinel port and routing mode.
//!
//! One update is in flight per stream, so changes are batched under load. An idle stream carries
//! only HTTP/2 pings. Both ends close a silent connection, which expires its counts.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::Acknowledgement;
use proto::subscriptions_client::SubscriptionsClient;
use proto::subscriptions_server::{Subscriptions, SubscriptionsServer};
use raftkv_frontends::Cluster;
use raftkv_frontends::backend::{Backend, Routing};
use raftkv_frontends::resp::sentinel::PeerTable;
use raftkv_frontends::subscriptions::{
    Count, Directory, MirrorError, SHARED_NAME_BYTES_MAX, Topic, Update,
};
use raftkv_proto::subscriptions::v1 as proto;
use raftkv_storage::types::NodeId;
use raftkv_support::task;
use raftkv_transport::connection::connector::Connector;
use raftkv_transport::connection::identity::Identity;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::{trace, warn};

use super::contacts::{Contacts, endpoint, spawn_per_peer};

/// The wait before reopening a broken stream, and one that the peer has refused.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);
const REFUSED_INTERVAL: Duration = Duration::from_millis(500);
/// An update is split into messages of about this size, so that each is quick to apply.
const CHUNK_BYTES: usize = 64 << 10;
/// An upper bound on the encoded size of a count without its name.
const COUNT_BYTES: usize = 32;
const MESSAGE_BYTES_MAX: usize = CHUNK_BYTES + COUNT_BYTES + SHARED_NAME_BYTES_MAX;

/// Starts sending this node's counts to the peers, and returns the service that receives theirs.
pub(crate) fn start(
    backend: &Backend,
    contacts: watch::Receiver<Contacts>,
    connector: impl Fn(NodeId, Endpoint) -> Connector + Send + 'static,
    sentinel_port: Option<u16>,
    peer_table: PeerTable,
) -> SubscriptionsServer<SubscriptionService> {
    let (directory, cluster) = (backend.services.subscriptions.clone(), backend.store.cluster());
    let forwards = backend.store.routing() == Routing::Forward;
    let sender = CountSender {
        directory: directory.clone(),
        cluster: cluster.clone(),
        sentinel_port,
        forwards,
    };
    spawn_per_peer("subscription-sender", contacts, move |peer, address| {
        sender.clone().run(peer, endpoint(&address).map(|at| connector(peer, at)))
    });
    let service = SubscriptionService { directory, cluster, peer_table };
    SubscriptionsServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

#[derive(Clone)]
struct CountSender {
    directory: Arc<Directory>,
    cluster: watch::Receiver<Arc<Cluster>>,
    sentinel_port: Option<u16>,
    forwards: bool,
}

impl CountSender {
    /// Keeps a stream open until the event loop ends. Each stream has a new connection, because the
    /// last one may have led to another server.
    async fn run(mut self, peer: NodeId, connector: Option<Connector>) {
        let Some(connector) = connector else { return };
        while self.cluster.has_changed().is_ok() {
            let Err(status) = self.stream(peer, &connector).await;
            trace!(%peer, %status, "subscription stream ended");
            let interval = match status.code() {
                Code::Unimplemented | Code::FailedPrecondition => REFUSED_INTERVAL,
                _ => RECONNECT_INTERVAL,
            };
            tokio::time::sleep(interval).await;
        }
    }

    async fn stream(&mut self, peer: NodeId, connector: &Connector) -> Result<Infallible, Status> {
        let mut announced = self.introduction(peer);
        let opening = OutboundStream::open(connector.new_channel(), announced.clone());
        let mut stream = connector.open_stream(opening).await?;
        // Subscribers wait for a voter's feed, so it starts only after the peer has accepted us.
        let mut feed = self.directory.feed_to(peer);
        loop {
            tokio::select! {
                update = feed.next() => {
                    for message in encode(update) {
                        stream.send(message).await?;
                    }
                    feed.acknowledge();
                }
                changed = self.cluster.changed() => {
                    changed.map_err(|_| stopping())?;
                    if announced != self.introduction(peer) {
                        announced = self.introduction(peer);
                        stream.send(announced.clone()).await?;
                    }
                }
                // Nothing is in flight, so this only detects the end of the stream.
                ended = stream.acknowledgement() => ended?,
            }
        }
    }

    fn introduction(&self, peer: NodeId) -> proto::Update {
        let cluster = self.cluster.borrow();
        let sender = proto::Sender {
            node: cluster.node.to_string(),
            cluster: cluster.cluster.map(|id| id.to_string()),
            sentinel_port: self.sentinel_port.map(u32::from),
            forwards: Some(self.forwards),
        };
        let recipient = Some(peer.to_string());
        proto::Update { sender: Some(sender), recipient, ..proto::Update::default() }
    }
}

struct OutboundStream {
    updates: mpsc::Sender<proto::Update>,
    acknowledgements: Streaming<Acknowledgement>,
}

impl OutboundStream {
    /// Returns once the peer has accepted the introduction.
    async fn open(channel: Channel, introduction: proto::Update) -> Result<Self, Status> {
        let (updates, queued) = mpsc::channel(1);
        updates.send(introduction).await.map_err(|_| closed())?;
        let response = SubscriptionsClient::new(channel).share(ReceiverStream::new(queued)).await?;
        let mut stream = Self { updates, acknowledgements: response.into_inner() };
        stream.acknowledgement().await?;
        Ok(stream)
    }

    /// Sends a message and waits until the peer has applied it.
    async fn send(&mut self, update: proto::Update) -> Result<(), Status> {
        self.updates.send(update).await.map_err(|_| closed())?;
        self.acknowledgement().await
    }

    async fn acknowledgement(&mut self) -> Result<(), Status> {
        self.acknowledgements.message().await?.map(drop).ok_or_else(closed)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SubscriptionService {
    directory: Arc<Directory>,
    cluster: watch::Receiver<Arc<Cluster>>,
    peer_table: PeerTable,
}

#[tonic::async_trait]
impl Subscriptions for SubscriptionService {
    type ShareStream = ReceiverStream<Result<Acknowledgement, Status>>;

    async fn share(
        &self,
        request: Request<Streaming<proto::Update>>,
    ) -> Result<Response<Self::ShareStream>, Status> {
        let (responses, stream) = mpsc::channel(1);
        let (service, identity) = (self.clone(), Identity::of(&request));
        task::spawn(async move {
            let Err(status) = service.receive(&identity, request.into_inner(), &responses).await;
            let _ = responses.send(Err(status)).await;
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

impl SubscriptionService {
    async fn receive(
        mut self,
        identity: &Identity,
        mut updates: Streaming<proto::Update>,
        responses: &mpsc::Sender<Result<Acknowledgement, Status>>,
    ) -> Result<Infallible, Status> {
        let mut update = updates.message().await?.ok_or_else(closed)?;
        let node = self.cluster.borrow().node;
        if update.recipient.as_ref().is_some_and(|recipient| recipient != node.as_str()) {
            return Err(Status::failed_precondition(format!("this is node {node}")));
        }
        let mut sender = update.sender.take().unwrap_or_default();
        let peer = check_sender(&sender, &self.cluster.borrow())?;
        identity.check_sender(peer)?;
        self.peer_table.set_forwards(peer, sender.forwards());
        self.peer_table.set_port(peer, sender.sentinel_port.and_then(|port| port.try_into().ok()));
        let mirror = self.directory.mirror(peer);
        let mut has_warned = false;
        loop {
            match mirror.apply(&decode(&update)) {
                Err(error @ MirrorError::Replaced) => {
                    return Err(Status::aborted(error.to_string()));
                }
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    warn!(%peer, %error, "PUBLISH and PUBSUB count too few subscribers");
                }
                _ => {}
            }
            responses.send(Ok(Acknowledgement {})).await.map_err(|_| closed())?;
            // Either node may learn its cluster id after the stream has started.
            let foreign = self.cluster.wait_for(|cluster| check_sender(&sender, cluster).is_err());
            update = tokio::select! {
                update = updates.message() => update?.ok_or_else(closed)?,
                found = foreign => return Err(found.map_or_else(|_| stopping(), |_| not_a_peer())),
            };
            if let Some(changed) = update.sender.take() {
                identity.check_sender(check_sender(&changed, &self.cluster.borrow())?)?;
                sender = changed;
            }
        }
    }
}

/// Returns the sender's id if it is another member, and not known to be in another cluster.
fn check_sender(sender: &proto::Sender, cluster: &Cluster) -> Result<NodeId, Status> {
    let ids = sender.cluster.as_ref().zip(cluster.cluster);
    let is_foreign = ids.is_some_and(|(theirs, ours)| *theirs != ours.to_string());
    let is_peer = |id: &NodeId| *id != cluster.node && cluster.member(*id).is_some() && !is_foreign;
    sender.node.parse().ok().filter(is_peer).ok_or_else(not_a_peer)
}

fn not_a_peer() -> Status {
    Status::failed_precondition("the sender is not a peer in this cluster")
}

fn closed() -> Status {
    Status::unavailable("the stream was closed")
}

fn stopping() -> Status {
    Status::unavailable("the node is stopping")
}

/// Splits an update into one or more messages.
fn encode(Update { is_reset, counts }: Update) -> Vec<proto::Update> {
    let (mut messages, mut bytes) = (Vec::new(), 0);
    let mut message = proto::Update { is_reset, ..proto::Update::default() };
    for Count { topic, name, subscribers } in counts {
        if bytes >= CHUNK_BYTES {
            messages.push(std::mem::take(&mut message));
            bytes = 0;
        }
        bytes += COUNT_BYTES + name.len();
        let topic = match topic {
            Topic::Channel => proto::Topic::Channel,
            Topic::Pattern => proto::Topic::Pattern,
            Topic::Shard => proto::Topic::Shard,
        };
        message.counts.push(proto::Count { topic: topic.into(), name, subscribers });
    }
    messages.push(message);
    messages
}

/// Skips counts of an unknown topic. Names are copied, so that they do not pin the receive buffer.
fn decode(update: &proto::Update) -> Update {
    let count = |wire: &proto::Count| {
        let topic = match proto::Topic::try_from(wire.topic).ok()? {
            proto::Topic::Channel => Topic::Channel,
            proto::Topic::Pattern => Topic::Pattern,
            proto::Topic::Shard => Topic::Shard,
        };
        let name = Bytes::copy_from_slice(&wire.name);
        Some(Count { topic, name, subscribers: wire.subscribers })
    };
    Update { is_reset: update.is_reset, counts: update.counts.iter().filter_map(count).collect() }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use raftkv_frontends::{Member, Role};
    use raftkv_storage::types::ClusterId;

    use super::*;

    #[test]
    fn large_update_is_split_into_messages_within_the_limit() {
        let lengths = [CHUNK_BYTES - COUNT_BYTES - 1, SHARED_NAME_BYTES_MAX, 0, 7].repeat(3);
        let count =
            |(length, topic)| Count { topic, name: vec![b'x'; length].into(), subscribers: !0 };
        let counts: Vec<_> = lengths.into_iter().zip(Topic::ALL.repeat(4)).map(count).collect();
        let mut received = Vec::new();
        for message in encode(Update { is_reset: true, counts: counts.clone() }) {
            assert!(message.encoded_len() <= MESSAGE_BYTES_MAX);
            assert_eq!(message.is_reset, received.is_empty());
            received.extend(decode(&message).counts);
        }
        assert_eq!(received, counts);
    }

    #[test]
    fn only_other_members_of_this_cluster_may_send() {
        let member = |id: &str| Member {
            id: id.parse().unwrap(),
            resp_host: String::new(),
            resp_port: 0,
            http_url: String::new(),
            live: true,
        };
        let cluster = Cluster {
            node: member("A").id,
            role: Role::Follower,
            term: 1,
            leader: None,
            last_leader: None,
            loading: false,
            cluster: Some(ClusterId(7)),
            members: vec![member("A"), member("B")],
        };
        for (node, id, is_accepted) in [
            ("B", cluster.cluster, true),
            ("B", None, true),
            ("B", Some(ClusterId(1)), false),
            ("A", cluster.cluster, false),
            ("Z", cluster.cluster, false),
            ("", None, false),
        ] {
            let id = id.map(|id| id.to_string());
            let sender = proto::Sender { node: node.into(), cluster: id, ..Default::default() };
            assert_eq!(check_sender(&sender, &cluster).is_ok(), is_accepted, "{sender:?}");
        }
    }
}

//! The gRPC transport: failure detection, sender checks and changing peers.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv_raft::{Envelope, Message};
use raftkv_storage::types::{ClusterId, Configuration, EntryId, NodeId, SnapshotMeta};
use raftkv_transport::{Inbound, Transport};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Endpoint, Server};

const MESSAGE_BYTES_MAX: usize = 1 << 20;
const HEARTBEAT: Message = Message::Heartbeat { commit: EntryId { term: 0, index: 0 }, round: 0 };

/// A transport with a running server.
struct Node {
    id: NodeId,
    endpoint: Endpoint,
    transport: Transport,
    inbound: mpsc::Receiver<Inbound>,
    _dir: tempfile::TempDir,
}

impl Node {
    async fn start(id: &str, cluster: Option<u128>, peers: BTreeMap<NodeId, Endpoint>) -> Self {
        let (id, cluster) = (id.parse().unwrap(), cluster.map(ClusterId));
        let (dir, (sender, inbound)) = (tempfile::tempdir().unwrap(), mpsc::channel(8));
        let transport =
            Transport::new(id, cluster, peers, dir.path().into(), MESSAGE_BYTES_MAX, sender);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let server = Server::builder().add_service(transport.service());
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Self { id, endpoint, transport, inbound, _dir: dir }
    }

    fn as_peer(&self) -> BTreeMap<NodeId, Endpoint> {
        [(self.id, self.endpoint.clone())].into()
    }

    fn send(&self, to: NodeId, message: Message) {
        self.transport.send(Envelope { from: self.id, to, term: 1, message });
    }

    async fn next(&mut self) -> Inbound {
        tokio::time::timeout(Duration::from_secs(30), self.inbound.recv()).await.unwrap().unwrap()
    }
}

/// A leader that waits for a response may send nothing more, so a failed send would not tell it.
#[tokio::test]
async fn a_leader_hears_at_once_that_a_follower_stops() {
    let mut leader = Node::start("A", None, BTreeMap::new()).await;
    let mut follower = Node::start("B", None, leader.as_peer()).await;
    leader.transport.set_peers(follower.as_peer());
    leader.send(follower.id, HEARTBEAT);
    assert!(matches!(follower.next().await, Inbound::Message(_)));
    follower.inbound.close();
    assert!(matches!(leader.next().await, Inbound::Unreachable(peer) if peer == follower.id));
}

/// On this single-threaded runtime, no call connects before the test waits.
#[tokio::test]
async fn report_of_an_empty_log_is_not_sent_after_a_vote_or_an_entry_has_outdated_it() {
    let request = |pre| Message::RequestVote { pre, last: EntryId::default(), transfer: false };
    let vote = Message::RequestVoteResponse { pre: false, granted: true };
    for (report_term, message_in_term_1, is_sent) in [
        (u64::MAX, vote.clone(), false),
        (1, vote.clone(), false),
        (2, Message::AppendEntriesResponse { matched: 1 }, false),
        (2, HEARTBEAT, false),
        (2, vote, true),
        (2, request(false), true),
        (u64::MAX, Message::RequestVoteResponse { pre: true, granted: true }, true),
    ] {
        let mut sender = Node::start("A", None, BTreeMap::new()).await;
        let mut receiver = Node::start("B", None, sender.as_peer()).await;
        sender.transport.set_peers(receiver.as_peer());
        let (from, to) = (sender.id, receiver.id);
        sender.transport.send(Envelope { from, to, term: report_term, message: request(true) });
        sender.send("C".parse().unwrap(), message_in_term_1.clone());
        sender.transport.send(Envelope { from, to, term: 9, message: request(true) });
        let Inbound::Message(first) = receiver.next().await else { panic!("not a message") };
        assert_eq!(first.term == report_term, is_sent, "{report_term} {message_in_term_1:?}");
    }
}

#[tokio::test]
async fn unknown_leader_needs_the_right_cluster_and_recipient_and_changing_peers() {
    for (cluster, to, has_changing_peers, is_accepted) in [
        (Some(1), "B", true, true),
        (Some(1), "B", false, false),
        (Some(1), "C", true, false),
        (Some(2), "B", true, false),
        (None, "B", true, false),
    ] {
        let mut follower = Node::start("B", Some(1), BTreeMap::new()).await;
        if has_changing_peers {
            follower.transport.set_peers(BTreeMap::new());
        }
        let to = to.parse().unwrap();
        let mut leader = Node::start("A", cluster, [(to, follower.endpoint.clone())].into()).await;
        leader.send(to, HEARTBEAT);
        tokio::select! {
            event = follower.next() => assert!(is_accepted, "{event:?}"),
            event = leader.next() => assert!(!is_accepted, "{event:?}"),
        }
    }
}

#[tokio::test]
async fn removed_peer_loses_its_stream_and_its_snapshot_is_reported_as_failed() {
    let mut leader = Node::start("A", None, BTreeMap::new()).await;
    let mut follower = Node::start("B", None, leader.as_peer()).await;
    leader.transport.set_peers(follower.as_peer());
    leader.send(follower.id, HEARTBEAT);
    follower.next().await;

    leader.transport.set_peers(BTreeMap::new());
    assert!(matches!(leader.next().await, Inbound::Unreachable(_)));
    let configuration = Configuration::bootstrap([leader.id]);
    let meta = SnapshotMeta { last: EntryId::default(), configuration };
    leader.send(follower.id, Message::InstallSnapshot { meta });
    assert!(matches!(leader.next().await, Inbound::SnapshotSent { delivered: false, .. }));
    while !matches!(follower.next().await, Inbound::StreamEnded(_)) {}
}

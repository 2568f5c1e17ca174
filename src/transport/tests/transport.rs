//! The gRPC transport: failure detection, sender checks, changing peers and snapshot transfers.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv_raft::{Envelope, Message};
use raftkv_replica::Input;
use raftkv_replica::persist::{DisklessSnapshot, write_snapshot};
use raftkv_storage::types::{ClusterId, Configuration, EntryId, NodeId, SnapshotMeta};
use raftkv_test_replicas::{Cluster, alone};
use raftkv_transport::{Inbound, Timeouts, Transport};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Endpoint, Server};

const MESSAGE_BYTES_MAX: usize = 1 << 20;
const HEARTBEAT: Message = Message::Heartbeat { commit: EntryId { term: 0, index: 0 }, round: 0 };

/// A transport with a running server.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) endpoint: Endpoint,
    pub(crate) transport: Transport,
    pub(crate) inbound: mpsc::Receiver<Inbound>,
    pub(crate) dir: tempfile::TempDir,
}

impl Node {
    pub(crate) async fn start(
        id: &str,
        cluster: Option<u128>,
        peers: BTreeMap<NodeId, Endpoint>,
    ) -> Self {
        Self::with_timeouts(id, cluster, peers, Timeouts::default()).await
    }

    async fn with_timeouts(
        id: &str,
        cluster: Option<u128>,
        peers: BTreeMap<NodeId, Endpoint>,
        timeouts: Timeouts,
    ) -> Self {
        let (id, cluster) = (id.parse().unwrap(), cluster.map(ClusterId));
        let (dir, (sender, inbound)) = (tempfile::tempdir().unwrap(), mpsc::channel(8));
        let (place, bytes_max) = (dir.path().into(), MESSAGE_BYTES_MAX);
        let transport = Transport::new(id, cluster, peers, place, bytes_max, sender, timeouts);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let server = Server::builder().add_service(transport.service());
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Self { id, endpoint, transport, inbound, dir }
    }

    pub(crate) fn as_peer(&self) -> BTreeMap<NodeId, Endpoint> {
        [(self.id, self.endpoint.clone())].into()
    }

    pub(crate) fn send(&self, to: NodeId, message: Message) {
        self.transport.send(Envelope { from: self.id, to, term: 1, message });
    }

    pub(crate) async fn next(&mut self) -> Inbound {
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

/// A leader with a snapshot file of one key, and a follower to send snapshots to.
pub(crate) struct Transfers {
    pub(crate) leader: Node,
    pub(crate) follower: Node,
    pub(crate) replicas: Cluster,
    pub(crate) file: SnapshotMeta,
}

impl Transfers {
    /// Writes this many more keys of a mebibyte after the snapshot file. No call times out.
    pub(crate) async fn start(keys: usize) -> Self {
        let timeouts = Timeouts::from_election_ms(3_600_000);
        let mut leader = Node::with_timeouts("A", None, BTreeMap::new(), timeouts).await;
        let follower = Node::with_timeouts("B", None, leader.as_peer(), timeouts).await;
        leader.transport.set_peers(follower.as_peer());
        let (mut replicas, id) = alone();
        let value = "v".repeat(1 << 20);
        replicas.run(id, &format!("SET old {value}")).unwrap();
        let (file, view) = replicas.replica(id).snapshot();
        let path = write_snapshot(leader.dir.path(), &file, view, |_| ()).unwrap();
        leader.transport.set_snapshot(path, file.clone());
        replicas.replica(id).handle(Input::SnapshotTaken(file.last));
        for key in 0..keys {
            replicas.run(id, &format!("SET {key} {value}")).unwrap();
        }
        Self { leader, follower, replicas, file }
    }

    fn diskless(&self, log_bytes_min: usize) -> Option<DisklessSnapshot> {
        DisklessSnapshot::of(&self.replicas.replicas[&self.leader.id], log_bytes_min)
    }

    pub(crate) fn send(&self) {
        let (from, to) = (self.leader.id, self.follower.id);
        let message = Message::InstallSnapshot { meta: self.file.clone() };
        let envelope = Envelope { from, to, term: 1, message };
        self.leader.transport.send_snapshot(envelope, self.diskless(0));
    }

    /// Acknowledges the next snapshot that arrives. Returns its last index and its keys.
    pub(crate) async fn install(&mut self) -> (u64, usize) {
        let snapshot = loop {
            if let Inbound::Snapshot(snapshot) = self.follower.next().await {
                break snapshot;
            }
        };
        let matched = snapshot.file.meta.last.index;
        self.follower.send(self.leader.id, Message::InstallSnapshotResponse { matched });
        assert!(matches!(self.leader.next().await, Inbound::SnapshotSent { delivered: true, .. }));
        assert!(matches!(self.leader.next().await, Inbound::Message(_)));
        (matched, snapshot.keyspace.view().len())
    }
}

#[tokio::test]
async fn snapshot_is_diskless_only_after_a_long_log() {
    let mut transfers = Transfers::start(2).await;
    assert!(transfers.diskless(2 << 20).is_some() && transfers.diskless(3 << 20).is_none());
    transfers.send();
    assert_eq!(transfers.install().await, (transfers.file.last.index + 2, 3));

    let mut transfers = Transfers::start(0).await;
    transfers.replicas.run(transfers.leader.id, "SET small v").unwrap();
    transfers.send();
    assert_eq!(transfers.install().await, (transfers.file.last.index, 1));
}

#[tokio::test]
async fn leader_that_is_short_of_memory_sends_its_file() {
    let mut transfers = Transfers::start(2).await;
    transfers.leader.transport.set_memory_short(true);
    transfers.send();
    assert_eq!(transfers.install().await.1, 1);
}

#[tokio::test]
async fn diskless_transfer_ends_when_memory_gets_short_and_its_retry_sends_the_file() {
    let mut transfers = Transfers::start(16).await;
    // This relay forwards nothing of its first connection.
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", relay.local_addr().unwrap()).parse().unwrap();
    transfers.leader.transport.set_peers([(transfers.follower.id, endpoint)].into());
    assert!(matches!(transfers.leader.next().await, Inbound::Unreachable(_)));
    transfers.send();
    let _hung = relay.accept().await.unwrap();
    transfers.leader.transport.set_memory_short(true);
    let event = transfers.leader.next().await;
    assert!(matches!(event, Inbound::SnapshotSent { delivered: false, .. }), "{event:?}");

    let address = transfers.follower.endpoint.uri().authority().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = relay.accept().await {
            let mut far = tokio::net::TcpStream::connect(&address).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    transfers.leader.transport.set_memory_short(false);
    for keys in [1, 17] {
        transfers.send();
        assert_eq!(transfers.install().await.1, keys, "only the retry must send the file");
    }
}

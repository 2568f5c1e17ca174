//! Transport failure detection: a leader is notified when a follower stops.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv::raft::{Envelope, Message};
use raftkv::transport::{Inbound, Transport};
use raftkv_storage::types::{EntryId, NodeId};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Endpoint, Server};

/// No message here is as long.
const BYTES_MAX: usize = 1 << 20;

/// A leader that waits for an answer may have nothing more to send, by which it would find out.
#[tokio::test]
async fn a_leader_hears_at_once_that_a_follower_stops() {
    let [leader, follower] = ["A", "B"].map(|name| name.parse::<NodeId>().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let transport = |node, peers, inbound| {
        Transport::new(node, None, peers, dir.path().into(), BYTES_MAX, inbound)
    };

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let (inbound, mut received) = mpsc::channel(8);
    let nobody = Endpoint::from_static("http://127.0.0.1:1");
    let service = transport(follower, BTreeMap::from([(leader, nobody)]), inbound).service();
    let incoming = TcpListenerStream::new(listener);
    tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));

    let (inbound, mut heard) = mpsc::channel(8);
    let leading = transport(leader, BTreeMap::from([(follower, at)]), inbound);
    let message = Message::Heartbeat { commit: EntryId::default(), round: 0 };
    leading.send(Envelope { from: leader, to: follower, term: 1, message });
    assert!(matches!(received.recv().await, Some(Inbound::Message(_))));

    // The loop of the follower has ended; its process may need a while for the rest.
    drop(received);
    let told = tokio::time::timeout(Duration::from_secs(10), heard.recv()).await;
    assert!(matches!(told, Ok(Some(Inbound::Unreachable(peer))) if peer == follower), "{told:?}");
}

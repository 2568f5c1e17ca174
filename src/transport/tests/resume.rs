//! Snapshot transfers whose connection breaks, and calls that try to continue the wrong transfer.

use std::time::Duration;

use bytes::Bytes;
use raftkv_raft::Message;
use raftkv_replica::persist::write_snapshot;
use raftkv_transport::Inbound;
use raftkv_transport::wire::proto::raft_client::RaftClient;
use raftkv_transport::wire::{self, Header, proto};
use tokio::io::{AsyncReadExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tonic::Code;
use tonic::transport::Channel;

use crate::transport::{Node, Transfers};

const MEBIBYTE: u64 = 1 << 20;

/// Returns the sizes of a node's temporary snapshot files.
fn partial_files(node: &Node) -> Vec<u64> {
    let files = std::fs::read_dir(node.dir.path()).unwrap().map(Result::unwrap);
    let files = files.filter(|file| file.file_name().to_str().unwrap().contains("-received-"));
    files.filter_map(|file| Some(file.metadata().ok()?.len())).collect()
}

async fn wait_until(is_true: impl Fn() -> bool) {
    for _ in 0..6_000 {
        if is_true() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("timed out");
}

/// A relay between the leader and its follower, whose connections the test controls.
struct Relay(TcpListener);

/// The leader's end and the follower's end of a relayed connection.
struct Link(TcpStream, TcpStream);

impl Relay {
    async fn insert(transfers: &mut Transfers) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        transfers.leader.transport.set_peers([(transfers.follower.id, endpoint)].into());
        assert!(matches!(transfers.leader.next().await, Inbound::Unreachable(_)));
        Self(listener)
    }

    async fn accept(&self, follower: &Node) -> Link {
        let accepted = tokio::time::timeout(Duration::from_secs(30), self.0.accept()).await;
        let address = follower.endpoint.uri().authority().unwrap().as_str();
        Link(accepted.unwrap().unwrap().0, TcpStream::connect(address).await.unwrap())
    }

    /// Carries three quarters of a snapshot, and closes only the leader's end of the connection.
    async fn break_off(&self, follower: &Node, snapshot_bytes: u64) -> TcpStream {
        let mut link = self.accept(follower).await;
        let has_half = || partial_files(follower).iter().any(|it| *it >= snapshot_bytes / 2);
        link.carry(snapshot_bytes / 4 * 3 + 16_384, wait_until(has_half)).await;
        link.1
    }
}

impl Link {
    /// Forwards at most this many bytes to the follower, and its answers, until `end` is ready.
    async fn carry<T>(&mut self, bytes_max: u64, end: impl Future<Output = T>) -> T {
        let (from_leader, mut to_leader) = self.0.split();
        let (mut from_follower, mut to_follower) = self.1.split();
        let mut from_leader = from_leader.take(bytes_max);
        let (sending, answering) =
            (copy(&mut from_leader, &mut to_follower), copy(&mut from_follower, &mut to_leader));
        let copying = async { tokio::join!(sending, answering, std::future::pending::<()>()) };
        tokio::select! {
            result = end => result,
            _ = copying => unreachable!(),
        }
    }
}

/// No connection carries the whole snapshot, and no timeout ends a half-open one.
#[tokio::test]
async fn broken_transfer_resumes_although_the_leader_has_replaced_its_snapshot() {
    // With more keys than the file has, the snapshot is diskless.
    for (keys, is_half_open) in [(0, false), (0, true), (2, false), (2, true)] {
        let mut transfers = Transfers::start(keys).await;
        let (relay, bytes) = (Relay::insert(&mut transfers).await, (1 + keys as u64) * MEBIBYTE);
        transfers.send();
        let old = relay.break_off(&transfers.follower, bytes).await;
        let _old = is_half_open.then_some(old);

        let Transfers { leader, replicas, file, .. } = &mut transfers;
        for old_file in std::fs::read_dir(leader.dir.path()).unwrap() {
            std::fs::remove_file(old_file.unwrap().path()).unwrap();
        }
        replicas.run(leader.id, "SET newer v").unwrap();
        let (meta, view) = replicas.replica(leader.id).snapshot();
        let path = write_snapshot(leader.dir.path(), &meta, view, |_| ()).unwrap();
        leader.transport.set_snapshot(path, meta);
        let index = file.last.index + keys as u64;
        leader.transport.set_log_floor(index);

        let mut link = relay.accept(&transfers.follower).await;
        assert_eq!(link.carry(bytes / 3 * 2, transfers.install()).await, (index, 1 + keys));
    }
}

#[tokio::test]
async fn lost_response_does_not_repeat_the_transfer() {
    let mut transfers = Transfers::start(0).await;
    let relay = Relay::insert(&mut transfers).await;
    transfers.send();
    let Transfers { leader, follower, file, .. } = &mut transfers;
    let mut link = relay.accept(follower).await;
    assert!(matches!(link.carry(u64::MAX, follower.next()).await, Inbound::Snapshot(_)));
    drop(link);
    follower.send(leader.id, Message::InstallSnapshotResponse { matched: file.last.index });
    let event = relay.accept(follower).await.carry(MEBIBYTE / 2, leader.next()).await;
    assert!(matches!(event, Inbound::SnapshotSent { delivered: true, .. }), "{event:?}");
}

#[tokio::test]
async fn transfer_starts_again_if_the_follower_has_restarted() {
    let mut transfers = Transfers::start(0).await;
    let relay = Relay::insert(&mut transfers).await;
    transfers.send();
    relay.break_off(&transfers.follower, MEBIBYTE).await;
    transfers.follower = Node::start("B", None, transfers.leader.as_peer()).await;
    let mut link = relay.accept(&transfers.follower).await;
    let event = link.carry(u64::MAX, transfers.leader.next()).await;
    assert!(matches!(event, Inbound::SnapshotSent { delivered: false, .. }), "{event:?}");
    transfers.send();
    let mut link = relay.accept(&transfers.follower).await;
    assert_eq!(link.carry(u64::MAX, transfers.install()).await.1, 1);
}

#[tokio::test]
async fn transfer_is_not_resumed_once_the_log_after_its_snapshot_is_gone() {
    let mut transfers = Transfers::start(0).await;
    let relay = Relay::insert(&mut transfers).await;
    transfers.send();
    transfers.leader.transport.set_log_floor(transfers.file.last.index + 1);
    relay.break_off(&transfers.follower, MEBIBYTE).await;
    let event = transfers.leader.next().await;
    assert!(matches!(event, Inbound::SnapshotSent { delivered: false, .. }), "{event:?}");
}

/// A leader whose calls the test composes, from the quarters of a snapshot file.
struct Caller {
    transfers: Transfers,
    client: RaftClient<Channel>,
    file: Bytes,
}

impl Caller {
    /// Sends the first half of the file as transfer `id` of term 1, and ends the call.
    async fn after_half(id: u64) -> Self {
        let transfers = Transfers::start(0).await;
        let file = std::fs::read_dir(transfers.leader.dir.path()).unwrap().next().unwrap();
        let file = std::fs::read(file.unwrap().path()).unwrap().into();
        let client = RaftClient::new(transfers.follower.endpoint.connect().await.unwrap());
        let caller = Self { transfers, client, file };
        assert_eq!(caller.refusal(caller.quarters(1, id, 0..2)).await, Code::Cancelled);
        wait_until(|| partial_files(&caller.transfers.follower) == [MEBIBYTE / 2]).await;
        caller
    }

    fn quarters(
        &self,
        term: u64,
        transfer: u64,
        quarters: std::ops::Range<usize>,
    ) -> Vec<proto::InstallSnapshotRequest> {
        let Transfers { leader, follower, file: meta, .. } = &self.transfers;
        let header = Header { cluster: None, from: leader.id, to: follower.id, term };
        let start = |quarter| self.file.len() * quarter / 4;
        let encode = |at| {
            let (offset, data) = (start(at) as u64, self.file.slice(start(at)..start(at + 1)));
            let chunk = wire::encode_chunk(header, Some(meta), offset, data, at == 3, true);
            proto::InstallSnapshotRequest { transfer, ..chunk }
        };
        quarters.map(encode).collect()
    }

    async fn refusal(&self, chunks: Vec<proto::InstallSnapshotRequest>) -> Code {
        self.client.clone().install_snapshot(tokio_stream::iter(chunks)).await.unwrap_err().code()
    }

    async fn offset(&self, term: u64, transfer: u64) -> Result<u64, Code> {
        let header = self.quarters(term, transfer, 0..1).remove(0).header;
        let request = proto::GetSnapshotOffsetRequest { header, transfer };
        let answer = self.client.clone().get_snapshot_offset(request).await;
        answer.map(|it| it.get_ref().offset).map_err(|status| status.code())
    }

    /// Asserts that these chunks complete the file.
    async fn complete(&mut self, chunks: Vec<proto::InstallSnapshotRequest>) {
        tokio::select! {
            answer = self.client.install_snapshot(tokio_stream::iter(chunks)) => {
                panic!("{answer:?}")
            }
            event = self.transfers.follower.next() => {
                let Inbound::Snapshot(snapshot) = event else { panic!("{event:?}") };
                assert!(std::fs::read(&snapshot.file.place).unwrap() == self.file);
            }
        }
    }
}

#[tokio::test]
async fn wrong_offset_id_or_term_is_refused_and_leaves_the_transfer_intact() {
    let mut caller = Caller::after_half(7).await;
    let half = caller.file.len() as u64 / 2;
    for (term, id) in [(1, 8), (1, 0), (2, 7)] {
        assert_eq!(caller.offset(term, id).await, Err(Code::NotFound));
        assert_eq!(caller.refusal(caller.quarters(term, id, 2..3)).await, Code::NotFound);
    }
    for (bad_chunk, offset) in [(0, half + 1), (0, u64::MAX), (1, half + 1), (1, u64::MAX)] {
        let mut chunks = caller.quarters(1, 7, 1..3);
        chunks[bad_chunk].offset = offset;
        assert_eq!(caller.refusal(chunks).await, Code::InvalidArgument);
    }
    assert_eq!(caller.offset(1, 7).await, Ok(half));
    caller.complete(caller.quarters(1, 7, 0..4)).await;
}

#[tokio::test]
async fn checksums_cover_the_bytes_of_a_later_call() {
    let caller = Caller::after_half(7).await;
    let mut chunks = caller.quarters(1, 7, 2..4);
    chunks[0].data = [&chunks[0].data[..999], b"w", &chunks[0].data[1000..]].concat().into();
    let error = caller.client.clone().install_snapshot(tokio_stream::iter(chunks)).await;
    assert!(error.unwrap_err().message().contains("checksum mismatch"));
    assert_eq!(caller.offset(1, 7).await, Err(Code::NotFound));
    assert!(partial_files(&caller.transfers.follower).is_empty());
}

/// A leader that cannot resume sends the id zero.
#[tokio::test]
async fn new_transfer_of_the_same_index_replaces_the_partial_file() {
    for (old, new) in [(7, 8), (7, 0), (0, 0)] {
        let mut caller = Caller::after_half(old).await;
        assert_eq!(caller.refusal(caller.quarters(1, new, 0..1)).await, Code::Cancelled);
        wait_until(|| partial_files(&caller.transfers.follower) == [MEBIBYTE / 4]).await;
        assert_eq!(caller.refusal(caller.quarters(1, old, 2..3)).await, Code::NotFound);
        caller.complete(caller.quarters(1, new, 0..4)).await;
    }
}

#[tokio::test]
async fn partial_file_is_removed_if_no_call_resumes_it() {
    let caller = Caller::after_half(7).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_hours(151)).await;
    tokio::time::resume();
    wait_until(|| partial_files(&caller.transfers.follower).is_empty()).await;
    assert_eq!(caller.offset(1, 7).await, Err(Code::NotFound));
}

#[tokio::test]
async fn partial_file_is_removed_when_the_node_stops() {
    let mut caller = Caller::after_half(7).await;
    caller.transfers.follower.inbound.close();
    wait_until(|| partial_files(&caller.transfers.follower).is_empty()).await;
}

//! Routes Raft's responses back to the gRPC calls that are waiting for them.
//!
//! Raft responds asynchronously, often only after an fsync. A response whose call has ended is
//! dropped, which Raft treats like any other lost message.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tracing::debug;

use crate::wire::proto;

/// The most vote calls of one candidate that may wait for a response.
const VOTES_WAITING_MAX: usize = 8;

pub(crate) type AppendResponse = Result<proto::AppendEntriesResponse, Status>;
type VoteCall = oneshot::Sender<proto::RequestVoteResponse>;

/// The calls that are waiting for a response from Raft.
#[derive(Debug, Default)]
pub(crate) struct Responses {
    /// By candidate and whether it is a pre-vote, oldest first.
    votes: Mutex<SmallMap<(NodeId, bool), VecDeque<VoteCall>>>,
    appends: Mutex<SmallMap<NodeId, mpsc::Sender<AppendResponse>>>,
    installs: Mutex<SmallMap<NodeId, oneshot::Sender<proto::InstallSnapshotResponse>>>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Responses {
    /// Answers the oldest vote call of the candidate that still waits.
    pub(crate) fn vote(&self, to: NodeId, response: proto::RequestVoteResponse) {
        let mut votes = lock(&self.votes);
        let Some(waiting) = votes.get_mut(&(to, response.pre)) else { return };
        waiting.retain(|call| !call.is_closed());
        if let Some(call) = waiting.pop_front() {
            let _ = call.send(response);
        }
    }

    /// Sends a response on the leader's open stream.
    pub(crate) fn append(&self, to: NodeId, response: proto::AppendEntriesResponse) {
        if let Some(stream) = lock(&self.appends).get(&to)
            && stream.try_send(Ok(response)).is_err()
        {
            debug!(%to, "response dropped: the stream is full or closed");
        }
    }

    /// Routes responses for `leader` to `stream`. A new stream replaces the registered one; an
    /// established stream only fills a vacancy.
    pub(crate) fn register_stream(
        &self,
        leader: NodeId,
        stream: &mpsc::Sender<AppendResponse>,
        is_new: bool,
    ) {
        let mut appends = lock(&self.appends);
        if is_new {
            appends.insert(leader, stream.clone());
        } else {
            appends.get_or_insert_with(leader, || stream.clone());
        }
    }

    pub(crate) fn has_stream(&self, leader: NodeId) -> bool {
        lock(&self.appends).contains_key(&leader)
    }

    /// Unregisters a stream. Returns whether it was the leader's current one.
    pub(crate) fn end_stream(&self, leader: NodeId, stream: &mpsc::Sender<AppendResponse>) -> bool {
        let mut appends = lock(&self.appends);
        let is_current = appends.get(&leader).is_some_and(|known| known.same_channel(stream));
        if is_current {
            appends.remove(&leader);
        }
        is_current
    }

    /// Answers this leader's InstallSnapshot call.
    pub(crate) fn install(&self, to: NodeId, response: proto::InstallSnapshotResponse) {
        if let Some(call) = lock(&self.installs).remove(&to) {
            let _ = call.send(response);
        }
    }

    pub(crate) fn expect_vote(
        &self,
        from: NodeId,
        pre: bool,
    ) -> oneshot::Receiver<proto::RequestVoteResponse> {
        let (sender, receiver) = oneshot::channel();
        let mut votes = lock(&self.votes);
        // Senders need not be known peers, so nothing may be kept for calls that have ended.
        votes.retain(|_, waiting| {
            waiting.retain(|call| !call.is_closed());
            !waiting.is_empty()
        });
        let waiting = votes.get_or_insert_with((from, pre), VecDeque::new);
        if waiting.len() == VOTES_WAITING_MAX {
            waiting.pop_front();
        }
        waiting.push_back(sender);
        receiver
    }

    pub(crate) fn expect_install(
        &self,
        from: NodeId,
    ) -> oneshot::Receiver<proto::InstallSnapshotResponse> {
        let (sender, receiver) = oneshot::channel();
        let mut installs = lock(&self.installs);
        installs.retain(|_, call| !call.is_closed());
        installs.insert(from, sender);
        receiver
    }
}

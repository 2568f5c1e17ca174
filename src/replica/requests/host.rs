//! The interface through which the request path reaches its process.

use core::time::Duration;

use raftkv_raft::Role;
use raftkv_storage::outcome::Unavailable;

use super::request::{Arrival, BatchId, Client, Request};
use crate::router::Output;
use crate::state_machine::{Outcome, Replica, RequestId};

/// Whether the node can take another write.
#[derive(Clone, Copy, Debug)]
pub enum Capacity {
    Available,
    /// Not until the disk or the snapshot in progress catches up.
    Throttled,
    /// Not now, although the disk is not to blame: leadership is about to move, or the process has
    /// just been paused and clients may have left.
    Yielding,
    Exhausted(Unavailable),
}

impl Capacity {
    /// Returns the node's capacity, given that of its disk.
    pub fn of(replica: &Replica, of_disk: impl FnOnce() -> Self) -> Self {
        if replica.raft().role() != Role::Leader {
            // The replica will redirect the client.
            return Self::Available;
        }
        match of_disk() {
            Self::Throttled | Self::Exhausted(_) if replica.should_yield() => Self::Yielding,
            Self::Available if replica.is_log_memory_full() => Self::Throttled,
            capacity => capacity,
        }
    }
}

/// A decision of the request path, for the host's metrics and checks.
#[derive(Debug)]
pub enum Event<'a, C: Client> {
    /// The request is about to be passed to the replica, under this ID.
    Submitted(RequestId, &'a Request<C>),
    /// The replica has been told to cancel a request, or the router that an attempt has ended. They
    /// act on that in the next iteration.
    FollowUp,
    /// A request has begun to wait for working memory.
    AwaitsMemory,
    /// A write has begun to wait, because of this capacity or of earlier writes.
    Postponed(Capacity),
    /// A write that does not block was refused for lack of capacity.
    Refused(Unavailable),
    /// The process was paused for so long that clients may have given up.
    LongPause(Duration),
}

/// The process that runs the request path.
pub trait Host<C: Client> {
    /// Returns the start of the current iteration.
    fn now(&self) -> C::Time;

    fn replica(&mut self) -> &mut Replica;

    /// Returns the capacity of the disk for more writes.
    fn disk_capacity(&self) -> Capacity;

    /// Returns the capacity of the node, which is usually [`Capacity::of`] its disk.
    fn capacity(&self) -> Capacity;

    /// Returns whether the log has grown so far beyond the last snapshot that even small entries
    /// must wait for the next.
    fn is_snapshot_overdue(&self) -> bool;

    /// Answers a request with [`Request::reply`], and [releases](Host::release) its batch.
    fn reply(&mut self, request: Box<Request<C>>, outcome: Outcome);

    /// Tells group commit that a request no longer delays the next batch.
    fn release(&mut self, batch: Option<BatchId>);

    /// Adds a follower's request to group commit.
    fn enqueue(&mut self, arrival: Arrival<C>);

    /// Sends a frame of the router, or publishes the progress that it has fetched.
    fn send(&mut self, output: Output);

    fn observe(&mut self, event: Event<'_, C>);
}

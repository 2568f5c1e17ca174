//! Replica input: the events between two iterations of the event loop.

use raftkv_raft::{Envelope, LogRead};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::cache::KeyId;
use raftkv_storage::members::{Addresses, Incarnation, MemberRequest};
use raftkv_storage::types::{Entry, EntryId, Index, NodeId, Term};

use super::applier::{Done, Reloaded};
use super::control::LocalFacts;
use super::outbox::RequestId;
use super::peers::latencies::Sample;
use super::peers::report::{Checkpoint, DiskState, Polled};
use super::writes::ScriptsDone;

/// An event for [`Replica::handle`](super::Replica::handle). The next iteration returns its
/// [`Effects`](super::Effects).
#[derive(Debug)]
pub enum Input {
    /// The wall clock, in milliseconds since 1970, and the monotonic clock in microseconds, which
    /// leases use. It precedes the other inputs of an iteration.
    Clocks(u64, u64),
    /// As [`Input::Clocks`], but only leases use the monotonic clock. Every forward jump of the
    /// wall clock then counts as elapsed time, even one that corrects a backward jump. It lets a
    /// test pass time for keys without passing it for Raft.
    WallClock(u64, u64),
    /// A tick of Raft's timers, with the periodic checks of the cluster. `true` means that the disk
    /// is hung: it overrides [`Input::Disk`] with [`DiskState::Hung`] until the next `Tick`. A tick
    /// may begin a leadership transfer, during which writes are refused.
    Tick(bool),
    /// A tick without the periodic checks, which a healthy cluster needs only a few times a second.
    SteadyTick,
    /// The facts about the process that affect its health. They precede [`Input::Tick`].
    LocalFacts(LocalFacts),
    /// A measurement of the disk, the CPU or the network. A leader that stays much slower than
    /// another voter transfers leadership to it.
    Measured(Sample),

    /// A message from a peer. It is dropped if it has an entry that this version cannot apply.
    Message(Envelope),
    /// A chunk of a large entry has arrived from a leader.
    Receiving(NodeId, Term),
    /// The stream to a peer broke.
    Unreachable(NodeId),
    /// The stream from a peer has ended.
    StreamEnded(NodeId),
    /// The next iteration is to replicate to all followers, not only to the preferred quorum.
    ReplicateToAll,
    /// Whether a follower is to learn of commits without delay.
    Eager(NodeId, bool),
    /// A peer, the monotonic time at which a poll of it began, and the result.
    Polled(NodeId, u64, Box<Polled>),
    /// This node's incarnation in the roster of a peer that polls it. If that changes the replica's
    /// own, the caller must store it durably before it sends anything.
    Incarnation(NodeId, Incarnation),
    /// This node's addresses. The leader logs them when a report shows that they have changed.
    Advertise(Addresses),
    /// The cache keys that the clients of a peer have read.
    CacheReads(Vec<KeyId>),

    /// The log is durable up to this entry.
    Persisted(EntryId),
    /// The state of the disk. A leader with an unhealthy disk transfers leadership to a voter that
    /// can commit without it, if any. A node with a full or hung disk does not campaign.
    Disk(DiskState),
    /// The bytes of log to keep for active followers, and for silent ones.
    LogRetention(usize, usize),
    /// A restore from the archive can reach this index.
    Archived(Index),
    /// A snapshot up to this entry is durable, so the log can be compacted.
    SnapshotTaken(EntryId),
    /// A snapshot from the leader. The next write shows whether it is installed.
    SnapshotReceived(Envelope, Box<Keyspace>),
    /// Whether the transport has delivered a snapshot to a follower.
    SnapshotSent(NodeId, bool),

    /// The result of an offloaded entry. Its replies are valid even if a snapshot has replaced the
    /// keyspace in the meantime.
    Applied(Box<Done>),
    /// The result of a reload job.
    Reloaded(Box<Reloaded>),
    /// The result of a script job, whose effects are appended. An iteration must follow.
    ScriptsDone(ScriptsDone),
    /// The running script job is abandoned: its requests fail unexecuted, and held writes proceed.
    ScriptsAbandoned,
    /// The entries that were read from the disk; none if that has failed.
    LogRead(LogRead, Vec<Entry>),
    /// The result of a digest job, which is compared with the peers' digests.
    Digest(Checkpoint),

    /// A blocked client stops waiting. It gets the result of a retry in flight, or else nil.
    /// Any other request is refused if it has not started.
    Unblock(RequestId),
    /// An operator's request. Its outcome is one reply: an integer as [`AdminAction`] describes it,
    /// or an error with the reason for the refusal.
    Administer(RequestId, AdminAction),
    /// A membership request. Its outcome is one reply, as [`MemberRequest`] describes it, or a
    /// `TRYAGAIN` error. It may begin a leadership transfer, during which writes are refused.
    ChangeMembers(RequestId, MemberRequest),
}

//! Persistence of Raft state, as blocking calls that need no clock or network.
//!
//! Invariant: *a vote or acknowledgement is sent only after the fsync that covers every earlier
//! write, and in the order in which Raft produced it.* The fields named `promises` hold these
//! messages. [`Queue`] decides which of them must wait, [`Writer`] makes their state durable, and
//! [`recover`] restores it after a restart. The node runs the writer on its own thread; the
//! simulator calls it directly.
//!
//! [`backup`] and [`forced_recovery`] turn saved state into a [`new_cluster`].

pub mod adoption;
pub mod backup;
mod committed;
mod diskless;
pub mod forced_recovery;
pub mod later_users;
pub mod new_cluster;
pub mod old_members;
mod received;
mod recovery;
mod reload;
mod replay;
pub mod state;
mod writer;

use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::snapshot::Received;
use raftkv_storage::types::{ClusterId, Entry, EntryId, Index, Payload, SnapshotMeta};

pub use self::committed::read_committed;
pub use self::diskless::DisklessSnapshot;
pub use self::received::ReceivedSnapshot;
pub use self::recovery::{Opened, last_configuration, recover, repair, restore};
pub use self::reload::reload;
pub use self::writer::{Progress, Writer, write_snapshot};
use raftkv_raft::{Envelope, Write};

/// A request to the log writer. Jobs run in order.
#[derive(Debug)]
pub enum Job {
    /// Persist a write, then release the messages that wait for it. A snapshot comes with its file.
    Write(Box<WriteJob>),
    /// Drop segments that a durable snapshot covers.
    Compact(Index),
    /// Record the cluster id in the data directory.
    SetCluster(ClusterId),
}

/// The write of one event-loop iteration, and the messages that wait for its fsync.
#[derive(Debug)]
pub struct WriteJob {
    write: Write,
    received: Option<Received>,
    /// The commit index of the log after this write, or zero.
    committed: Index,
    after_sync: Vec<Envelope>,
}

/// The result of one fsync.
#[derive(Debug, Default)]
pub struct Written {
    /// The number of writes that the fsync covered.
    writes: usize,
    /// The bytes of their entries.
    bytes: usize,
    /// The messages that waited for this fsync, in sending order.
    pub promises: Vec<Envelope>,
    /// The log is durable up to this entry.
    pub persisted: Option<EntryId>,
    /// The snapshot that was installed, if any.
    pub installed: Option<(Place, SnapshotMeta)>,
}

impl Written {
    /// Returns whether it covered a write.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        self.writes > 0
    }
}

/// With this many unfinished writes, the disk is probably full or hung. Messages that need no write
/// of their own are then dropped, which Raft tolerates. Otherwise a follower would queue a response
/// to every retransmission.
const PENDING_MAX: usize = 4096;

/// Holds back votes and acknowledgements until all earlier writes are durable.
#[derive(Debug, Default)]
pub struct Queue {
    /// Writes submitted and not yet reported durable.
    pending: usize,
    /// The bytes of their entries.
    pending_bytes: usize,
    committed: Index,
    /// The last index of the newest durable snapshot, and of the last compaction.
    snapshot: Index,
    compacted: Index,
}

impl Queue {
    /// Takes the write of one event-loop iteration, and the messages to send after fsync. Returns
    /// the job for the writer, if any, and the messages that can be sent at once because no write
    /// precedes them.
    #[must_use]
    pub fn write(
        &mut self,
        write: Write,
        received: Option<Received>,
        promises: Vec<Envelope>,
    ) -> (Option<Job>, Vec<Envelope>) {
        if write.is_empty() && (self.pending == 0 || promises.is_empty()) {
            return (None, promises);
        }
        if write.is_empty() && self.pending >= PENDING_MAX {
            return (None, Vec::new());
        }
        self.pending += 1;
        self.pending_bytes += size(&write);
        let committed = self.committed;
        let job = WriteJob { write, received, committed, after_sync: promises };
        (Some(Job::Write(Box::new(job))), Vec::new())
    }

    /// Sets a committed index as of the next write. The log records it for [`recover`].
    pub fn set_committed(&mut self, committed: Index) {
        self.committed = committed;
    }

    /// Records that a snapshot up to this index is durable.
    pub fn set_snapshot(&mut self, last: Index) {
        self.snapshot = self.snapshot.max(last);
    }

    /// Returns the job that drops the log up to [`Raft::log_floor`](raftkv_raft::Raft::log_floor),
    /// if that has advanced. The job stops at the last durable snapshot, because Raft raises its
    /// floor for a received snapshot before that snapshot is on disk.
    #[must_use]
    pub fn compact(&mut self, floor: Index) -> Option<Job> {
        let through = floor.min(self.snapshot);
        (through > self.compacted).then(|| {
            self.compacted = through;
            Job::Compact(through)
        })
    }

    /// Records that the writer has made writes durable.
    pub fn written(&mut self, written: &Written) {
        self.pending -= written.writes;
        self.pending_bytes -= written.bytes;
    }

    /// Returns whether a submitted write is not yet durable.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.pending > 0
    }

    /// Returns the bytes of entries that wait for the disk.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }
}

/// Returns the highest feature level that these entries upgrade to, or 1.
fn feature_level(entries: &[Entry]) -> u32 {
    let level = |entry: &Entry| {
        let Payload::Command(payload) = &entry.payload else { return None };
        let AdminEntry::Upgrade(level) = AdminEntry::decode(payload)? else { return None };
        Some(level.0)
    };
    entries.iter().filter_map(level).max().unwrap_or(1)
}

fn size(write: &Write) -> usize {
    write.entries.iter().map(|entry| entry.payload.size()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftkv_raft::Message;

    #[test]
    fn responses_queued_behind_a_full_disk_are_bounded() {
        let mut queue = Queue::default();
        let node = "A".parse().expect("a name");
        let answer = || {
            let message = Message::AppendEntriesResponse { matched: 1 };
            vec![Envelope { from: node, to: node, term: 1, message }]
        };
        let write = Write { recovered: true, ..Write::default() };
        assert!(queue.write(write.clone(), None, answer()).0.is_some());
        let queued = (0..2 * PENDING_MAX)
            .filter(|_| queue.write(Write::default(), None, answer()).0.is_some())
            .count();
        assert_eq!(queued, PENDING_MAX - 1);
        assert!(queue.write(write, None, answer()).0.is_some(), "writes are never dropped");
    }
}

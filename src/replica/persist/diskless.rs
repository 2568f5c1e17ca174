//! Diskless snapshots: the leader sends a follower its current state, instead of its newest file.
//!
//! The file may be followed by a log as large as the data, and a follower applies a log more slowly
//! than it loads a snapshot. A diskless snapshot covers that log, and takes no I/O on the leader.
//! The follower cannot tell it from a file.
//!
//! Raft is not told the later index. It retains the log as if the file were being sent, which
//! includes all that the follower needs, and it learns the index from the follower's response.

use std::io;

use raftkv_storage::keyspace::View;
use raftkv_storage::snapshot::Encoder;
use raftkv_storage::types::SnapshotMeta;

use crate::state_machine::Replica;

/// The newest file is sent if the log after it is smaller than the data divided by this number.
/// A file costs the leader less CPU time and no memory.
const DATA_PARTS: u64 = 16;

/// The applied state of a leader. It keeps the old values of the keys that change until they are
/// encoded.
#[derive(Debug)]
pub struct DisklessSnapshot {
    meta: SnapshotMeta,
    view: View,
    estimated_bytes: u64,
}

impl DisklessSnapshot {
    /// Returns the replica's state, if the log after its newest snapshot file is long enough for
    /// that to save time, and at least `log_bytes_min` long. Call it between two iterations.
    #[must_use]
    pub fn of(replica: &Replica, log_bytes_min: usize) -> Option<Self> {
        let (log_bytes, data) = (replica.bytes_since_snapshot(), replica.keyspace().used_memory());
        let is_useful = log_bytes >= log_bytes_min && log_bytes as u64 > data / DATA_PARTS;
        // A copy of a wrong state would outvote the right one. The file and the log may still be
        // right, and a follower that applies them computes its digest independently.
        if !is_useful || !replica.can_snapshot() || replica.may_have_diverged() {
            return None;
        }
        let (meta, view) = replica.snapshot();
        Some(Self { meta, view, estimated_bytes: data })
    }

    /// Returns the metadata to announce to the follower.
    #[must_use]
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the size of its data in memory. The encoding of small keys is shorter than that.
    #[must_use]
    pub fn estimated_bytes(&self) -> u64 {
        self.estimated_bytes
    }

    /// Passes the bytes of a snapshot file to `sink`, in non-empty chunks of about 256 KiB.
    pub fn encode(self, sink: impl FnMut(Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        let mut encoder = Encoder::snapshot(&self.meta, sink)?;
        self.view.write_to(&mut encoder)?;
        encoder.finish()
    }
}

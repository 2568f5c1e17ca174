//! Verifies and decodes a snapshot received from the leader, before Raft decides to install it.

use std::fmt::Debug;

use raftkv_raft::Envelope;
use raftkv_storage::Error;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::snapshot::{Received, SnapshotReceiver};

use super::recovery::restore;

/// A snapshot from the leader: verified and decoded, but not yet installed.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    /// The `InstallSnapshot` message to pass to Raft.
    pub envelope: Envelope,
    /// The temporary file.
    pub file: Received,
    /// The decoded contents.
    pub keyspace: Keyspace,
    _permit: Box<dyn Debug + Send + Sync>,
}

impl ReceivedSnapshot {
    /// Verifies the complete file and decodes it. `permit` is dropped with the result, which lets
    /// the caller limit how many snapshots are in memory.
    pub fn finish(
        receiver: SnapshotReceiver,
        envelope: Envelope,
        permit: impl Debug + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        Ok(Self::new(receiver.finish(restore)?, envelope, permit))
    }

    /// As [`ReceivedSnapshot::finish`], for a file that [`restore`] has already decoded.
    pub fn new(
        (mut file, keyspace): (Received, Keyspace),
        envelope: Envelope,
        permit: impl Debug + Send + Sync + 'static,
    ) -> Self {
        file.feature_level = keyspace.cluster().level.0;
        Self { envelope, file, keyspace, _permit: Box::new(permit) }
    }
}
